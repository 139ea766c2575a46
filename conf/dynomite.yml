# Every setting of dynomite-mp, with its meaning and default. As it stands, this file starts one node with a managed
# datastore. A commented line shows the default, or an example if there is no default. Numbers are plain decimal digits.
# # A size in bytes may have a unit, as in redis.conf: 64kb, 512mb or 4gb.
# `python -m dynomite_mp.settings` generates this file from the table in config/settings.py.
# An environment variable DYNOMITE_MP_<SETTING> overrides the setting in this file.

dyn_o_mite:

  # ---- addresses -------------------------------------------------------------

  # Address on which clients connect: host:port, or the path of a unix socket. Required in a configuration file,
  # unless tls_listen is set.
  listen: 127.0.0.1:8102

  # Address on which other nodes connect. Required in a configuration file. Outgoing connections to other nodes use
  # its host as their source address.
  dyn_listen: 127.0.0.1:8101

  # Address of the HTTP admin port: health checks, metrics and administration. Netflix Dynomite's default is
  # 0.0.0.0:22222.
  #stats_listen: 127.0.0.1:22222

  # Address at which other nodes reach dyn_listen, if it differs (NAT, 0.0.0.0): host or host:port. Default: the
  # address of dyn_listen.
  #advertise: 10.0.0.1:8101

  # Address at which clients reach this node, for SENTINEL, CLUSTER, MOVED, ROLE, INFO and DYNO TOPOLOGY: host or
  # host:port. Default: the host of advertise, or else of listen, and the port of listen.
  #client_advertise: 203.0.113.1:8102

  # A port that answers only what a Redis Sentinel answers. It has its own password, sentinel_password. The client
  # ports answer SENTINEL too. Default: none.
  #sentinel_listen: 127.0.0.1:26379

  # Address at which clients reach sentinel_listen, for SENTINEL SENTINELS: host or host:port. Default: the host of
  # client_advertise, and the port of sentinel_listen.
  #sentinel_advertise: 203.0.113.1:26379

  # Port at which clients reach tls_listen, on the host of client_advertise. Default: the port of tls_listen, or
  # that of client_advertise if there is no listen.
  #tls_advertise_port: 8103

  # Connections that may wait to be accepted, per listening socket.
  #backlog: 512

  # ---- topology --------------------------------------------------------------

  # Name of this node's datacenter.
  #datacenter: localdc

  # Name of this node's rack. Each rack holds one complete copy of the data, split over its nodes.
  #rack: localrack

  # This node's tokens, from 0 to 4294967295, separated by commas. A node owns the keys whose hash is above the
  # previous token in its rack, up to and including its own. Required if there are other nodes, unless `join` is
  # given. To change them later, use `dynomite-mp topology`. Netflix Dynomite accepts only one token.
  tokens: 0

  # The other nodes, one `host:port:rack:datacenter:tokens` per line. An entry for this node itself is ignored.
  # Default: none, a single node.
  #dyn_seeds:
  #- 127.0.0.2:8101:rack2:localdc:0

  # Peer addresses of members of a running cluster, one `host:port` per line. The node needs no tokens and no seeds,
  # and serves no keys until `dynomite-mp topology apply` adds it. A member ignores this setting. Default: none, the
  # node serves at once.
  #join:
  #- 127.0.0.1:8101

  # Where the list of other nodes comes from: simple_provider (dyn_seeds only), florida_provider (HTTP) or
  # dns_provider (TXT record).
  #dyn_seed_provider: simple_provider

  # ---- datastore -------------------------------------------------------------

  # An external datastore for this node: one `host:port:weight` or `/path/of/unix/socket:weight`. The weight is not
  # used. Default: none, the node runs and supervises a datastore of its own.
  #servers:
  #- 127.0.0.1:6379:1

  # Protocol of the clients and the datastore: 0 or redis (also for Valkey), 1 or memcache.
  #data_store: 0

  # Connections from each io worker to the datastore, for each protocol version (RESP2, RESP3).
  #datastore_connections: 1

  # Number of databases, counted from 0, that are served, replicated and repaired. Use the same value on all nodes.
  # Set it to 1 if another application keeps data in the datastore's other databases.
  #databases: 16

  # User name for AUTH on the datastore, or for MySQL. Default: none.
  #datastore_user: default

  # Password for AUTH on the datastore, or for MySQL. Default: none. To read it from a file, add `_file` to the name
  # of the setting.
  #datastore_password: secret

  # How the managed datastore saves its data: aof_everysec (an append-only file) or none.
  #datastore_persistence: aof_everysec

  # Memory limit of the managed Valkey or Redis (its maxmemory). 0: none. Use the same value on all replicas. Bytes.
  #datastore_maxmemory_bytes: 0

  # What the managed Valkey or Redis does at datastore_maxmemory_bytes: noeviction refuses writes. A cache can use
  # allkeys-lru, allkeys-lfu, allkeys-random, volatile-lru, volatile-lfu, volatile-random or volatile-ttl.
  #datastore_eviction_policy: noeviction

  # Further lines of redis.conf for the managed Valkey or Redis. Use the same lines on all nodes. Default: none.
  #datastore_config:
  #- hash-max-listpack-entries 256

  # Where the managed datastore keeps its keys: valkey (in memory), or on disk in leveldb, rocksdb, lmdb, berkeleydb
  # or mysql. For mysql, `servers:` names the MySQL server.
  #datastore_engine: valkey

  # Interval at which the managed datastore's writes are synced to disk. A power failure can lose this much. 0:
  # every write waits for the disk. Milliseconds.
  #datastore_sync_ms: 1000

  # Size of the in-memory cache of a disk engine. Bytes.
  #datastore_cache_bytes: 268435456

  # When LMDB or Berkeley DB is damaged and no other replica is known to be whole, drop and log the damaged keys.
  #datastore_drop_damaged_keys: false

  # MySQL database for this node's keys. Each node needs its own.
  #datastore_database: dynomite

  # Memory limit of the managed memcached. Above it, memcached evicts items. Bytes.
  #memcached_memory_bytes: 67108864

  # Limit on the requests that wait for the datastore. Above it, the node stops reading from their clients. Bytes.
  #datastore_budget_bytes: 268435456

  # Only under fan-out: when a repair fills the datastore from the other racks. auto (if the datastore has few keys
  # or was restarted), off, or force (also at every start).
  #warm_up: auto

  # Longest wait for a reply from the datastore. The timeouts for other nodes are derived from it. Milliseconds.
  #timeout: 5000

  # Connect to the datastore at start. false: connect at the first request. Netflix Dynomite treats false as true;
  # dynomite-mp obeys it.
  #preconnect: true

  # Longest pause between attempts to reconnect to the datastore. Values above 1000 act as 1000. Milliseconds.
  #server_retry_timeout: 10000

  # In Netflix Dynomite's files: whether to stop using a node or datastore that keeps failing. See peer_silence_ms.
  # Netflix Dynomite treats false as true and ejects nothing. This version accepts the setting but ignores it.
  #auto_eject_hosts: true

  # In Netflix Dynomite's files: consecutive failures before auto_eject_hosts acts. Netflix Dynomite ignores it.
  # This version accepts the setting but ignores it.
  #server_failure_limit: 3

  # ---- clients ---------------------------------------------------------------

  # Maximum number of client connections. Further clients get an error and are disconnected. 0: no limit. Netflix
  # Dynomite ignores the limit; dynomite-mp enforces it.
  #client_connections: 0

  # Password that clients must send with AUTH or HELLO. Other machines need it at stats_listen too. It does not
  # protect dyn_listen: see peer_tls. Default: none. To read it from a file, add `_file` to the name of the setting.
  #requirepass: secret

  # Password that clients must send at sentinel_listen, with any user name. Default: none, anyone may ask there for
  # the addresses of the nodes. To read it from a file, add `_file` to the name of the setting.
  #sentinel_password: secret

  # The name under which Sentinel clients ask for this cluster, or a list of names.
  #sentinel_masters: mymaster

  # Whether clients must send datastore_password if neither requirepass nor aclfile is set. Default: true, except
  # for a data_dir that was created by 0.1.0.
  #inherit_password: true

  # File of users and permissions in Redis' format, one `user NAME RULES` per line. ACL LOAD reloads it. Default:
  # none.
  #aclfile: /etc/dynomite-mp/users.acl

  # Which nodes ACL SETUSER, DELUSER, LOAD, SAVE and LOG reach: cluster (all) or node (only the one that is asked).
  #acl_scope: cluster

  # Run every user's scripts with full permissions, which uses less CPU. Only the keys that a script declares are
  # then checked, not the commands that it calls.
  #acl_unchecked_scripts: false

  # What EXEC does if the keys belong to several nodes: whole (refuse the transaction) or split (run each node's
  # part as a separate transaction).
  #transactions: whole

  # none, or slots: tell Redis Cluster clients which node owns each slot. slots needs hash: redis_slot and hash_tag:
  # "{}".
  #cluster_mode: none

  # Allow a script to write undeclared keys that belong to another node. Only scripts with the same first key can
  # find such keys, and backups, repair and full sync skip them.
  #stray_script_keys: false

  # Start errors that Redis itself would never return, such as "outcome unknown", with DYNO instead of ERR. EXEC
  # then returns the error in place of each reply. Set it for phpredis, which otherwise throws no exception.
  #distinct_errors: false

  # Redis clients reach the node through a load balancer. A node that cannot serve then closes a connection in place
  # of an error, so that the client reconnects to another node.
  #load_balancer: false

  # For tests: forward CONFIG SET, DEBUG, SAVE and similar commands to the datastores.
  #admin_commands: false

  # Limit on one client's unanswered requests. Above it, the node stops reading from that client until half of them
  # are answered. Bytes.
  #client_soft_budget_bytes: 8388608

  # Limit on one client's requests and unsent replies. Above it, the client is disconnected. Bytes.
  #client_hard_limit_bytes: 1073741824

  # Limit on all connection buffers of one io worker. Above it, the worker reads no new requests. Bytes.
  #process_budget_bytes: 4294967296

  # Largest argument of a command, like proto-max-bulk-len in Redis. Bytes.
  #max_value_bytes: 536870912

  # ---- key placement and consistency -----------------------------------------

  # Hash function that places keys: one_at_a_time, md5, crc16, crc32, crc32a, fnv1_64, fnv1a_64, fnv1_32, fnv1a_32,
  # hsieh, murmur, jenkins, redis_slot. All nodes and clients must use the same one.
  #hash: murmur

  # Two characters. Only the part of a key between them is hashed, so "{}" puts {user1}:a and {user1}:b on the same
  # node. See replicate_empty_tags. Changing it moves no data, so it hides keys. Default: none, the whole key is
  # hashed.
  #hash_tag: "{}"

  # Shard and replicate keys with an empty hash tag, such as f({}), like any other key. false: such a key stays on
  # the node that received it and has no replica, as in Netflix Dynomite. Set it on all nodes of a new cluster that
  # has no Netflix Dynomite nodes.
  #replicate_empty_tags: false

  # How writes reach the other replicas. log: each shard has an elected leader and one ordered log. While the
  # cluster has a node of Netflix Dynomite or of an earlier release, it uses fan-out, and it switches to the log
  # afterwards. fanout: never switch, which keeps a rollback possible.
  #replication: log

  # Keys whose writes all run in one datacenter, which makes queues and locks exact across datacenters. One
  # `DATACENTER database N`, `DATACENTER prefix TEXT` or `DATACENTER streams` per line; the first that fits applies.
  # `dynomite-mp home move` overrides the datacenter. It has no effect under fan-out. All nodes must have the same
  # list. Default: only streams, in the first datacenter by name.
  #homes:
  #- localdc database 1

  # How many replicas must answer a read: DC_ONE, DC_QUORUM, DC_SAFE_QUORUM or DC_EACH_SAFE_QUORUM.
  #read_consistency: DC_ONE

  # How many replicas must store a write before it is acknowledged. The values are those of read_consistency.
  #write_consistency: DC_ONE

  # Send a read to another datacenter if no local rack can answer it. The reply may be stale. A datacenter with one
  # rack always does this.
  #read_other_datacenters: false

  # Interval between automatic repairs, which compare this node's keys with their replicas. 0: repair only on
  # request, and under fan-out when a replica has lost writes. Milliseconds.
  #anti_entropy_interval_ms: 0

  # Maximum number of keys per second that a repair reads from a datastore. 0: no limit.
  #repair_rate: 20000

  # A node does not lead if its clock differs from most others by more than this, or by more than a second. Under
  # fan-out, a node replaces the timestamps of writes that are further ahead than this. Milliseconds.
  #max_clock_skew_ms: 5000

  # For tests: add this offset, which may be negative, to the clock that replication uses. Milliseconds.
  #debug_clock_offset_ms: 0

  # ---- other nodes -----------------------------------------------------------

  # For experiments: add this round-trip time to the connections that this node opens to other datacenters. Give all
  # nodes the same value. Milliseconds.
  #debug_dc_delay_ms: 0

  # For experiments: delay each direction of those connections further, by a random time up to this. Milliseconds.
  #debug_dc_jitter_ms: 0

  # For experiments: the bytes per second that each process may exchange with other datacenters, in each direction.
  # 0 means no limit. Bytes.
  #debug_dc_bandwidth_bytes: 0

  # Connections from each io worker to each node of the same datacenter.
  #local_peer_connections: 1

  # Connections to each node of another datacenter. 1 means 8, because packet loss slows each connection down. Under
  # fan-out there is always one.
  #remote_peer_connections: 1

  # Limit on the requests that wait for one connection to another node. Above it, clients wait if that node is in
  # this rack. A node in another rack counts as unreachable. Bytes.
  #peer_budget_bytes: 67108864

  # Longest wait for another node's reply to a read. Milliseconds. Default: timeout + 200 in the same datacenter,
  # timeout + 5,000 in others. Netflix Dynomite ignores it; dynomite-mp obeys it.
  #dyn_read_timeout: 10000

  # Longest wait for another node's reply to a write. Milliseconds. Default: timeout + 200 in the same datacenter,
  # timeout + 25,000 in others. Netflix Dynomite ignores it; dynomite-mp obeys it.
  #dyn_write_timeout: 10000

  # Maximum number of messages per second on a connection to another datacenter. This version accepts the setting
  # but ignores it.
  #conn_msg_rate: 50000

  # A node or datastore counts as unresponsive if it owes replies and sends nothing for this long. Requests then
  # fail over to another rack. A leader is replaced after this long without a heartbeat. Milliseconds.
  #peer_silence_ms: 500

  # Interval at which the replication log, the outbox and the hints are synced to disk. A power failure can lose
  # this much. Values below 50 act as 50. Milliseconds.
  #hint_sync_ms: 1000

  # Size limit of the replication log of each shard. A replica that is further behind gets a full sync. Under fan-
  # out it limits the hints for each replica and remote datacenter. Above it, new hints are dropped and a repair
  # runs when the replica returns. Bytes.
  #hint_log_bytes_max: 4294967296

  # Only under fan-out: hints older than this are dropped, and a repair runs when the replica returns. 0: no limit.
  # Milliseconds.
  #hint_age_ms_max: 10800000

  # Only under fan-out: maximum number of hints per second that are replayed to one replica. 0: no limit.
  #hint_rate: 0

  # Only during an upgrade: longest wait for the value of a key from a node of the earlier release. After it, the
  # node logs an error and serves reads, which may be stale. Milliseconds.
  #catch_up_max_ms: 60000

  # ---- gossip ----------------------------------------------------------------

  # Discover nodes and detect failures by gossip, over UDP on the port of dyn_listen. false: the cluster consists of
  # the seeds.
  #enable_gossip: false

  # Interval at which the seed provider is polled and gossip is sent to Netflix Dynomite nodes. Milliseconds.
  #gos_interval: 30000

  # Which environment variables name this node: aws (EC2_*) or anything else (PUBLIC_*). Netflix Dynomite always
  # uses EC2_*. This version accepts the setting but ignores it.
  #env: aws

  # ---- TLS and cluster identity ----------------------------------------------

  # Name of the cluster. A node with another name, or with none, is refused. While the name changes it is a list:
  # the node presents the first entry and accepts all, and the entry `none` stands for no name. Default: none.
  #cluster_name: production

  # Secret that all nodes share. It signs gossip, a node with another key is refused, and peer_tls can derive
  # certificates from it. `dynomite-mp secret` makes one. While the key changes it is a list, like cluster_name.
  # Default: none, gossip is not signed. To read it from a file, add `_file` to the name of the setting.
  #cluster_key: secret

  # Where clients connect with TLS. Without `listen` it is the only client port. Default: none.
  #tls_listen: 127.0.0.1:8103

  # The node's certificate, followed by any intermediate CAs. Like all TLS files it is in PEM format, and a change
  # takes effect within 10 s. Default: none.
  #tls_cert_file: /etc/dynomite-mp/node.crt

  # The private key of tls_cert_file. Default: none.
  #tls_key_file: /etc/dynomite-mp/node.key

  # Password of private keys that are encrypted. Default: none. To read it from a file, add `_file` to the name of
  # the setting.
  #tls_key_password: secret

  # The CAs that sign the certificates of the other side. Default: none.
  #tls_ca_file: /etc/dynomite-mp/ca.crt

  # Whether clients at tls_listen present a certificate: no, optional or required.
  #tls_client_auth: no

  # Which field of a client's certificate logs it in as the ACL user of that name: off, cn (the common name) or uri
  # (a URI among the subject alternative names).
  #tls_client_user: off

  # Whether sentinel_listen uses TLS, with the certificate of tls_listen. Default: true if tls_listen is the only
  # client port.
  #sentinel_tls: true

  # Whether stats_listen serves HTTPS in place of HTTP.
  #stats_tls: false

  # Whether florida_provider is asked by HTTPS. Its certificate is checked against tls_ca_file, or else against the
  # system's CAs.
  #seed_provider_tls: false

  # Mutual TLS between nodes: off, accept (from nodes that use it), prefer (also use it towards nodes that accept
  # it) or require. Only require is secure. Switch a running cluster one step at a time.
  #peer_tls: off

  # A DNS name that the certificates of all nodes carry, and no other certificate of the CA. Default: none,
  # certificates are derived from cluster_key.
  #peer_tls_name: nodes.example.com

  # Certificate for links between nodes. Default: tls_cert_file.
  #peer_tls_cert_file: /etc/dynomite-mp/peer.crt

  # The private key of peer_tls_cert_file. Default: tls_key_file.
  #peer_tls_key_file: /etc/dynomite-mp/peer.key

  # The CAs that sign the certificates of nodes. Default: tls_ca_file.
  #peer_tls_ca_file: /etc/dynomite-mp/ca.crt

  # Whether connections to the datastore in `servers` use TLS.
  #datastore_tls: false

  # The name that the datastore's certificate must carry. Default: the host in `servers`.
  #datastore_tls_name: redis.example.com

  # Certificate for a datastore that asks for one. Default: tls_cert_file.
  #datastore_tls_cert_file: /etc/dynomite-mp/client.crt

  # The private key of datastore_tls_cert_file. Default: tls_key_file.
  #datastore_tls_key_file: /etc/dynomite-mp/client.key

  # The CAs that sign the datastore's certificate. Default: tls_ca_file, or else the system's CAs.
  #datastore_tls_ca_file: /etc/dynomite-mp/ca.crt

  # ---- encryption between nodes, as in Netflix Dynomite ----------------------

  # Which links between nodes use Netflix Dynomite's encryption: none, datacenter (between datacenters), rack (also
  # between racks) or all. Under fan-out, rack and all make every replica execute each write separately, so locks,
  # queues and counters are not exact.
  #secure_server_option: none

  # RSA private key (PKCS#1, 1024 bits) that all nodes share.
  #pem_key_file: conf/dynomite.pem

  # Chunk size of encrypted traffic with Netflix Dynomite nodes. Use the same value on all nodes. Bytes.
  #mbuf_size: 16384

  # ---- processes, memory and directories -------------------------------------

  # Directory for the node's identity, its replication log, its hints and the managed datastore's files. Default:
  # $STATE_DIRECTORY, or $XDG_STATE_HOME/dynomite-mp, or ~/.local/state/dynomite-mp; below it
  # <datacenter>.<rack>.<dyn_listen>.
  #data_dir: /var/lib/dynomite-mp

  # Directory for unix sockets and spill files. Keep it short: a socket's path has at most 107 bytes. Default:
  # $RUNTIME_DIRECTORY, or /tmp/dynomite-mp-<uid>, or $XDG_RUNTIME_DIR/dynomite-mp if /tmp is read-only; below it a
  # short name of the node.
  #runtime_dir: /run/dynomite-mp

  # File that holds the pid of the supervisor. Default: none.
  #pid_file: /run/dynomite-mp/node.pid

  # Number of processes that serve clients. In a cluster with replicas, the first one does all work on keys.
  # Otherwise the keys are divided between them by hash.
  #io_workers: 1

  # Use io_uring to serve many clients with one system call, if the kernel (5.18 or later) allows it.
  #io_uring: true

  # Longest time for requests in flight to finish when the node stops. Milliseconds.
  #drain_timeout_ms: 10000

  # Size of the shared-memory ring buffer between two io workers. Bytes.
  #io_ring_bytes: 4194304

  # Size of the shared-memory ring buffer from an io worker to the replication process. All ring buffers together
  # must fit into /dev/shm. Bytes.
  #replication_ring_bytes: 8388608

  # Limit on the control messages that an io worker queues while that ring buffer is full. Above it, they are
  # dropped. Bytes.
  #lane_overflow_bytes: 134217728

  # Limit on the total size of spill files. They hold values that are too large for a ring buffer. Bytes.
  #spill_limit_bytes: 1073741824

  # ---- logs, statistics and administration -----------------------------------

  # Log level, as a number or a name: 0 emergency, 1 alert, 2 critical, 3 error, 4 warning, 5 notice, 6 info, 7
  # debug. The numbers go up to 11.
  #log_level: 6

  # text (key=value) or json.
  #log_format: text

  # Bearer token with which other machines may use every route of stats_listen. Requests from loopback need none.
  # Default: none. To read it from a file, add `_file` to the name of the setting.
  #admin_token: secret

  # Whether requests from loopback may use stats_listen without credentials. Turn it off if a sidecar proxy or a
  # tunnel makes remote callers look local.
  #admin_trusts_loopback: true

  # ---- obsolete settings, accepted so that old files load --------------------

  # Not used: the stored position shows which writes a restarted datastore has. Milliseconds.
  #datastore_loss_window_ms: 2000

  # Not used: INCR, SADD and similar writes always run at the leader.
  #exact_counts: true

  # Not used: the replication log keeps the replicas equal.
  #read_repairs_enabled: false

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
