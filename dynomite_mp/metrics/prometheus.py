"""`/metrics`: the counter slab in the Prometheus text format.

A custom collector makes every sample from one reading (`node`) at the moment of the scrape; nothing is counted
twice and nothing is kept between scrapes. `METRICS` names each row of the counter table that has a source in this
version; `NOT_FED` has the rest, so that no series stands at zero for ever. A new row of the counter table belongs into
one of them.

Names are `dynomite_mp_<noun>[_<unit>][_total]`; no label has an unbounded number of values, such as a key.
A row that several kinds of processes update has a sample for each of them, `role` being the name of the process
(`io[0]`); all others are sums over the io workers. Cluster metrics have a sample for each other node (`peer` is its
address) and for each other datacenter.

Imports prometheus_client, so only the admin process may import it.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import accumulate
from operator import attrgetter
from typing import Final

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from dynomite_mp.enums import NodeState, ProcessState, Role
from dynomite_mp.ipc.counter_table import COMMAND_CLASSES, COUNTERS, REFUSAL_REASONS, Counter, Kind
from dynomite_mp.ipc.layout import LATENCY_OCTAVES
from dynomite_mp.ipc.slab import HistogramValues, RingValues
from dynomite_mp.metrics.cluster import datacenters_of, peers_of
from dynomite_mp.metrics.command_kinds import memcache_requests
from dynomite_mp.metrics.health import node_state
from dynomite_mp.metrics.node import NodeMetrics, ProcessMetrics, RingMetrics
from dynomite_mp.metrics.processes import SystemMetrics
from dynomite_mp.metrics.prometheus_report import PREFIX, report_metrics
from dynomite_mp.metrics.report import NodeReport
from dynomite_mp.metrics.samples import Latency

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"
ROW_OF: Final[Mapping[str, Counter]] = {row.name: row for row in COUNTERS}

# Row of the counter table -> name of the metric, without prefix and `_total`.
METRICS: Final[Mapping[str, str]] = {
    "client_connections": "client_connections",
    "client_connections_total": "client_connections_accepted",
    "client_eof": "client_eofs",
    "client_err": "client_connection_errors",
    "client_read_requests": "client_read_requests",
    "client_write_requests": "client_write_requests",
    "client_local_requests": "client_local_requests",
    "client_request_bytes": "client_request_bytes",
    "client_responses": "client_responses",
    "client_response_bytes": "client_response_bytes",
    "client_dropped_requests": "client_dropped_requests",
    "client_protocol_errors": "client_protocol_errors",
    "client_refused_requests": "client_refused_requests",
    "client_timedout_requests": "client_timedout_requests",
    "client_unreachable_requests": "client_unreachable_requests",
    "client_error_responses": "client_error_responses",
    "client_requests_in_flight": "client_requests_in_flight",
    "client_paused": "client_connections_paused",
    "client_pauses": "client_pauses",
    "client_hard_limit_closes": "client_hard_limit_closes",
    "client_in_queue_bytes": "client_in_queue_bytes",
    "client_out_queue_bytes": "client_out_queue_bytes",
    "accept_pauses": "accept_pauses",
    "server_connections": "datastore_connections",
    "server_connections_total": "datastore_connections_opened",
    "server_reconnects": "datastore_reconnects",
    "server_eof": "datastore_eofs",
    "server_err": "datastore_connection_errors",
    "server_timedout_requests": "datastore_timedout_requests",
    "server_error_responses": "datastore_error_responses",
    "server_ejected_at": "datastore_last_loss_timestamp_seconds",
    "server_up": "datastore_up",
    "read_requests": "datastore_read_requests",
    "read_request_bytes": "datastore_read_request_bytes",
    "write_requests": "datastore_write_requests",
    "write_request_bytes": "datastore_write_request_bytes",
    "read_responses": "datastore_read_responses",
    "read_response_bytes": "datastore_read_response_bytes",
    "write_responses": "datastore_write_responses",
    "write_response_bytes": "datastore_write_response_bytes",
    "in_queue": "datastore_queued_requests",
    "in_queue_bytes": "datastore_queued_bytes",
    "out_queue": "datastore_requests_in_flight",
    "out_queue_bytes": "datastore_in_flight_bytes",
    "server_ejects": "datastore_ejects",
    "client_non_quorum_r_responses": "client_non_quorum_reads",
    "client_non_quorum_w_responses": "client_non_quorum_writes",
    "fragments": "request_fragments",
    "missed_writes": "missed_writes",
    "lead_executed": "lead_executed",
    "lead_effects": "lead_effects",
    "lead_unknown": "lead_unknown",
    "refused_writes": "refused_writes",
    "skipped_writes": "skipped_writes",
    "restamped_writes": "restamped_writes",
    "published_keys": "published_keys",
    "remote_conflicts": "remote_conflicts",
    "clock_skews": "clock_skews",
    "hints_received": "hints_received",
    "key_copies_received": "key_copies_received",
    "dnode_client_connections": "inbound_peer_connections",
    "dnode_client_connections_total": "inbound_peer_connections_accepted",
    "dnode_client_eof": "inbound_peer_eofs",
    "dnode_client_err": "inbound_peer_connection_errors",
    "dnode_client_requests": "inbound_peer_requests",
    "dnode_client_request_bytes": "inbound_peer_request_bytes",
    "dnode_client_response_bytes": "inbound_peer_response_bytes",
    "dnode_client_in_queue": "inbound_peer_requests_in_flight",
    "dnode_client_in_queue_bytes": "inbound_peer_in_flight_bytes",
    "dnode_client_out_queue_bytes": "inbound_peer_out_queue_bytes",
    "peer_connections": "peer_connections",
    "peer_connections_total": "peer_connections_opened",
    "peer_eof": "peer_eofs",
    "peer_err": "peer_connection_errors",
    "peer_ejected_at": "peer_last_loss_timestamp_seconds",
    "peer_ejects": "peer_ejects",
    "peer_requests": "peer_requests",
    "peer_request_bytes": "peer_request_bytes",
    "forwarded_requests": "forwarded_requests",
    "peer_responses": "peer_responses",
    "peer_response_bytes": "peer_response_bytes",
    "peer_dropped_requests": "peer_dropped_requests",
    "peer_timedout_requests": "peer_timedout_requests",
    "peer_mismatch_requests": "peer_mismatched_replies",
    "peer_in_queue": "peer_queued_requests",
    "peer_in_queue_bytes": "peer_queued_bytes",
    "peer_out_queue": "peer_requests_in_flight",
    "peer_out_queue_bytes": "peer_in_flight_bytes",
    "remote_peer_requests": "remote_peer_requests",
    "remote_peer_request_bytes": "remote_peer_request_bytes",
    "remote_peer_responses": "remote_peer_responses",
    "remote_peer_response_bytes": "remote_peer_response_bytes",
    "remote_peer_dropped_requests": "remote_peer_dropped_requests",
    "remote_peer_timedout_requests": "remote_peer_timedout_requests",
    "remote_peer_failover_requests": "remote_peer_failed_over_requests",
    "remote_peer_in_queue": "remote_peer_queued_requests",
    "remote_peer_in_queue_bytes": "remote_peer_queued_bytes",
    "remote_peer_out_queue": "remote_peer_requests_in_flight",
    "remote_peer_out_queue_bytes": "remote_peer_in_flight_bytes",
    "repair_runs": "repair_runs",
    "repair_keys_compared": "repair_keys_compared",
    "repair_keys_differing": "repair_keys_differing",
    "repair_keys_mended": "repair_keys_mended",
    "repair_call_bytes": "repair_call_bytes",
    "doubtful_keys": "doubtful_keys",
    "doubtful_keys_seconds": "doubtful_keys_seconds",
    "divergent_keys": "divergent_keys",
    "read_repairs": "read_repairs",
    "read_repair_keys_differing": "read_repair_keys_differing",
    "read_repair_keys_mended": "read_repair_keys_mended",
    "link_state_changes": "link_state_changes",
    "shard_requests_sent": "shard_requests_sent",
    "shard_requests_received": "shard_requests_received",
    "shard_replies_sent": "shard_replies_sent",
    "shard_replies_received": "shard_replies_received",
    "messages_sent": "messages_sent",
    "messages_received": "messages_received",
    "messages_dropped": "messages_dropped",
    "message_errors": "message_errors",
    "message_queue_bytes": "message_queue_bytes",
    "spill_files": "spill_files",
    "spill_file_bytes": "spill_file_bytes",
    "spill_refused": "spill_refused_values",
    "doorbell_wakeups": "doorbell_wakeups",
    "topology_version": "topology_version",
    "cluster_map_version": "cluster_map_version",
    "topology_changing": "topology_changing",
    "outside_cluster": "outside_cluster",
    "datastore_refused": "datastore_refused",
    "cannot_serve": "cannot_serve",
    "replicas_synced": "replicas_synced",
    "topology_swaps": "topology_swaps",
    "warm_up_keys": "warm_up_keys",
    "warm_up_copied_keys": "warm_up_copied_keys",
    "key_copies_pending": "key_copies_pending",
    "key_copies": "key_copies",
    "key_copies_failed": "key_copies_failed",
    "log_executed_requests": "log_executed_requests",
    "log_elections": "log_elections",
    "log_unclean_elections": "log_unclean_elections",
    "log_followers_dropped": "log_followers_dropped",
    "log_rollbacks": "log_rollbacks",
    "log_full_syncs": "log_full_syncs",
    "log_synced_keys": "log_synced_keys",
    "log_reloaded_keys": "log_reloaded_keys",
    "log_merged_writes": "log_merged_writes",
    "log_merge_conflicts": "log_merge_conflicts",
    "log_incomplete_merges": "log_incomplete_merges",
    "log_outbox_writes": "log_outbox_writes",
    "tls_handshakes": "tls_handshakes",
    "tls_reload_failures": "tls_reload_failures",
    "peer_tls_mode": "peer_tls_mode",
    "peer_plain_links": "peer_plain_links",
    "peer_outdated_links": "peer_outdated_links",
    "loop_turns": "loop_turns",
    "loop_busy_ns": "loop_busy_seconds",
    "loop_lag_ns": "loop_lag_seconds",
    "loop_lag_ns_max": "loop_lag_highest_seconds",
    "process_budget_used_bytes": "process_budget_used_bytes",
    "datastore_budget_used_bytes": "datastore_budget_used_bytes",
    "datastore_unresponsive_seconds": "datastore_unresponsive_seconds",
    "datastore_in_script": "datastore_in_script",
    "datastore_slow_script_seconds": "datastore_slow_script_seconds",
    "http_requests": "http_requests",
    "http_refused": "http_refused_requests",
    "log_lines_dropped": "log_lines_dropped",
}

# Factors that convert counters from their unit in shared memory to the unit of the metric.
SCALES: Final[Mapping[str, float]] = {
    "server_ejected_at": 1e-3,
    "peer_ejected_at": 1e-3,
    "loop_busy_ns": 1e-9,
    "loop_lag_ns": 1e-9,
    "loop_lag_ns_max": 1e-9,
}

NOT_FED: Final = frozenset(
    {
        "dnode_client_out_queue",
        "peer_forward_error",
        "peer_timedout",
        "remote_peer_timedout",
        "server_dropped_requests",
        "server_timedout",
    }
)
DERIVED: Final = frozenset({"node_state", "catching_up", *(f"refused_{reason}" for reason in REFUSAL_REASONS)})
"""Rows that have no metric of their own, but are part of another metric."""

# Rows that all workers have, but only these roles update.
MOVED_BY: Final[Mapping[str, tuple[Role, ...]]] = {"loop_turns": (Role.IO,), "loop_busy_ns": (Role.IO,)}

# Bounds of the histograms of times: powers of two of nanoseconds, from 8 microseconds to 17 seconds. They are bounds
# of buckets in shared memory too, so no count is guessed.
OCTAVES: Final = LATENCY_OCTAVES
FIRST_OCTAVE: Final = 2  # bucket b >= 8 begins with octave b // 8 + 2


@dataclass(frozen=True, slots=True)
class MetricsInput:
    """Everything a scrape is made of. `class_of_command` has the class of every command id."""

    node: NodeMetrics
    histograms: Mapping[str, HistogramValues]
    system: Mapping[int, SystemMetrics]
    class_of_command: Mapping[int, str]
    now_ns: int
    last_backup_s: int = 0
    now_s: float = 0.0
    report: NodeReport | None = None
    coverage: Mapping[str, float] = field(default_factory=dict)
    latencies: Mapping[str, Latency] = field(default_factory=dict)


class SlabCollector(Collector):
    """Asks for one reading per scrape and yields everything made of it."""

    def __init__(self, read: Callable[[], MetricsInput]) -> None:
        self._read = read

    def describe(self) -> Iterable[Metric]:
        """Return no descriptions. Without this method, the registry would collect once just to learn the names."""
        return ()

    def collect(self) -> Iterator[Metric]:
        given = self._read()
        yield from _node(given)
        yield from _requests(given)
        yield from _table(given.node)
        yield from _peers(given.node)
        yield from _datacenters(given.node)
        yield from _hints(given.node)
        yield from _replicas(given.node)
        yield from _security(given.node)
        yield from _backups(given)
        yield from _processes(given)
        yield from _rings(given.node.rings)
        if given.report is not None:
            yield from report_metrics(given.report, given.node.identity.dc, given.coverage, given.latencies)


def metrics_text(given: MetricsInput) -> bytes:
    registry = CollectorRegistry(auto_describe=False)
    registry.register(SlabCollector(lambda: given))
    return generate_latest(registry)


def _counter(name: str, doc: str, labels: tuple[str, ...] = ()) -> CounterMetricFamily:
    return CounterMetricFamily(PREFIX + name, doc, labels=labels)


def _gauge(name: str, doc: str, labels: tuple[str, ...] = ()) -> GaugeMetricFamily:
    return GaugeMetricFamily(PREFIX + name, doc, labels=labels)


def _node(given: MetricsInput) -> Iterator[Metric]:
    who = given.node.identity
    place = _gauge("node", "always 1; the labels give this node's datacenter and rack", ("dc", "rack"))
    place.add_metric((who.dc, who.rack), 1)
    state = _gauge("node_state", "state of this node: " + ", ".join(f"{s.value} {s.name}" for s in NodeState))
    state.add_metric((), node_state(given.node))
    yield from (place, state)


def _requests(given: MetricsInput) -> Iterator[Metric]:
    by_class = dict.fromkeys(COMMAND_CLASSES, 0)
    for command_id, count in enumerate(given.node.commands):
        by_class[given.class_of_command.get(command_id, COMMAND_CLASSES[0])] += count
    asked = _counter("requests", "client requests by command class", ("command_class",))
    for name, count in by_class.items():
        asked.add_metric((name,), count)
    yield asked
    yield from _memcache_requests(given.node.commands)
    yield _durations(given, "request_latency", "request_duration_seconds", "latency of client requests")
    yield _durations(given, "server_latency", "datastore_request_duration_seconds", "latency of datastore requests")


def _memcache_requests(counts: Sequence[int]) -> Iterator[Metric]:
    if by_word := memcache_requests(counts):
        asked = _counter("memcached_requests", "memcached requests from clients and nodes, by command", ("command",))
        for word, count in by_word.items():
            asked.add_metric((word,), count)
        yield asked


def _durations(given: MetricsInput, kind: str, name: str, doc: str) -> Metric:
    family = HistogramMetricFamily(PREFIX + name, doc, labels=("command_class",))
    for command_class in COMMAND_CLASSES:
        histogram = given.histograms[f"{kind}_{command_class}"]
        family.add_metric((command_class,), buckets=octave_buckets(histogram), sum_value=histogram.sum / 1e9)
    return family


def octave_buckets(histogram: HistogramValues) -> list[tuple[str, float]]:
    """How many values lie below each bound in seconds; cumulative, the last without bound."""
    below = (0, *accumulate(histogram.buckets))
    bounded: list[tuple[str, float]] = [
        (repr(2**octave / 1e9), below[(octave - FIRST_OCTAVE) * 8]) for octave in OCTAVES
    ]
    return [*bounded, ("+Inf", below[-1])]


def _table(node: NodeMetrics) -> Iterator[Metric]:
    for cell, name in METRICS.items():
        row = ROW_OF[cell]
        roles = MOVED_BY.get(cell, row.roles)
        scale = SCALES.get(cell, 1)
        labels = ("role",) if len(row.roles) > 1 else ()
        make = _counter if row.kind is Kind.COUNTER else _gauge
        family = make(name, row.doc, labels)
        if labels:
            for process in node.processes:
                if process.role in roles:
                    family.add_metric((process.name,), process.cell(cell) * scale)
        else:
            family.add_metric((), node.total(cell) * scale)
        yield family


def _peers(node: NodeMetrics) -> Iterator[Metric]:
    who = ("peer", "dc", "rack")
    up = _gauge("peer_up", "1 while a connection to the peer is open", who)
    links = _gauge("peer_links_up", "connections to the peer that are open", who)
    state = _gauge("peer_state", "state of the peer, numbered as in node_state", who)
    silent = _gauge("peer_silent", "1 while the peer is unresponsive: it owes replies and sends nothing", who)
    rests = _gauge("peer_out_of_service", "1 while /peer/down keeps the peer out of service", who)
    waiting = _gauge("peer_waiting_requests", "requests to the peer that it has not answered", who)
    waiting_bytes = _gauge("peer_waiting_bytes", "bytes of the requests that the peer has not answered", who)
    for peer in peers_of(node.cluster):
        labels = (peer.address, peer.dc, peer.rack)
        up.add_metric(labels, peer.connected)
        links.add_metric(labels, peer.links_up)
        state.add_metric(labels, NodeState[peer.state])
        silent.add_metric(labels, peer.is_silent)
        rests.add_metric(labels, peer.is_resting)
        waiting.add_metric(labels, peer.in_flight)
        waiting_bytes.add_metric(labels, peer.waiting_bytes)
    yield from (up, links, state, silent, rests, waiting, waiting_bytes)


def _datacenters(node: NodeMetrics) -> Iterator[Metric]:
    dc = ("dc",)
    waiting = _gauge("datacenter_lag_requests", "requests that another datacenter has not confirmed", dc)
    size = _gauge("datacenter_lag_bytes", "bytes of the requests that another datacenter has not confirmed", dc)
    oldest = _gauge("datacenter_lag_seconds", "age of the oldest write that another datacenter has not confirmed", dc)
    sent = _counter("datacenter_sent_requests", "requests sent to another datacenter", dc)
    failed_over = _counter("datacenter_failed_over_requests", "requests that failed over to another rack there", dc)
    dropped = _counter("datacenter_dropped_requests", "writes that could be neither logged, queued nor sent", dc)
    for other in datacenters_of(node.cluster):
        if other.is_local:
            continue
        labels = (other.name,)
        waiting.add_metric(labels, other.waiting)
        size.add_metric(labels, other.waiting_bytes)
        oldest.add_metric(labels, other.oldest_ms / 1000)
        sent.add_metric(labels, other.sent)
        failed_over.add_metric(labels, other.failed_over)
        dropped.add_metric(labels, other.dropped)
    yield from (waiting, size, oldest, sent, failed_over, dropped)


def _replicas(node: NodeMetrics) -> Iterator[Metric]:
    who = ("shard", "replica")
    leader = _gauge("log_leader", "1 for the elected leader of a shard, 0 for its other replicas", who)
    epoch = _gauge("log_epoch", "the highest epoch that a replica knows; 0 while it is unreachable", who)
    entries = _gauge("log_lag_entries", "entries of the leader that a replica has not applied", who)
    seconds = _gauge("log_lag_seconds", "time since a replica last had every acknowledged write", who)
    for row in node.cluster.replicas:
        labels = row.shard, row.address
        leader.add_metric(labels, row.role == "leader")
        epoch.add_metric(labels, row.epoch)
        entries.add_metric(labels, row.lag_entries)
        seconds.add_metric(labels, row.lag_ms / 1000)
    doc = "writes of other datacenters that were concurrent with a write here"
    conflicts = _counter("log_conflicts", doc, ("kind", "outcome"))
    for one in node.cluster.conflict_counts:
        conflicts.add_metric((one.kind, one.outcome), one.count)
    yield from (leader, epoch, entries, seconds, conflicts)


def _hints(node: NodeMetrics) -> Iterator[Metric]:
    """`peer` is the address of a replica, or `datacenter NAME`."""
    who = ("peer",)
    records = _gauge("hints_pending", "hints waiting for a replica or datacenter", who)
    size = _gauge("hints_pending_bytes", "bytes of the hints waiting for a replica or datacenter", who)
    oldest = _gauge("hints_oldest_seconds", "age of the oldest hint waiting for a replica or datacenter", who)
    dirty = _gauge("hints_dirty", "1 if hints for a replica or datacenter were dropped and a repair is needed", who)
    lost = _counter("hints_lost", "hints dropped since the replication process started", who)
    for row in node.cluster.hints:
        labels = (row.name,)
        records.add_metric(labels, row.records)
        size.add_metric(labels, row.size_bytes)
        oldest.add_metric(labels, row.oldest_ms / 1000)
        dirty.add_metric(labels, bool(row.dirty))
        lost.add_metric(labels, row.lost)
    yield from (records, size, oldest, dirty, lost)


def _security(node: NodeMetrics) -> Iterator[Metric]:
    doc = "connections that failed TLS or the cluster identity check, by reason: " + ", ".join(REFUSAL_REASONS)
    refused = _counter("refused_connections", doc, ("reason",))
    for reason in REFUSAL_REASONS:
        refused.add_metric((reason,), node.total(f"refused_{reason}"))
    doc = "Unix time at which the first certificate in a TLS file expires"
    expiry = _gauge("tls_certificate_expiry_timestamp_seconds", doc, ("setting",))
    for setting, at_s in {row.setting: row.expires_at_s for row in node.cluster.certificates}.items():
        expiry.add_metric((setting,), at_s)
    yield from (refused, expiry)


def _backups(given: MetricsInput) -> Iterator[Metric]:
    taken = _gauge("last_backup_timestamp_seconds", "Unix time of the cluster's newest backup; 0 if there is none")
    age = _gauge("last_backup_age_seconds", "age of the cluster's newest backup; infinite if there is none")
    taken.add_metric((), given.last_backup_s)
    age.add_metric((), max(given.now_s - given.last_backup_s, 0) if given.last_backup_s else float("inf"))
    yield from (taken, age)


def _processes(given: MetricsInput) -> Iterator[Metric]:
    role = ("role",)
    up = _gauge("process_up", "1 while the process runs", role)
    restarts = _counter("process_restarts", "times the process was restarted", role)
    silence = _gauge("process_heartbeat_age_seconds", "time since the last heartbeat of the process", role)
    cpu = _counter("process_cpu_seconds", "CPU time used, user and system, since the process started", role)
    rss = _gauge("process_resident_memory_bytes", "memory in RAM, shared pages counted in full (RSS)", role)
    pss = _gauge("process_proportional_memory_bytes", "memory in RAM, shared pages divided by their users (PSS)", role)
    fds = _gauge("process_open_fds", "file descriptors open now", role)
    for process in given.node.processes:
        who = (process.name,)
        up.add_metric(who, process.state is ProcessState.RUNNING)
        restarts.add_metric(who, process.restarts)
        if process.heartbeat_ns:
            silence.add_metric(who, max(0, given.now_ns - process.heartbeat_ns) / 1e9)
        _add_system(process, given.system.get(process.pid), who, (cpu, rss, pss, fds))
    yield from (up, restarts, silence, cpu, rss, pss, fds)


def _add_system(
    process: ProcessMetrics,
    system: SystemMetrics | None,
    who: tuple[str],
    families: tuple[CounterMetricFamily, GaugeMetricFamily, GaugeMetricFamily, GaugeMetricFamily],
) -> None:
    if system is None:
        return
    cpu, rss, pss, fds = families
    cpu.add_metric(who, system.cpu_s)
    rss.add_metric(who, system.rss_bytes)
    if system.pss_bytes is not None:
        pss.add_metric(who, system.pss_bytes)
    if system.open_fds is not None:
        fds.add_metric(who, system.open_fds)


@dataclass(frozen=True, slots=True)
class _RingMetric:
    """A metric of ring buffers, merged over the rings of the process at one end."""

    name: str
    doc: str
    kind: Kind
    end: Callable[[RingMetrics], str]
    value: Callable[[RingValues], int]
    merge: Callable[[list[int]], int] = sum


_READER: Final = attrgetter("consumer")
_WRITER: Final = attrgetter("producer")
RING_METRICS: Final = (
    _RingMetric(
        "ring_depth_bytes",
        "bytes waiting in the ring buffers that the process reads",
        Kind.GAUGE,
        _READER,
        attrgetter("depth_bytes"),
    ),
    _RingMetric(
        "ring_high_water_bytes",
        "most bytes that ever waited in one of the ring buffers that the process reads",
        Kind.GAUGE,
        _READER,
        attrgetter("high_water_bytes"),
        max,
    ),
    _RingMetric(
        "ring_handler_errors",
        "records whose handler failed in the process that reads them",
        Kind.COUNTER,
        _READER,
        attrgetter("handler_errors"),
    ),
    _RingMetric(
        "ring_records", "records that the process wrote to ring buffers", Kind.COUNTER, _WRITER, attrgetter("records")
    ),
    _RingMetric(
        "ring_bytes", "bytes that the process wrote to ring buffers", Kind.COUNTER, _WRITER, attrgetter("total_bytes")
    ),
    _RingMetric(
        "ring_failed_offers",
        "times the process found a ring buffer full",
        Kind.COUNTER,
        _WRITER,
        attrgetter("failed_offers"),
    ),
    _RingMetric(
        "ring_dropped_records",
        "messages of the process dropped because a ring buffer was full",
        Kind.COUNTER,
        _WRITER,
        attrgetter("dropped"),
    ),
)


def _rings(rings: tuple[RingMetrics, ...]) -> Iterator[Metric]:
    for metric in RING_METRICS:
        values: dict[str, list[int]] = {}
        for ring in rings:
            values.setdefault(metric.end(ring), []).append(metric.value(ring.values))
        family = (_counter if metric.kind is Kind.COUNTER else _gauge)(metric.name, metric.doc, ("role",))
        for role, each in values.items():
            family.add_metric((role,), metric.merge(each))
        yield family
