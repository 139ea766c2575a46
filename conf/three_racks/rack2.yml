# One datacenter of three racks, one node each, on one machine: every rack holds all keys, two of three replicas
# answer before the client is answered. This is the node of rack2; its datastore is run by the node itself.
dyn_o_mite:
  datacenter: dc1
  rack: rack2
  tokens: 0
  listen: 127.0.0.2:8102
  dyn_listen: 127.0.0.2:8101
  stats_listen: 127.0.0.2:22222
  dyn_seeds:
  - 127.0.0.1:8101:rack1:dc1:0
  - 127.0.0.3:8101:rack3:dc1:0
  read_consistency: DC_QUORUM
  write_consistency: DC_QUORUM
