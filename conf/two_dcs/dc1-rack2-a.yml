# Two datacenters on one machine: dc1 has two racks of two nodes, each node with half the keys; dc2 has one rack of one
# node with all of them. This is node dc1-rack2-a; its datastore is run by the node itself.
dyn_o_mite:
  datacenter: dc1
  rack: rack2
  tokens: 0
  listen: 127.0.1.3:8102
  dyn_listen: 127.0.1.3:8101
  stats_listen: 127.0.1.3:22222
  dyn_seeds:
  - 127.0.1.1:8101:rack1:dc1:0
  - 127.0.1.2:8101:rack1:dc1:2147483648
  - 127.0.1.4:8101:rack2:dc1:2147483648
  - 127.0.2.1:8101:rack1:dc2:0
  read_consistency: DC_ONE
  write_consistency: DC_ONE
