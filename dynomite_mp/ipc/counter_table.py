"""The counter table: every number that the node counts, once.

`/info`, `/metrics`, `status` and the docs derive from these rows. A name that Netflix Dynomite's `/info` has is used as
it is there and means the same. Every process has all cells; `roles` says which processes update a row. The value of the
node is the sum (or the maximum) over its processes.

A row with `groups` is one cell per datastore connection group, `name:resp2` and `name:resp3`; its value is their sum.
Counters survive the restart of a worker, gauges start again at 0.

Indices are taken once, at import, by cell_index() and histogram_index() of counters.pyx; they follow the order of the
rows and mean nothing outside one running version. A reader goes by the names that the slab carries.
"""

from dataclasses import dataclass
from enum import Enum
from typing import Final

from dynomite_mp.enums import Role

_IO = (Role.IO,)
_REPLICATION = (Role.REPLICATION,)
_PEERS = (Role.IO, Role.REPLICATION)
_WORKERS = (Role.GOSSIP, Role.REPLICATION, Role.ADMIN, Role.IO)
GROUPS: Final = ("resp2", "resp3")

REFUSAL_REASONS: Final = {
    "untrusted": "the certificate is not from a trusted CA",
    "expired": "the certificate is not valid now",
    "name": "the certificate has the wrong name",
    "no_certificate": "no certificate was presented",
    "rejected": "the other side rejected this node's certificate",
    "plain_text": "plain text where encryption is required",
    "identity": "cluster_name or cluster_key differs",
    "timeout": "the handshake took too long",
    "other": "another TLS error, or too many TLS clients",
}

COMMAND_CLASSES: Final = ("none", "read", "overwrite", "commute", "ordered", "lead")


class Kind(Enum):
    COUNTER = "counter"
    GAUGE = "gauge"


class Merge(Enum):
    """How the node's value is made from those of its processes."""

    SUM = "sum"
    MAX = "max"


@dataclass(frozen=True, slots=True)
class Counter:
    name: str
    kind: Kind
    roles: tuple[Role, ...]
    doc: str
    groups: tuple[str, ...] = ()
    merge: Merge = Merge.SUM


@dataclass(frozen=True, slots=True)
class Histogram:
    name: str
    unit: str
    roles: tuple[Role, ...]
    doc: str


def _count(name: str, doc: str, roles: tuple[Role, ...] = _IO, groups: tuple[str, ...] = ()) -> Counter:
    return Counter(name, Kind.COUNTER, roles, doc, groups)


def _gauge(name: str, doc: str, roles: tuple[Role, ...] = _IO, groups: tuple[str, ...] = ()) -> Counter:
    return Counter(name, Kind.GAUGE, roles, doc, groups)


def _latest(name: str, doc: str, roles: tuple[Role, ...] = _IO, kind: Kind = Kind.GAUGE) -> Counter:
    return Counter(name, kind, roles, doc, (), Merge.MAX)


