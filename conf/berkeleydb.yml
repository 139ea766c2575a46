# One node with its keys on disk, in Berkeley DB: make run ARGS="--conf conf/berkeleydb.yml"
# docs/disk.md has clusters, and what to install.
dyn_o_mite:
  listen: 127.0.0.1:8102
  dyn_listen: 127.0.0.1:8101
  stats_listen: 127.0.0.1:22222
  tokens: 0
  data_dir: ~/.local/state/dynomite-mp/berkeleydb
  datastore_engine: berkeleydb
