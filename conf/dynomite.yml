# Every setting of dynomite-mp, with its meaning and default. The file as it is starts one node with a datastore of its
# own. It is made from the table in config/settings.py by `python -m dynomite_mp.settings`: edit the table, not this.
# Commented lines show the default, or an example where there is none. Numbers are decimal digits.

dyn_o_mite:

  # ---- addresses -------------------------------------------------------------

  # Where clients connect: host:port or the path of a unix socket. Required in a file.
  listen: 127.0.0.1:8102

  # Where the other nodes connect. Required in a file. Connections to other nodes are made from this host.
  dyn_listen: 127.0.0.1:8101

  # HTTP: statistics, metrics and administration. C Dynomite's default is 0.0.0.0:22222.
  #stats_listen: 127.0.0.1:22222

  # The address by which others reach dyn_listen, when it differs: host or host:port. Default: that of dyn_listen.
  #advertise: 10.0.0.1:8101

  # Connections that may wait to be accepted, per listening socket.
  #backlog: 512

  # ---- place in the cluster --------------------------------------------------

  # Name of this node's datacenter.
  #datacenter: localdc

  # Name of this node's rack. A rack holds the whole data set, split over its nodes.
  #rack: localrack

  # Tokens of this node, 0 to 4294967295, commas between. A node owns the keys whose hash lies above the token
  # before its own, up to and including its own. C Dynomite takes one token only. Required when there are other
  # nodes.
  tokens: 0

  # The other nodes, one `host:port:rack:datacenter:tokens` a line. This node itself is not listed. Default: none, a
  # node on its own.
  #dyn_seeds:
  #- 127.0.0.2:8101:rack2:localdc:0

  # Where the list of other nodes comes from: simple_provider (dyn_seeds only), florida_provider (HTTP) or
  # dns_provider (TXT record).
  #dyn_seed_provider: simple_provider

  # ---- datastore -------------------------------------------------------------

  # The datastore beside this node: one `host:port:weight` or `/path/of/unix/socket:weight`. The weight is not used.
  # Default: none, the node runs and supervises a datastore of its own.
  #servers:
  #- 127.0.0.1:6379:1

  # Protocol of the datastore and of clients: 0 or redis (Valkey and the like too), 1 or memcache.
  #data_store: 0

  # Connections to the datastore, per protocol version that clients negotiated.
  #datastore_connections: 1

  # So many databases of the datastore, from 0 on, are served, replicated and compared; the same on all nodes. 1
  # where something else keeps its data in the others.
  #databases: 16

  # User name for AUTH on the datastore, or for MySQL. Default: none.
  #datastore_user: default

  # Password for AUTH on the datastore, or for MySQL. Default: none.
  #datastore_password: secret

  # What the managed datastore keeps on disk: aof_everysec (an append-only file) or none.
  #datastore_persistence: aof_everysec

  # Where the managed datastore has its keys: valkey (in memory), or on disk in leveldb, rocksdb, lmdb, berkeleydb
  # or mysql. For mysql `servers:` names that server.
  #datastore_engine: valkey

  # How much of the managed datastore's last writes a loss of power may take; 0: none, each waits for the disk.
  # Milliseconds.
  #datastore_sync_ms: 1000

  # What a datastore on disk keeps in memory of its keys. Bytes.
  #datastore_cache_bytes: 268435456

  # The database of MySQL that holds this node's keys, and no other's.
  #datastore_database: dynomite

  # What a managed memcached keeps of items before it evicts. Bytes.
  #memcached_memory_bytes: 67108864

  # Requests that may wait for the datastore before their clients are paused. Lower: less memory when it stalls.
  # Bytes.
  #datastore_budget_bytes: 268435456

  # How far back a restarted datastore with a persisted data set may have lost writes; keys written since are copied
  # again. Milliseconds. Not acted on yet.
  #datastore_loss_window_ms: 2000

  # When to fill the datastore from the other racks: auto (it is empty or was started anew), off, force (also at
  # each start).
  #warm_up: auto

  # Longest wait for a reply of the datastore; the time-outs of other nodes derive from it. Milliseconds.
  #timeout: 5000

  # Connect to the datastore at start; false: at the first request. C Dynomite turns false into true; here it holds.
  #preconnect: true

  # Longest pause between two attempts to reconnect to the datastore; never above 1,000 ms in effect. Milliseconds.
  #server_retry_timeout: 10000

  # Answer at once, instead of waiting, for a node or datastore that is unreachable; false: try it each time. C
  # Dynomite turns false into true and ejects nothing. Not acted on yet.
  #auto_eject_hosts: true

  # Failures in a row after which auto_eject_hosts acts. C Dynomite never acts on it. Not acted on yet.
  #server_failure_limit: 3

  # ---- clients ---------------------------------------------------------------

  # Most client connections at a time; further ones are told so and closed. 0: no limit. C Dynomite reads it and
  # enforces no limit; here it holds.
  #client_connections: 0

  # Password that clients have to give with AUTH or HELLO, and other machines at stats_listen. The port of
  # dyn_listen does not ask for it. Default: none.
  #requirepass: secret

  # Whether clients have to give datastore_password, where there is neither requirepass nor aclfile. Default: true,
  # but for a data_dir of a release that asked for none.
  #inherit_password: true

  # Users and their rights, as Redis writes them: `user NAME RULES` a line. ACL LOAD reads it again. Default: none.
  #aclfile: /etc/dynomite-mp/users.acl

  # Whether scripts of all users run with all rights, which costs less. Only the keys that a script declares are
  # checked then, not what it calls.
  #acl_unchecked_scripts: false

  # MULTI with keys of several owners: whole (it is refused) or split (each owner's part is one unit).
  #transactions: whole

  # slots: clients of Redis Cluster are told who owns which slot. Needs hash: redis_slot and hash_tag: "{}".
  #cluster_mode: none

  # Whether a script may write, without an error, keys that it has not declared and that another node owns. Only
  # scripts with the same first key find them, and they are not compared or copied.
  #stray_script_keys: false

  # Errors that no Redis would give, such as "outcome unknown", begin with DYNO instead of ERR, and EXEC has them in
  # the place of each reply. Set it for phpredis, which throws no exception otherwise.
  #distinct_errors: false

  # For tests: CONFIG SET, DEBUG, SAVE and their like are passed on to datastores.
  #admin_commands: false

  # Unanswered requests of one client past which its socket is not read until half are answered. Bytes.
  #client_soft_budget_bytes: 8388608

  # Requests and unsent replies of one client past which it is closed. Bytes.
  #client_hard_limit_bytes: 1073741824

  # Buffers of all connections of one io process past which no source of requests is read. Bytes.
  #process_budget_bytes: 4294967296

  # Largest argument of a command, as proto-max-bulk-len of Redis. Bytes.
  #max_value_bytes: 536870912

  # ---- placement of keys and consistency -------------------------------------

  # Function that places keys: one_at_a_time, md5, crc16, crc32, crc32a, fnv1_64, fnv1a_64, fnv1_32, fnv1a_32,
  # hsieh, murmur, jenkins, redis_slot. All nodes and clients of a cluster use the same one.
  #hash: murmur

  # Two characters; only what stands between them in a key is hashed, so "{}" keeps {user1}:a and {user1}:b
  # together. See replicate_empty_tags. Default: none, the whole key is hashed.
  #hash_tag: "{}"

  # Keys with an empty tag, such as f({}), have one owner in each rack. Without it they stay at the asked node, with
  # no replica, as in Dynomite. For new clusters without C nodes; the same at all nodes.
  #replicate_empty_tags: false

  # How many replicas answer a read before the client is answered: DC_ONE, DC_QUORUM, DC_SAFE_QUORUM or
  # DC_EACH_SAFE_QUORUM.
  #read_consistency: DC_ONE

  # How many replicas store a write before the client is answered; the same words.
  #write_consistency: DC_ONE

  # INCR, SADD and other writes that add up run at one place in each datacenter, so that no two clients are given
  # the same number. false: in every rack at once, as C Dynomite does; less CPU and latency, but clients of
  # different nodes may be given the same one, or be told that they deleted the same key.
  #exact_counts: true

  # A read that no rack of this datacenter can answer is asked of another; it may be older than the last write. With
  # one rack here it always is.
  #read_other_datacenters: false

  # Mend replicas that answer a read with an older value; needs both levels above DC_ONE.
  #read_repairs_enabled: false

  # Compare this node's keys with those of other replicas this often, and mend what differs; 0: only on request and
  # after outages that were too long to keep every write. Milliseconds.
  #anti_entropy_interval_ms: 0

  # Most keys a second that such a comparison reads from a datastore. Lower: less load; 0: no limit.
  #repair_rate: 20000

  # A node whose clock is further ahead than this is reported and its stamps are replaced. Milliseconds.
  #max_clock_skew_ms: 5000

  # For tests: this node stamps writes as if its clock were that much ahead, or behind if negative. Milliseconds.
  #debug_clock_offset_ms: 0

  # ---- other nodes -----------------------------------------------------------

  # Connections to each node of the same datacenter.
  #local_peer_connections: 1

  # Connections to each node of another datacenter.
  #remote_peer_connections: 1

  # Requests that may wait for one connection to another node; past it a node of this rack makes clients wait, one
  # of another rack counts as unreachable. Bytes.
  #peer_budget_bytes: 67108864

  # Longest wait for another node's reply to a read. Milliseconds. Default: timeout + 200 in the same datacenter,
  # timeout + 5,000 in others. C Dynomite reads it and ignores it.
  #dyn_read_timeout: 10000

  # Longest wait for another node's reply to a write. Milliseconds. Default: timeout + 200 in the same datacenter,
  # timeout + 25,000 in others. C Dynomite reads it and ignores it.
  #dyn_write_timeout: 10000

  # Most messages a second on a connection to another datacenter. Not acted on yet.
  #conn_msg_rate: 50000

  # A node or datastore that owes replies and sent nothing for this long is unreachable for new requests. Lower:
  # faster fail-over; higher: tolerates long pauses, for example of a datastore that forks. Milliseconds.
  #peer_silence_ms: 500

  # The log of writes for absent replicas is synced to disk this often, but not more often than every 50 ms.
  # Milliseconds.
  #hint_sync_ms: 1000

  # Log of writes that one replica, or one other datacenter, has missed: the default has room for two minutes of
  # 200,000 short writes a second. Past it later ones are not kept and a comparison mends the replica. Lower: less
  # disk in a long outage; higher: longer outages without comparison. Bytes.
  #hint_log_bytes_max: 4294967296

  # Such writes are given up after this long, and a comparison mends the replica; 0: never. Milliseconds.
  #hint_age_ms_max: 10800000

  # Most such writes a second that are brought to one replica when it is back; 0: no limit.
  #hint_rate: 0

  # A node that returns takes reads after this long at the latest, even when others still hold writes for it.
  # Milliseconds.
  #catch_up_max_ms: 60000

  # ---- gossip ----------------------------------------------------------------

  # Exchange membership with the other nodes, over UDP on the port of dyn_listen; false: the seeds are the cluster.
  #enable_gossip: false

  # Period of asking the seed provider and of telling C nodes. Milliseconds.
  #gos_interval: 30000

  # Secret that all nodes share; gossip without its signature is ignored. Default: none, gossip is not signed.
  #cluster_key: secret

  # Which environment variables name this node: aws (EC2_*) or anything else (PUBLIC_*). C Dynomite always uses
  # EC2_*. Not acted on yet.
  #env: aws

  # ---- encryption between nodes, as in C Dynomite ----------------------------

  # Which links to other nodes are encrypted: none, rack, datacenter or all.
  #secure_server_option: none

  # RSA private key (PKCS#1, 1024 bits) that all nodes share.
  #pem_key_file: conf/dynomite.pem

  # Chunk of encrypted traffic with C nodes; the same on all nodes. Buffers here are sized by need. Bytes.
  #mbuf_size: 16384

  # ---- processes, memory and directories -------------------------------------

  # What survives a restart: the managed datastore's files and logs of writes. Default: $STATE_DIRECTORY, or
  # $XDG_STATE_HOME/dynomite-mp, or ~/.local/state/dynomite-mp; below it <datacenter>.<rack>.<dyn_listen>.
  #data_dir: /var/lib/dynomite-mp

  # Unix sockets and spill files. Keep it short: the path of a unix socket holds 107 bytes. Default:
  # $RUNTIME_DIRECTORY, or $XDG_RUNTIME_DIR/dynomite-mp, or /tmp/dynomite-mp-<uid>; below it a short name of the
  # node.
  #runtime_dir: /run/dynomite-mp

  # File that holds the pid of the supervisor. Default: none.
  #pid_file: /run/dynomite-mp/node.pid

  # Processes that serve clients; the keys are divided between them by hash.
  #io_workers: 1

  # Read and answer many clients in one system call, where the kernel (5.18 and later) allows it.
  #io_uring: true

  # Longest time for requests in flight to finish when the node stops. Milliseconds.
  #drain_timeout_ms: 10000

  # Shared-memory ring between two io processes. Bytes.
  #io_ring_bytes: 4194304

  # Shared-memory ring from an io process to the replication process: writes for other datacenters. All rings
  # together must fit into /dev/shm. Bytes.
  #replication_ring_bytes: 8388608

  # What an io process holds when that ring is full; past it the copies are made up later by comparison. Bytes. Not
  # acted on yet.
  #lane_overflow_bytes: 134217728

  # Values too large for a ring wait in files of runtime_dir; all of them together. Bytes.
  #spill_limit_bytes: 1073741824

  # ---- logs, statistics and administration -----------------------------------

  # 0 emergency, 1 alert, 2 critical, 3 error, 4 warning, 5 notice, 6 info, 7 debug, up to 11: numbers or names.
  #log_level: 6

  # text (key=value) or json.
  #log_format: text

  # Secret that lets other hosts use the verbs of stats_listen that change something; loopback needs none. Default:
  # none, such verbs work from loopback, and for users.
  #admin_token: secret

  # ---- old keys, read so that old files load ---------------------------------

  # Not used: statistics are read from shared memory when asked for. Milliseconds.
  #stats_interval: 30000

  # Not used: dyn_listen has the port.
  #dyn_port: 8101

  # Not used: see local_peer_connections and remote_peer_connections.
  #dyn_connections: 100

  # Not used: memory is bounded in bytes, see process_budget_bytes.
  #max_msgs: 200000

  # Not used.
  #recon_key_file: conf/recon_key.pem

  # Not used.
  #recon_iv_file: conf/recon_iv.pem

  # Not used: keys are always placed by token.
  #distribution: vnode

  # Not used: see datastore_connections.
  #server_connections: 1