COUNTERS: Final[tuple[Counter, ...]] = (
    # clients
    _gauge("client_connections", "client connections open now"),
    _count("client_connections_total", "client connections accepted"),
    _count("client_eof", "client connections ended by the client"),
    _count("client_err", "client connections ended by a socket error"),
    _count("client_read_requests", "read requests from clients"),
    _count("client_write_requests", "client requests that may write"),
    _count("client_local_requests", "requests that the node answers itself: PING, HELLO, CLIENT, COMMAND"),
    _count("client_request_bytes", "bytes received from clients"),
    _count("client_responses", "replies handed to clients"),
    _count("client_response_bytes", "bytes sent to clients"),
    _count("client_dropped_requests", "requests dropped because their client had gone"),
    _count("client_non_quorum_w_responses", "under fan-out, writes that reached no quorum"),
    _count("client_non_quorum_r_responses", "under fan-out, reads that reached no quorum"),
    _count("client_protocol_errors", "client connections closed after a protocol error"),
    _count("client_refused_requests", "requests answered with an error because the command is not served"),
    _count("client_timedout_requests", "requests answered with an error because their deadline passed"),
    _count("client_unreachable_requests", "requests answered with an error because their target was unreachable"),
    _count("client_error_responses", "error replies of any kind handed to clients"),
    _gauge("client_requests_in_flight", "client requests not yet answered"),
    _gauge("client_paused", "clients that are paused because a memory limit was reached"),
    _count("client_pauses", "times a client was paused"),
    _count("client_hard_limit_closes", "clients closed past client_hard_limit_bytes"),
    _gauge("client_in_queue_bytes", "request bytes of clients waiting for their targets"),
    _gauge("client_out_queue_bytes", "reply bytes not yet sent to clients"),
    _count("accept_pauses", "times accepting paused because no file descriptor was free"),
    _count("fragments", "parts of multi-key requests that were split over several owners"),
    _count("lead_executed", "under fan-out, writes that this node executed as the primary"),
    _count("lead_effects", "under fan-out, effects that this node replicated as the primary"),
    _count("lead_unknown", "obsolete, and always 0"),
    _count("missed_writes", "under fan-out, writes that a replica may have missed, for which a hint was stored"),
    _count("refused_writes", "under fan-out, writes that one replica refused and another accepted"),
    _count("skipped_writes", "under fan-out, writes skipped as duplicates or because the key has a newer write"),
    _count("restamped_writes", "obsolete, and always 0"),
    _count("published_keys", "obsolete, and always 0"),
    _count("remote_conflicts", "obsolete, and always 0; see log_conflicts_total"),
    _count("clock_skews", "under fan-out, timestamps received that were more than max_clock_skew_ms ahead"),
    # datastore, per connection group
    _gauge("server_connections", "datastore connections open now", groups=GROUPS),
    _count("server_connections_total", "datastore connections opened", groups=GROUPS),
    _count("server_reconnects", "datastore connections reopened after a loss", groups=GROUPS),
    _count("server_eof", "datastore connections ended by the datastore", groups=GROUPS),
    _count("server_err", "datastore connections ended by a socket error", groups=GROUPS),
    _count("server_timedout", "datastore connections closed as unresponsive", groups=GROUPS),
    _count("server_timedout_requests", "requests whose datastore reply came too late", groups=GROUPS),
    _count("server_dropped_requests", "requests dropped before they were sent to the datastore", groups=GROUPS),
    _count("server_error_responses", "error replies of the datastore", groups=GROUPS),
    _latest("server_ejected_at", "Unix time of the last loss of a datastore connection"),
    _count("server_ejects", "times the datastore was marked unreachable"),
    _gauge("server_up", "io workers whose datastore answers"),
    _count("read_requests", "read requests sent to the datastore", groups=GROUPS),
    _count("read_request_bytes", "bytes of read requests sent to the datastore", groups=GROUPS),
    _count("write_requests", "write requests sent to the datastore", groups=GROUPS),
    _count("write_request_bytes", "bytes of write requests sent to the datastore", groups=GROUPS),
    _count("read_responses", "replies of the datastore to reads", groups=GROUPS),
    _count("read_response_bytes", "bytes of the datastore's replies to reads", groups=GROUPS),
    _count("write_responses", "replies of the datastore to writes", groups=GROUPS),
    _count("write_response_bytes", "bytes of the datastore's replies to writes", groups=GROUPS),
    _gauge("in_queue", "requests waiting to be sent to the datastore", groups=GROUPS),
    _gauge("in_queue_bytes", "bytes of requests waiting to be sent to the datastore", groups=GROUPS),
    _gauge("out_queue", "requests sent to the datastore and not answered", groups=GROUPS),
    _gauge("out_queue_bytes", "bytes of requests that the datastore has not answered", groups=GROUPS),
    # inbound peer connections
    _gauge("dnode_client_connections", "peer connections accepted and open now"),
    _count("dnode_client_connections_total", "peer connections accepted"),
    _count("dnode_client_eof", "inbound peer connections ended by the peer"),
    _count("dnode_client_err", "inbound peer connections ended by a socket error"),
    _count("dnode_client_requests", "requests received from peers"),
    _count("dnode_client_request_bytes", "bytes of requests received from peers"),
    _count("dnode_client_response_bytes", "bytes of replies sent to peers"),
    _gauge("dnode_client_in_queue", "requests of peers not yet answered"),
    _gauge("dnode_client_in_queue_bytes", "bytes of requests from peers not yet answered"),
    _gauge("dnode_client_out_queue", "replies not yet sent to peers"),
    _gauge("dnode_client_out_queue_bytes", "bytes of replies not yet sent to peers"),
    # outbound peer connections, this datacenter
    _gauge("peer_connections", "outbound peer connections open now", _PEERS),
    _count("peer_connections_total", "outbound peer connections opened", _PEERS),
    _count("peer_eof", "outbound peer connections ended by the peer", _PEERS),
    _count("peer_err", "outbound peer connections ended by a socket error", _PEERS),
    _count("peer_timedout", "outbound peer connections closed as unresponsive"),
    _count("peer_requests", "requests sent to peers of this datacenter"),
    _count("peer_request_bytes", "bytes of requests sent to peers of this datacenter"),
    _count("forwarded_requests", "requests for keys that another node of this rack owns"),
    _count("peer_responses", "replies of peers of this datacenter"),
    _count("peer_response_bytes", "bytes of replies from peers of this datacenter"),
    _count("peer_dropped_requests", "requests for peers dropped before they were sent"),
    _count("peer_timedout_requests", "requests whose peer's reply came too late"),
    _count("peer_forward_error", "requests that could not be handed to a peer"),
    _count("peer_mismatch_requests", "replies of peers that no request waited for"),
    _latest("peer_ejected_at", "Unix time of the last loss of a peer connection", _PEERS),
    _count("peer_ejects", "times a peer was marked unreachable", _PEERS),
    _gauge("peer_in_queue", "requests waiting to be sent to peers"),
    _gauge("peer_in_queue_bytes", "bytes of requests waiting to be sent to peers"),
    _gauge("peer_out_queue", "requests sent to peers and not answered"),
    _gauge("peer_out_queue_bytes", "bytes of requests that peers have not answered"),
    # other datacenters, under fan-out
    _count("remote_peer_requests", "requests sent to other datacenters", _REPLICATION),
    _count("remote_peer_request_bytes", "bytes of requests sent to other datacenters", _REPLICATION),
    _count("remote_peer_responses", "replies of other datacenters", _REPLICATION),
    _count("remote_peer_response_bytes", "bytes of replies from other datacenters", _REPLICATION),
    _count("remote_peer_dropped_requests", "requests for other datacenters dropped", _REPLICATION),
    _count("remote_peer_timedout_requests", "requests whose remote reply came too late", _REPLICATION),
    _count("remote_peer_failover_requests", "requests sent to another rack of a remote datacenter", _REPLICATION),
    _count("remote_peer_timedout", "links to other datacenters closed as unresponsive", _REPLICATION),
    _count("hints_received", "under fan-out, hints that io workers passed to the replication process", _REPLICATION),
    _count("key_copies_received", "under fan-out, keys that this node tried to copy from a replica", _REPLICATION),
    _gauge("remote_peer_in_queue", "requests waiting to be sent to other datacenters", _REPLICATION),
    _gauge("remote_peer_in_queue_bytes", "bytes waiting to be sent to other datacenters", _REPLICATION),
    _gauge("remote_peer_out_queue", "requests sent to other datacenters and not answered", _REPLICATION),
    _gauge("remote_peer_out_queue_bytes", "bytes that other datacenters have not answered", _REPLICATION),
    # repairs
    _count("repair_runs", "anti-entropy repairs of this node's keys", _REPLICATION),
    _count("repair_keys_compared", "keys compared, once for each other replica", _REPLICATION),
    _count("repair_keys_differing", "keys that were found to differ between replicas", _REPLICATION),
    _count("repair_keys_mended", "differing keys that a repair made equal on all replicas", _REPLICATION),
    _count("repair_call_bytes", "bytes exchanged with other nodes for repairs", _REPLICATION),
    _gauge("doubtful_keys", "obsolete, and always 0", _PEERS),
    _gauge("doubtful_keys_seconds", "obsolete, and always 0", _REPLICATION),
    _gauge("divergent_keys", "keys that still differed after the last repair", _REPLICATION),
    _count("read_repairs", "obsolete, and always 0"),
    _count("read_repair_keys_differing", "obsolete, and always 0", _REPLICATION),
    _count("read_repair_keys_mended", "obsolete, and always 0", _REPLICATION),
    # between io workers
    _count("shard_requests_sent", "requests handed to the io worker that serves the key"),
    _count("shard_requests_received", "requests taken from other io workers"),
    _count("shard_replies_sent", "answers handed to other io workers"),
    _count("shard_replies_received", "answers taken from other io workers"),
    # rings and messages
    _count("messages_sent", "messages sent to other processes of the node", _WORKERS),
    _count("messages_received", "messages received from other processes of the node", _WORKERS),
    _count("messages_dropped", "messages dropped because a ring buffer was full", _WORKERS),
    _count("message_errors", "messages unknown, malformed, or whose handler raised", _WORKERS),
    _gauge("message_queue_bytes", "bytes of messages waiting for room in a ring buffer", _WORKERS),
    _count("spill_files", "values that went through a spill file", _WORKERS),
    _count("spill_file_bytes", "bytes of values that went through a spill file", _WORKERS),
    _count("spill_refused", "values refused because spill_limit_bytes was used up or the disk was full", _WORKERS),
    _count("doorbell_wakeups", "times this process was woken to read its ring buffers", _WORKERS),
    # topology and links
    _latest("topology_version", "version of the topology in use", _WORKERS),
    _latest("cluster_map_version", "version of the cluster map; 0: there is none yet"),
    _latest("topology_changing", "1 while this node takes part in a topology change or deletes keys after one"),
    _latest("outside_cluster", "1 while this node is no member of the cluster, or is being removed"),
    _latest("datastore_refused", "1 while this node keeps away from a datastore that is another node's"),
    _latest("cannot_serve", "1 while this node reaches too few replicas for its clients, or is out of service"),
    _latest("replicas_synced", "1 while this node's replicas count towards the quorums of their shards"),
    _count("topology_swaps", "topology changes applied", _WORKERS),
    _count("link_state_changes", "link changes reported to gossip", _PEERS),
    _latest("node_state", "state of this node, as in the gossip text", (Role.GOSSIP,)),
    _latest("catching_up", "1 while this node declines reads because it may have missed writes"),
    _latest("warm_up_keys", "obsolete, and always 0; see log_full_syncs_total", _REPLICATION),
    _latest("warm_up_copied_keys", "obsolete, and always 0; see log_synced_keys_total", _REPLICATION),
    _gauge("key_copies_pending", "obsolete, and always 0", _REPLICATION),
    _count("key_copies", "obsolete, and always 0; see log_reloaded_keys_total", _REPLICATION),
    _count("key_copies_failed", "obsolete, and always 0", _REPLICATION),
    # the replication log
    _count("log_executed_requests", "requests that a leader at this node has executed"),
    _count("log_elections", "elections that this node has won"),
    _count("log_unclean_elections", "elections that this node has won although acknowledged writes may be missing"),
    _count("log_followers_dropped", "times a leader at this node has stopped waiting for a late follower"),
    _count("log_rollbacks", "times a replica has dropped entries that the new leader does not have"),
    _count("log_full_syncs", "full syncs that replicas at this node have begun"),
    _count("log_synced_keys", "keys copied by full syncs"),
    _count("log_reloaded_keys", "keys that a follower has reloaded from its leader"),
    _count("log_merged_writes", "writes of other datacenters and of isolated leaders that were merged"),
    _count("log_merge_conflicts", "times a merge has needed a key's whole value"),
    _count("log_incomplete_merges", "merges for which the log no longer had all writes"),
    _gauge("log_outbox_writes", "acknowledged overwrites that no leader has confirmed yet"),
    # TLS and cluster identity
    _count("tls_handshakes", "TLS handshakes completed with clients and nodes", _PEERS),
    *(_count(f"refused_{reason}", f"connections refused: {doc}", _WORKERS) for reason, doc in REFUSAL_REASONS.items()),
    _latest("tls_reload_failures", "times new certificates or keys were refused", kind=Kind.COUNTER),
    _latest("peer_tls_mode", "peer_tls in force: 0 off, 1 accept, 2 prefer, 3 require"),
    _gauge("peer_plain_links", "connections to and from other nodes that do not use TLS", _PEERS),
    _gauge("peer_outdated_links", "connections between nodes still to be replaced after a reload", _PEERS),
    # loop
    _count("loop_turns", "iterations of the event loop", _WORKERS),
    _count("loop_busy_ns", "time the event loop was busy", _WORKERS),
    _latest("loop_lag_ns", "delay of the event loop's last 1 s timer", _WORKERS),
    _latest("loop_lag_ns_max", "highest delay of the event loop's 1 s timer", _WORKERS),
    _gauge("process_budget_used_bytes", "bytes in use of process_budget_bytes"),
    _gauge("datastore_budget_used_bytes", "bytes in use of datastore_budget_bytes"),
    _latest("datastore_unresponsive_seconds", "time for which the datastore has served no ping", (Role.ADMIN,)),
    _latest("datastore_in_script", "1 while a long script keeps the datastore from serving", (Role.ADMIN,)),
    _count("datastore_slow_script_seconds", "seconds in which a slow datastore owed the reply to a script"),
    _count("http_requests", "HTTP requests answered", (Role.ADMIN,)),
    _count("http_refused", "HTTP requests refused as unauthorised or because the node was busy", (Role.ADMIN,)),
    _count("log_lines_dropped", "log lines dropped because the log could not take them", _WORKERS),
)

