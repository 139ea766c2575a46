# The image's configuration: a single node. Environment variables DYNOMITE_MP_<SETTING> override it.
dyn_o_mite:
  listen: 0.0.0.0:8102
  # The peer port asks for no password, so it stays on loopback until the node joins a cluster.
  dyn_listen: 127.0.0.1:8101
  stats_listen: 0.0.0.0:22222
  tokens: 0
  # A node must own its data_dir, and the root of a volume often belongs to root.
  data_dir: /var/lib/dynomite-mp/node
  hash_tag: "{}"
  replicate_empty_tags: true
