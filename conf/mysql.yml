# One node with its keys in a MySQL or MariaDB that runs on this machine: make run ARGS="--conf conf/mysql.yml"
# docs/disk.md has clusters, and the rights that the user needs.
dyn_o_mite:
  listen: 127.0.0.1:8102
  dyn_listen: 127.0.0.1:8101
  stats_listen: 127.0.0.1:22222
  tokens: 0
  data_dir: ~/.local/state/dynomite-mp/mysql
  datastore_engine: mysql
  servers:
    - /run/mysqld/mysqld.sock:1
  datastore_database: dynomite
  # datastore_user: dynomite
  # datastore_password: secret