HISTOGRAMS: Final[tuple[Histogram, ...]] = (
    *(
        Histogram(f"request_latency_{name}", "ns", _IO, f"client requests of class {name}: read to fully answered")
        for name in COMMAND_CLASSES
    ),
    *(
        Histogram(f"server_latency_{name}", "ns", _IO, f"datastore requests of class {name}: sent to answered")
        for name in COMMAND_CLASSES
    ),
    Histogram("payload_size", "bytes", _IO, "write requests of clients"),
    Histogram("server_queue_wait", "ns", _IO, "datastore requests: queued to sent"),
    Histogram("cross_zone_latency", "ns", _IO, "requests to peers of this datacenter: sent to answered"),
    Histogram("cross_zone_queue_wait", "ns", _IO, "requests to peers of this datacenter: queued to sent"),
    Histogram("cross_region_rtt", "ns", _REPLICATION, "requests to other datacenters: sent to answered"),
    Histogram("cross_region_queue_wait", "ns", _REPLICATION, "requests to other datacenters: queued to sent"),
    Histogram("client_out_queue_length", "requests", _IO, "requests of one client not yet answered, once a turn"),
    Histogram("server_in_queue_length", "requests", _IO, "requests to be sent to a datastore connection, once a turn"),
    Histogram("server_out_queue_length", "requests", _IO, "requests sent to a datastore connection, once a turn"),
    Histogram("dnode_client_out_queue_length", "requests", _IO, "requests of one inbound peer, once a turn"),
    Histogram("peer_in_queue_length", "requests", _IO, "requests to be sent to a peer, once a turn"),
    Histogram("peer_out_queue_length", "requests", _IO, "requests sent to a peer, once a turn"),
    Histogram("remote_peer_in_queue_length", "requests", _REPLICATION, "requests to be sent to another datacenter"),
    Histogram("remote_peer_out_queue_length", "requests", _REPLICATION, "requests sent to another datacenter"),
)


def cell_names(counters: tuple[Counter, ...] = COUNTERS) -> tuple[str, ...]:
    """Names of the cells in slab order; rows with groups have one cell each."""
    names: list[str] = []
    for row in counters:
        names.extend(f"{row.name}:{group}" for group in row.groups) if row.groups else names.append(row.name)
    return tuple(names)


def histogram_names() -> tuple[str, ...]:
    return tuple(row.name for row in HISTOGRAMS)


def describe() -> str:
    """The table as text, for `--describe-stats` and the docs."""
    return "\n".join(f"{row.name} ({row.kind.value}): {row.doc}" for row in COUNTERS)
