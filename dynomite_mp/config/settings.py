"""The settings table: one row per configuration key, and the frozen Config that holds their values.

Each field of Config is one row: how the text is read, the default as text, the unit,
what it means, and where Netflix Dynomite differs. Parsing, the check command, conf/dynomite.yml and the settings page
of the documentation are all derived from these rows; to add a key is to add a row.
This module reads no file (reading.py) and starts nothing.

Invariants: the name of a field is the key; the default is read by the same reader as a value from a file; a Config
never changes, a reload makes another one.
"""

from collections.abc import Callable
from dataclasses import dataclass, field, fields
from enum import Enum
from pathlib import Path
from typing import Any

from dynomite_mp.config import datastore_lines
from dynomite_mp.config import values as read
from dynomite_mp.config.setting_row import Setting, c_number, c_setting, setting
from dynomite_mp.config.values import Address, DatastorePersistence, LogFormat, Seed, SeedProvider, Server
from dynomite_mp.enums import (
    ClusterMode,
    Consistency,
    DataStore,
    Replication,
    SecureServerOption,
    Transactions,
    WarmUpMode,
)

DEFAULT_POOL = "dyn_o_mite"
KIB, MIB, GIB = 1024, 1024**2, 1024**3

# Time that Netflix Dynomite adds to `timeout` for a request to another node; used if dyn_*_timeout is not set.
SAME_DATACENTER_EXTRA_MS = 200
OTHER_DATACENTER_EXTRA_MS = 5_000
OTHER_DATACENTER_WRITE_EXTRA_MS = 20_000

DAY_MS = 86_400_000

MBUF_REASON = "mbuf chunk size must be between 512 and 512000 bytes"
MESSAGES_REASON = "max allocated messages buffer must be between 100000 and 1000000 messages"

HASHES = ("one_at_a_time", "md5", "crc16", "crc32", "crc32a", "fnv1_64", "fnv1a_64", "fnv1_32", "fnv1a_32", "hsieh",
          "murmur", "jenkins", "redis_slot")  # fmt: skip

CONSISTENCIES = {  # in the order in which Netflix Dynomite tries the prefixes
    "DC_ONE": Consistency.DC_ONE,
    "DC_SAFE_QUORUM": Consistency.DC_SAFE_QUORUM,
    "DC_QUORUM": Consistency.DC_QUORUM,
    "DC_EACH_SAFE_QUORUM": Consistency.DC_EACH_SAFE_QUORUM,
}
SECURE_OPTIONS = {option.value: option for option in SecureServerOption}
LOG_LEVEL_NAMES = ("emergency", "alert", "critical", "error", "warning", "notice", "info", "debug")
LOG_LEVELS = {str(level): level for level in range(12)} | {name: level for level, name in enumerate(LOG_LEVEL_NAMES)}


def read_data_store(text: str) -> DataStore:
    """0 is Redis and all that speak its protocol, 1 is memcached."""
    text = {"redis": "0", "memcache": "1", "memcached": "1"}.get(text, text)
    if text not in ("0", "1"):
        raise read.InvalidValue("is not a number" if read.digits(text, read.MAX_C_INT) is None else read.INVALID,
                                "Invalid datastore in conf file: 0 is Redis, 1 is memcached")  # fmt: skip
    return DataStore(int(text))


def read_hash(text: str) -> str:
    """Read the name of a hash function. Netflix Dynomite accepts murmur3, but does not implement it."""
    if text not in HASHES:
        hint = "C Dynomite names murmur3 but never computes it; murmur is the default" if text == "murmur3" else ""
        raise read.InvalidValue("is not a valid hash", hint or "one of " + " ".join(HASHES))
    return text


SECTIONS = {
    "addresses": "addresses",
    "place": "topology",
    "datastore": "datastore",
    "clients": "clients",
    "consistency": "key placement and consistency",
    "peers": "other nodes",
    "gossip": "gossip",
    "tls": "TLS and cluster identity",
    "encryption": "encryption between nodes, as in Netflix Dynomite",
    "processes": "processes, memory and directories",
    "logs": "logs, statistics and administration",
    "old": "obsolete settings, accepted so that old files load",
}


def milliseconds(low: int = 1, high: int = DAY_MS) -> Callable[[str], int]:
    return read.number(low=low, high=high)


def tls_file(doc: str, example: str, default_doc: str) -> Any:
    """Return the row of a certificate, key or CA file."""
    where = f"/etc/dynomite-mp/{example}"
    return setting("tls", read.read_path, None, doc, default_doc=default_doc, example=where, live="supervisor")


def accepted(value: str | tuple[str, ...] | None) -> tuple[str, ...]:
    """Return the entries of cluster_name or cluster_key. An empty entry stands for no name or no key."""
    return tuple("" if entry == "none" else entry for entry in value) if isinstance(value, tuple) else (value or "",)


