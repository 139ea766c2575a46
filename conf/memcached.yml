# One node for memcached's clients, with a memcached of its own: make run ARGS="--conf conf/memcached.yml"
# docs/memcached.md has clusters.
dyn_o_mite:
  listen: 127.0.0.1:8102
  dyn_listen: 127.0.0.1:8101
  stats_listen: 127.0.0.1:22222
  tokens: 0
  data_store: memcache
  memcached_memory_bytes: 268435456