# fmt: off
@dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """Every setting of one node, checked. `notes` are sentences the node says at start."""

    listen: Address = c_setting(
        "addresses", read.read_listen, "127.0.0.1:8102",
        "Address on which clients connect: host:port, or the path of a unix socket. Required in a configuration"
        " file, unless tls_listen is set.")
    dyn_listen: Address = c_setting(
        "addresses", read.read_listen, "127.0.0.1:8101",
        "Address on which other nodes connect. Required in a configuration file. Outgoing connections to other nodes"
        " use its host as their source address.")
    stats_listen: Address = c_setting(
        "addresses", read.read_listen, "127.0.0.1:22222",
        "Address of the HTTP admin port: health checks, metrics and administration. Netflix Dynomite's default is"
        " 0.0.0.0:22222.")
    advertise: Address | None = setting(
        "addresses", read.read_advertise, None,
        "Address at which other nodes reach dyn_listen, if it differs (NAT, 0.0.0.0): host or host:port.",
        default_doc="the address of dyn_listen", example="10.0.0.1:8101")
    client_advertise: Address | None = setting(
        "addresses", read.read_advertise, None,
        "Address at which clients reach this node, for SENTINEL, CLUSTER, MOVED, ROLE, INFO and DYNO TOPOLOGY: host or"
        " host:port.",
        default_doc="the host of advertise, or else of listen, and the port of listen", example="203.0.113.1:8102")
    sentinel_listen: Address | None = setting(
        "addresses", read.read_listen, None,
        "A port that answers only what a Redis Sentinel answers. It has its own password, sentinel_password. The client"
        " ports answer SENTINEL too.", default_doc="none", example="127.0.0.1:26379")
    sentinel_advertise: Address | None = setting(
        "addresses", read.read_advertise, None,
        "Address at which clients reach sentinel_listen, for SENTINEL SENTINELS: host or host:port.",
        default_doc="the host of client_advertise, and the port of sentinel_listen", example="203.0.113.1:26379")
    tls_advertise_port: int | None = setting(
        "addresses", read.read_port, None,
        "Port at which clients reach tls_listen, on the host of client_advertise.",
        default_doc="the port of tls_listen, or that of client_advertise if there is no listen", example="8103")
    backlog: int = c_number(
        "addresses", "512", "Connections that may wait to be accepted, per listening socket.")

    datacenter: str = c_setting("place", read.read_name, "localdc", "Name of this node's datacenter.")
    rack: str = c_setting(
        "place", read.read_name, "localrack",
        "Name of this node's rack. Each rack holds one complete copy of the data, split over its nodes.")
    tokens: tuple[int, ...] = c_setting(
        "place", read.read_tokens, "0",
        "This node's tokens, from 0 to 4294967295, separated by commas. A node owns the keys whose hash is above the"
        " previous token in its rack, up to and including its own. Required if there are other nodes, unless `join`"
        " is given. To change them later, use `dynomite-mp topology`. Netflix Dynomite accepts only one token.",
        shape="commas")
    dyn_seeds: tuple[Seed, ...] = c_setting(
        "place", read.read_seed, None,
        "The other nodes, one `host:port:rack:datacenter:tokens` per line. An entry for this node itself is ignored.",
        shape="list", default_doc="none, a single node", example="127.0.0.2:8101:rack2:localdc:0")
    join: tuple[Address, ...] = setting(
        "place", read.read_peer_address, None,
        "Peer addresses of members of a running cluster, one `host:port` per line. The node needs no tokens and no"
        " seeds, and serves no keys until `dynomite-mp topology apply` adds it. A member ignores this setting.",
        shape="list", default_doc="none, the node serves at once", example="127.0.0.1:8101")
    dyn_seed_provider: SeedProvider = c_setting(
        "place", read.starts_with({p.value: p for p in SeedProvider}), "simple_provider",
        "Where the list of other nodes comes from: simple_provider (dyn_seeds only), florida_provider (HTTP) or"
        " dns_provider (TXT record).")

    servers: tuple[Server, ...] = c_setting(
        "datastore", read.read_server, None,
        "An external datastore for this node: one `host:port:weight` or `/path/of/unix/socket:weight`. The weight is"
        " not used.", shape="list", default_doc="none, the node runs and supervises a datastore of its own",
        example="127.0.0.1:6379:1")
    data_store: DataStore = c_setting(
        "datastore", read_data_store, "0",
        "Protocol of the clients and the datastore: 0 or redis (also for Valkey), 1 or memcache.")
    datastore_connections: int = c_number(
        "datastore", "1", "Connections from each io worker to the datastore, for each protocol version (RESP2, RESP3).")
    databases: int = setting(
        "datastore", read.number(low=1, high=16), "16",
        "Number of databases, counted from 0, that are served, replicated and repaired. Use the same value on all"
        " nodes. Set it to 1 if another application keeps data in the datastore's other databases.")
    datastore_user: str | None = setting(
        "datastore", read.read_text, None, "User name for AUTH on the datastore, or for MySQL.",
        default_doc="none", example="default")
    datastore_password: str | None = setting(
        "datastore", read.read_text, None, "Password for AUTH on the datastore, or for MySQL.",
        default_doc="none", example="secret", secret=True)
    datastore_persistence: DatastorePersistence = setting(
        "datastore", read.choice(DatastorePersistence), "aof_everysec",
        "How the managed datastore saves its data: aof_everysec (an append-only file) or none.")
    datastore_maxmemory_bytes: int = setting(
        "datastore", read.read_memory_limit, "0",
        "Memory limit of the managed Valkey or Redis (its maxmemory). 0: none. Use the same value on all replicas.",
        unit="bytes")
    datastore_eviction_policy: read.EvictionPolicy = setting(
        "datastore", read.choice(read.EvictionPolicy), "noeviction",
        "What the managed Valkey or Redis does at datastore_maxmemory_bytes: noeviction refuses writes. A cache can"
        " use allkeys-lru, allkeys-lfu, allkeys-random, volatile-lru, volatile-lfu, volatile-random or volatile-ttl.")
    datastore_config: tuple[str, ...] = setting(
        "datastore", datastore_lines.read_line, None,
        "Further lines of redis.conf for the managed Valkey or Redis. Use the same lines on all nodes.",
        shape="list", default_doc="none", example="hash-max-listpack-entries 256")
    datastore_engine: read.DatastoreEngine = setting(
        "datastore", read.choice(read.DatastoreEngine), "valkey",
        "Where the managed datastore keeps its keys: valkey (in memory), or on disk in leveldb, rocksdb, lmdb,"
        " berkeleydb or mysql. For mysql, `servers:` names the MySQL server.")
    datastore_sync_ms: int = setting(
        "datastore", milliseconds(0), "1000",
        "Interval at which the managed datastore's writes are synced to disk. A power failure can lose this much. 0:"
        " every write waits for the disk.", unit="ms")
    datastore_cache_bytes: int = setting(
        "datastore", read.size_bytes(low=16 * MIB), str(256 * MIB),
        "Size of the in-memory cache of a disk engine.", unit="bytes")
    datastore_drop_damaged_keys: bool = setting(
        "datastore", read.read_bool, "false",
        "When LMDB or Berkeley DB is damaged and no other replica is known to be whole, drop and log the damaged keys.",
        live="supervisor")
    datastore_database: str = setting(
        "datastore", read.read_text, "dynomite", "MySQL database for this node's keys. Each node needs its own.")
    memcached_memory_bytes: int = setting(
        "datastore", read.size_bytes(low=8 * MIB), str(64 * MIB),
        "Memory limit of the managed memcached. Above it, memcached evicts items.", unit="bytes")
    datastore_budget_bytes: int = setting(
        "datastore", read.size_bytes(low=64 * KIB), str(256 * MIB),
        "Limit on the requests that wait for the datastore. Above it, the node stops reading from their clients.",
        unit="bytes", live="workers")
    datastore_loss_window_ms: int = setting(
        "old", milliseconds(0), "2000",
        "Not used: the stored position shows which writes a restarted datastore has.", unit="ms", ignored=True)
    warm_up: WarmUpMode = setting(
        "datastore", read.choice(WarmUpMode), "auto",
        "Only under fan-out: when a repair fills the datastore from the other racks. auto (if the datastore has few"
        " keys or was restarted), off, or force (also at every start).")
    timeout: int = c_number(  # acts in workers/links/target_conn.pyx
        "datastore", "5000",
        "Longest wait for a reply from the datastore. The timeouts for other nodes are derived from it.", unit="ms",
        live="workers")
    preconnect: bool = c_setting(
        "datastore", read.read_bool, "true",
        "Connect to the datastore at start. false: connect at the first request.",
        differs="Netflix Dynomite treats false as true; dynomite-mp obeys it")
    server_retry_timeout: int = c_number(
        "datastore", "10000",
        "Longest pause between attempts to reconnect to the datastore. Values above 1000 act as 1000.", unit="ms")
    auto_eject_hosts: bool = c_setting(
        "datastore", read.read_bool, "true",
        "In Netflix Dynomite's files: whether to stop using a node or datastore that keeps failing. See"
        " peer_silence_ms.", differs="Netflix Dynomite treats false as true and ejects nothing", pending=True)
    server_failure_limit: int = c_number(
        "datastore", "3",
        "In Netflix Dynomite's files: consecutive failures before auto_eject_hosts acts.",
        differs="Netflix Dynomite ignores it", pending=True)

    client_connections: int = c_setting(
        "clients", read.number(), "0",
        "Maximum number of client connections. Further clients get an error and are disconnected. 0: no limit.",
        differs="Netflix Dynomite ignores the limit; dynomite-mp enforces it", live="workers")
    requirepass: str | None = setting(
        "clients", read.read_text, None,
        "Password that clients must send with AUTH or HELLO. Other machines need it at stats_listen too. It does not"
        " protect dyn_listen: see peer_tls.", default_doc="none", example="secret", secret=True)
    sentinel_password: str | None = setting(
        "clients", read.read_text, None, "Password that clients must send at sentinel_listen, with any user name.",
        default_doc="none, anyone may ask there for the addresses of the nodes", example="secret", secret=True)
    sentinel_masters: str | tuple[str, ...] = setting(
        "clients", read.read_word, "mymaster",
        "The name under which Sentinel clients ask for this cluster, or a list of names.", shape="several")
    inherit_password: bool | None = setting(
        "clients", read.read_bool, None,
        "Whether clients must send datastore_password if neither requirepass nor aclfile is set.",
        default_doc="true, except for a data_dir that was created by 0.1.0", example="true")
    aclfile: Path | None = setting(
        "clients", read.read_path, None,
        "File of users and permissions in Redis' format, one `user NAME RULES` per line. ACL LOAD reloads it.",
        default_doc="none", example="/etc/dynomite-mp/users.acl")
    acl_scope: read.AclScope = setting(
        "clients", read.choice(read.AclScope), "cluster",
        "Which nodes ACL SETUSER, DELUSER, LOAD, SAVE and LOG reach: cluster (all) or node (only the one that is"
        " asked).")
    acl_unchecked_scripts: bool = setting(
        "clients", read.read_bool, "false",
        "Run every user's scripts with full permissions, which uses less CPU. Only the keys that a script declares"
        " are then checked, not the commands that it calls.", live="workers")
    transactions: Transactions = setting(
        "clients", read.choice(Transactions), "whole",
        "What EXEC does if the keys belong to several nodes: whole (refuse the transaction) or split (run each"
        " node's part as a separate transaction).")
    cluster_mode: ClusterMode = setting(
        "clients", read.choice(ClusterMode), "none",
        "none, or slots: tell Redis Cluster clients which node owns each slot. slots needs hash: redis_slot and"
        ' hash_tag: "{}".')
    stray_script_keys: bool = setting(
        "clients", read.read_bool, "false",
        "Allow a script to write undeclared keys that belong to another node. Only scripts with the same first key"
        " can find such keys, and backups, repair and full sync skip them.", live="workers")
    distinct_errors: bool = setting(
        "clients", read.read_bool, "false",
        'Start errors that Redis itself would never return, such as "outcome unknown", with DYNO instead of ERR.'
        " EXEC then returns the error in place of each reply. Set it for phpredis, which otherwise throws no"
        " exception.", live="workers")
    load_balancer: bool = setting(
        "clients", read.read_bool, "false",
        "Redis clients reach the node through a load balancer. A node that cannot serve then closes a connection in"
        " place of an error, so that the client reconnects to another node.", live="workers")
    admin_commands: bool = setting(
        "clients", read.read_bool, "false",
        "For tests: forward CONFIG SET, DEBUG, SAVE and similar commands to the datastores.", live="workers")
    client_soft_budget_bytes: int = setting(
        "clients", read.size_bytes(low=16 * KIB), str(8 * MIB),
        "Limit on one client's unanswered requests. Above it, the node stops reading from that client until half of"
        " them are answered.", unit="bytes", live="workers")
    client_hard_limit_bytes: int = setting(
        "clients", read.size_bytes(low=64 * KIB), str(GIB),
        "Limit on one client's requests and unsent replies. Above it, the client is disconnected.", unit="bytes",
        live="workers")
    process_budget_bytes: int = setting(
        "clients", read.size_bytes(low=MIB), str(4 * GIB),
        "Limit on all connection buffers of one io worker. Above it, the worker reads no new requests.", unit="bytes",
        live="workers")
    max_value_bytes: int = setting(
        "clients", read.size_bytes(low=KIB, high=4 * GIB), str(512 * MIB),
        "Largest argument of a command, like proto-max-bulk-len in Redis.", unit="bytes", live="workers")

    hash: str = c_setting(
        "consistency", read_hash, "murmur",
        "Hash function that places keys: " + ", ".join(HASHES) + ". All nodes and clients must use the same one.")
    hash_tag: bytes = c_setting(
        "consistency", read.read_hash_tag, None,
        'Two characters. Only the part of a key between them is hashed, so "{}" puts {user1}:a and {user1}:b on the'
        " same node. See replicate_empty_tags. Changing it moves no data, so it hides keys.",
        default_doc="none, the whole key is hashed", example='"{}"', absent=b"")
    replicate_empty_tags: bool = setting(
        "consistency", read.read_bool, "false",
        "Shard and replicate keys with an empty hash tag, such as f({}), like any other key. false: such a key stays"
        " on the node that received it and has no replica, as in Netflix Dynomite. Set it on all nodes of a new"
        " cluster that has no Netflix Dynomite nodes.")
    replication: Replication = setting(
        "consistency", read.choice(Replication), "log",
        "How writes reach the other replicas. log: each shard has an elected leader and one ordered log. While the"
        " cluster has a node of Netflix Dynomite or of an earlier release, it uses fan-out, and it switches to the log"
        " afterwards. fanout: never switch, which keeps a rollback possible.")
    homes: tuple[read.Home, ...] = setting(
        "consistency", read.read_home, None,
        "Keys whose writes all run in one datacenter, which makes queues and locks exact across datacenters. One"
        " `DATACENTER database N`, `DATACENTER prefix TEXT` or `DATACENTER streams` per line; the first that fits"
        " applies. `dynomite-mp home move` overrides the datacenter. It has no effect under fan-out. All nodes must"
        " have the same list.", shape="list", default_doc="only streams, in the first datacenter by name",
        example="localdc database 1")
    read_consistency: Consistency = c_setting(
        "consistency", read.starts_with(CONSISTENCIES, ignore_case=True), "DC_ONE",
        "How many replicas must answer a read: DC_ONE, DC_QUORUM, DC_SAFE_QUORUM or DC_EACH_SAFE_QUORUM.",
        live="workers")
    write_consistency: Consistency = c_setting(
        "consistency", read.starts_with(CONSISTENCIES, ignore_case=True), "DC_ONE",
        "How many replicas must store a write before it is acknowledged. The values are those of read_consistency.",
        live="workers")
    exact_counts: bool = setting(
        "old", read.read_bool, "true", "Not used: INCR, SADD and similar writes always run at the leader.",
        ignored=True)
    read_other_datacenters: bool = setting(
        "consistency", read.read_bool, "false",
        "Send a read to another datacenter if no local rack can answer it. The reply may be stale. A datacenter with"
        " one rack always does this.")
    read_repairs_enabled: bool = c_setting(
        "old", read.read_bool, "false", "Not used: the replication log keeps the replicas equal.", live="workers",
        ignored=True)
    anti_entropy_interval_ms: int = setting(
        "consistency", milliseconds(0), "0",
        "Interval between automatic repairs, which compare this node's keys with their replicas. 0: repair only on"
        " request, and under fan-out when a replica has lost writes.", unit="ms")
    repair_rate: int = setting(
        "consistency", read.number(), "20000",
        "Maximum number of keys per second that a repair reads from a datastore. 0: no limit.")
    max_clock_skew_ms: int = setting(
        "consistency", milliseconds(), "5000",
        "A node does not lead if its clock differs from most others by more than this, or by more than a second."
        " Under fan-out, a node replaces the timestamps of writes that are further ahead than this.", unit="ms")
    debug_clock_offset_ms: int = setting(
        "consistency", read.read_offset, "0",
        "For tests: add this offset, which may be negative, to the clock that replication uses.", unit="ms")
    debug_dc_delay_ms: int = setting(
        "peers", milliseconds(0, 2000), "0",
        "For experiments: add this round-trip time to the connections that this node opens to other datacenters."
        " Give all nodes the same value.", unit="ms")
    debug_dc_jitter_ms: int = setting(
        "peers", milliseconds(0, 2000), "0",
        "For experiments: delay each direction of those connections further, by a random time up to this.", unit="ms")
    debug_dc_bandwidth_bytes: int = setting(
        "peers", read.size_bytes(), "0",
        "For experiments: the bytes per second that each process may exchange with other datacenters, in each"
        " direction. 0 means no limit.", unit="bytes")

    local_peer_connections: int = c_number(
        "peers", "1", "Connections from each io worker to each node of the same datacenter.")
    remote_peer_connections: int = c_number(
        "peers", "1",
        "Connections to each node of another datacenter. 1 means 8, because packet loss slows each connection down."
        " Under fan-out there is always one.")
    peer_budget_bytes: int = setting(
        "peers", read.size_bytes(low=64 * KIB), str(64 * MIB),
        "Limit on the requests that wait for one connection to another node. Above it, clients wait if that node is"
        " in this rack. A node in another rack counts as unreachable.", unit="bytes")
    dyn_read_timeout: int | None = c_setting(
        "peers", read.number(), None, "Longest wait for another node's reply to a read.", unit="ms",
        zero_is_default=True, default_doc="timeout + 200 in the same datacenter, timeout + 5,000 in others",
        example="10000", differs="Netflix Dynomite ignores it; dynomite-mp obeys it")
    dyn_write_timeout: int | None = c_setting(
        "peers", read.number(), None, "Longest wait for another node's reply to a write.", unit="ms",
        zero_is_default=True, default_doc="timeout + 200 in the same datacenter, timeout + 25,000 in others",
        example="10000", differs="Netflix Dynomite ignores it; dynomite-mp obeys it")
    conn_msg_rate: int = c_number(
        "peers", "50000", "Maximum number of messages per second on a connection to another datacenter.", pending=True)
    peer_silence_ms: int = setting(
        "peers", milliseconds(10), "500",
        "A node or datastore counts as unresponsive if it owes replies and sends nothing for this long. Requests"
        " then fail over to another rack. A leader is replaced after this long without a heartbeat.", unit="ms")
    hint_sync_ms: int = setting(
        "peers", milliseconds(0), "1000",
        "Interval at which the replication log, the outbox and the hints are synced to disk. A power failure can lose"
        " this much. Values below 50 act as 50.", unit="ms")
    hint_log_bytes_max: int = setting(
        "peers", read.size_bytes(), str(4 * GIB),
        "Size limit of the replication log of each shard. A replica that is further behind gets a full sync. Under"
        " fan-out it limits the hints for each replica and remote datacenter. Above it, new hints are dropped and a"
        " repair runs when the replica returns.", unit="bytes")
    hint_age_ms_max: int = setting(
        "peers", milliseconds(0), "10800000",
        "Only under fan-out: hints older than this are dropped, and a repair runs when the replica returns. 0: no"
        " limit.", unit="ms")
    hint_rate: int = setting(
        "peers", read.number(), "0",
        "Only under fan-out: maximum number of hints per second that are replayed to one replica. 0: no limit.")
    catch_up_max_ms: int = setting(
        "peers", milliseconds(), "60000",
        "Only during an upgrade: longest wait for the value of a key from a node of the earlier release. After it,"
        " the node logs an error and serves reads, which may be stale.", unit="ms")

    enable_gossip: bool = c_setting(
        "gossip", read.read_bool, "false",
        "Discover nodes and detect failures by gossip, over UDP on the port of dyn_listen. false: the cluster"
        " consists of the seeds.")
    gos_interval: int = c_number(
        "gossip", "30000",
        "Interval at which the seed provider is polled and gossip is sent to Netflix Dynomite nodes.", unit="ms")

    cluster_name: str | tuple[str, ...] | None = setting(
        "tls", read.read_name, None,
        "Name of the cluster. A node with another name, or with none, is refused. While the name changes it is a"
        " list: the node presents the first entry and accepts all, and the entry `none` stands for no name.",
        shape="several", default_doc="none", example="production", live="supervisor")
    cluster_key: str | tuple[str, ...] | None = setting(
        "tls", read.read_text, None,
        "Secret that all nodes share. It signs gossip, a node with another key is refused, and peer_tls can derive"
        " certificates from it. `dynomite-mp secret` makes one. While the key changes it is a list, like cluster_name.",
        shape="several", default_doc="none, gossip is not signed", example="secret", secret=True, live="supervisor")
    env: str = c_setting(
        "gossip", read.read_text, "aws",
        "Which environment variables name this node: aws (EC2_*) or anything else (PUBLIC_*).",
        differs="Netflix Dynomite always uses EC2_*", pending=True)

    tls_listen: Address | None = setting(
        "tls", read.read_listen, None, "Where clients connect with TLS. Without `listen` it is the only client port.",
        default_doc="none", example="127.0.0.1:8103")
    tls_cert_file: Path | None = tls_file(
        "The node's certificate, followed by any intermediate CAs. Like all TLS files it is in PEM format, and a change"
        " takes effect within 10 s.", "node.crt", "none")
    tls_key_file: Path | None = tls_file("The private key of tls_cert_file.", "node.key", "none")
    tls_key_password: str | None = setting(
        "tls", read.read_text, None, "Password of private keys that are encrypted.",
        default_doc="none", example="secret", secret=True, live="supervisor")
    tls_ca_file: Path | None = tls_file("The CAs that sign the certificates of the other side.", "ca.crt", "none")
    tls_client_auth: read.ClientAuth = setting(
        "tls", read.choice(read.ClientAuth), "no",
        "Whether clients at tls_listen present a certificate: no, optional or required.", live="supervisor")
    tls_client_user: read.ClientUser = setting(
        "tls", read.choice(read.ClientUser), "off",
        "Which field of a client's certificate logs it in as the ACL user of that name: off, cn (the common name) or"
        " uri (a URI among the subject alternative names).", live="supervisor")
    sentinel_tls: bool | None = setting(
        "tls", read.read_bool, None, "Whether sentinel_listen uses TLS, with the certificate of tls_listen.",
        default_doc="true if tls_listen is the only client port", example="true")
    stats_tls: bool = setting("tls", read.read_bool, "false", "Whether stats_listen serves HTTPS in place of HTTP.")
    seed_provider_tls: bool = setting(
        "tls", read.read_bool, "false",
        "Whether florida_provider is asked by HTTPS. Its certificate is checked against tls_ca_file, or else against"
        " the system's CAs.")
    peer_tls: read.PeerTls = setting(
        "tls", read.choice(read.PeerTls), "off",
        "Mutual TLS between nodes: off, accept (from nodes that use it), prefer (also use it towards nodes that accept"
        " it) or require. Only require is secure. Switch a running cluster one step at a time.", live="supervisor")
    peer_tls_name: str | None = setting(
        "tls", read.read_dns_name, None,
        "A DNS name that the certificates of all nodes carry, and no other certificate of the CA.",
        default_doc="none, certificates are derived from cluster_key", example="nodes.example.com", live="supervisor")
    peer_tls_cert_file: Path | None = tls_file("Certificate for links between nodes.", "peer.crt", "tls_cert_file")
    peer_tls_key_file: Path | None = tls_file("The private key of peer_tls_cert_file.", "peer.key", "tls_key_file")
    peer_tls_ca_file: Path | None = tls_file("The CAs that sign the certificates of nodes.", "ca.crt", "tls_ca_file")
    datastore_tls: bool = setting(
        "tls", read.read_bool, "false", "Whether connections to the datastore in `servers` use TLS.")
    datastore_tls_name: str | None = setting(
        "tls", read.read_dns_name, None, "The name that the datastore's certificate must carry.",
        default_doc="the host in `servers`", example="redis.example.com", live="supervisor")
    datastore_tls_cert_file: Path | None = tls_file(
        "Certificate for a datastore that asks for one.", "client.crt", "tls_cert_file")
    datastore_tls_key_file: Path | None = tls_file(
        "The private key of datastore_tls_cert_file.", "client.key", "tls_key_file")
    datastore_tls_ca_file: Path | None = tls_file(
        "The CAs that sign the datastore's certificate.", "ca.crt", "tls_ca_file, or else the system's CAs")

    secure_server_option: SecureServerOption = c_setting(
        "encryption", read.starts_with(SECURE_OPTIONS), "none",
        "Which links between nodes use Netflix Dynomite's encryption: none, datacenter (between datacenters), rack"
        " (also between racks) or all. Under fan-out, rack and all make every replica execute each write separately,"
        " so locks, queues and counters are not exact.")
    pem_key_file: Path = c_setting(
        "encryption", read.read_path, "conf/dynomite.pem",
        "RSA private key (PKCS#1, 1024 bits) that all nodes share.")
    mbuf_size: int = c_setting(
        "encryption", read.number(low=512, high=512_000, multiple_of=16, reason=MBUF_REASON), "16384",
        "Chunk size of encrypted traffic with Netflix Dynomite nodes. Use the same value on all nodes.", unit="bytes",
        zero_is_default=True)

    data_dir: Path = setting(
        "processes", read.read_path, None,
        "Directory for the node's identity, its replication log, its hints and the managed datastore's files.",
        example="/var/lib/dynomite-mp",
        default_doc="$STATE_DIRECTORY, or $XDG_STATE_HOME/dynomite-mp, or ~/.local/state/dynomite-mp; below it"
        " <datacenter>.<rack>.<dyn_listen>")
    runtime_dir: Path = setting(
        "processes", read.read_path, None,
        "Directory for unix sockets and spill files. Keep it short: a socket's path has at most 107 bytes.",
        example="/run/dynomite-mp",
        default_doc="$RUNTIME_DIRECTORY, or /tmp/dynomite-mp-<uid>, or $XDG_RUNTIME_DIR/dynomite-mp if /tmp is"
        " read-only; below it a short name of the node")
    pid_file: Path | None = setting(
        "processes", read.read_path, None, "File that holds the pid of the supervisor.",
        default_doc="none", example="/run/dynomite-mp/node.pid")
    io_workers: int = setting(
        "processes", read.number(low=1, high=64), "1",
        "Number of processes that serve clients. In a cluster with replicas, the first one does all work on keys."
        " Otherwise the keys are divided between them by hash.")
    io_uring: bool = setting(
        "processes", read.read_bool, "true",
        "Use io_uring to serve many clients with one system call, if the kernel (5.18 or later) allows it.")
    drain_timeout_ms: int = setting(
        "processes", milliseconds(0), "10000",
        "Longest time for requests in flight to finish when the node stops.", unit="ms", live="supervisor")
    io_ring_bytes: int = setting(
        "processes", read.size_bytes(low=64 * KIB, high=GIB, power_of_two=True), str(4 * MIB),
        "Size of the shared-memory ring buffer between two io workers.", unit="bytes")
    replication_ring_bytes: int = setting(
        "processes", read.size_bytes(low=64 * KIB, high=4 * GIB, power_of_two=True), str(8 * MIB),
        "Size of the shared-memory ring buffer from an io worker to the replication process. All ring buffers"
        " together must fit into /dev/shm.", unit="bytes")
    lane_overflow_bytes: int = setting(
        "processes", read.size_bytes(), str(128 * MIB),
        "Limit on the control messages that an io worker queues while that ring buffer is full. Above it, they are"
        " dropped.", unit="bytes")
    spill_limit_bytes: int = setting(
        "processes", read.size_bytes(), str(GIB),
        "Limit on the total size of spill files. They hold values that are too large for a ring buffer.", unit="bytes")

    log_level: int = setting(
        "logs", read.one_of(LOG_LEVELS), "6",
        "Log level, as a number or a name: 0 emergency, 1 alert, 2 critical, 3 error, 4 warning, 5 notice, 6 info, 7"
        " debug. The numbers go up to 11.", live="workers")
    log_format: LogFormat = setting("logs", read.choice(LogFormat), "text", "text (key=value) or json.")
    admin_token: str | None = setting(
        "logs", read.read_text, None,
        "Bearer token with which other machines may use every route of stats_listen. Requests from loopback need"
        " none.", default_doc="none", example="secret", secret=True)
    admin_trusts_loopback: bool = setting(
        "logs", read.read_bool, "true",
        "Whether requests from loopback may use stats_listen without credentials. Turn it off if a sidecar proxy or a"
        " tunnel makes remote callers look local.")

    stats_interval: int = c_number(
        "old", "30000", "Not used: statistics are read from shared memory when asked for.", unit="ms", ignored=True)
    dyn_port: int | None = c_setting(
        "old", read.number(), None, "Not used: dyn_listen has the port.", example="8101", ignored=True)
    dyn_connections: int = c_number(
        "old", "100", "Not used: see local_peer_connections and remote_peer_connections.", ignored=True)
    max_msgs: int = c_setting(
        "old", read.number(low=100_000, high=1_000_000, reason=MESSAGES_REASON), "200000",
        "Not used: memory is bounded in bytes, see process_budget_bytes.", zero_is_default=True, ignored=True)
    recon_key_file: Path = c_setting("old", read.read_path, "conf/recon_key.pem", "Not used.", ignored=True)
    recon_iv_file: Path = c_setting("old", read.read_path, "conf/recon_iv.pem", "Not used.", ignored=True)
    distribution: str | None = c_setting(
        "old", str, None, "Not used: keys are always placed by token.", example="vnode", ignored=True, deprecated=True)
    server_connections: str | None = c_setting(
        "old", str, None, "Not used: see datastore_connections.", example="1", ignored=True, deprecated=True)
    # fmt: on

    pool: str = DEFAULT_POOL
    source: str = ""  # the file, "" when there was none
    notes: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()  # those of the notes that are logged as warnings
    overridden: tuple[str, ...] = field(default=(), compare=False)  # in the file and in the environment

    @property
    def cluster_names(self) -> tuple[str, ...]:
        return accepted(self.cluster_name)

    @property
    def seed_addresses(self) -> tuple[str, ...]:
        """The peer addresses that the file names, with the node's own if it names any."""
        others = [*(seed.address for seed in self.dyn_seeds), *self.join]
        return tuple(map(str, [*others, self.dyn_listen])) if others else ()

    @property
    def cluster_keys(self) -> tuple[str, ...]:
        return accepted(self.cluster_key)

    @property
    def has_plain_listener(self) -> bool:
        """Whether a client port takes plain text. If none does, `listen` equals `tls_listen`."""
        return self.listen != self.tls_listen

    @property
    def has_sentinel_tls(self) -> bool:
        return not self.has_plain_listener if self.sentinel_tls is None else self.sentinel_tls

    @property
    def datastore(self) -> Server | None:
        """The configured datastore; None: the node runs one itself."""
        return self.servers[0] if self.servers and not self.is_on_disk else None

    @property
    def owns_empty_tags(self) -> bool:
        """Whether a key with an empty hash tag has an owner and replicas, like any other key."""
        return self.replicate_empty_tags or self.cluster_mode is ClusterMode.SLOTS

    @property
    def has_log(self) -> bool:
        return self.replication is Replication.LOG

    @property
    def is_on_disk(self) -> bool:
        return self.datastore_engine is not read.DatastoreEngine.VALKEY

    @property
    def node_name(self) -> str:
        """The name Netflix Dynomite gives a node: the host part of dyn_listen."""
        return self.dyn_listen.host or str(self.dyn_listen)

    @property
    def leaves_databases(self) -> bool:
        """Whether the datastore may have databases that belong to another application."""
        is_external_redis = self.datastore is not None and self.data_store is DataStore.REDIS
        return is_external_redis and self.databases < SETTINGS["databases"].default_value()

    @property
    def copied_databases(self) -> int:
        """A managed datastore also has the other nodes' writes in the databases that this node does not serve."""
        return self.databases if self.leaves_databases else int(SETTINGS["databases"].default_value())

    def peer_timeout_ms(self, *, same_datacenter: bool, write: bool) -> int:
        """Deadline of a request to a peer."""
        given = self.dyn_write_timeout if write else self.dyn_read_timeout
        if given is not None:
            return given
        if same_datacenter:
            return self.timeout + SAME_DATACENTER_EXTRA_MS
        return self.timeout + OTHER_DATACENTER_EXTRA_MS + (OTHER_DATACENTER_WRITE_EXTRA_MS if write else 0)


SETTINGS: dict[str, Setting] = {f.name: f.metadata["setting"] for f in fields(Config) if "setting" in f.metadata}


def told(key: str, value: Any) -> Any:
    """Convert the value of a live setting, which a worker gets as a word or a number, to the setting's type."""
    kind = type(SETTINGS[key].default_value())
    if issubclass(kind, Enum) and not isinstance(value, kind):
        return kind[str(value).upper()]
    return kind(int(value))
