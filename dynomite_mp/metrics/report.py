"""What one node reports about itself for `health` and the console.

Nodes send reports to each other, so a new field needs a default. A report names other nodes by `node_id`, because two
nodes may know a third one by different addresses.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Final

from dynomite_mp.datastore.inspection import Usage
from dynomite_mp.enums import NodeState, Role
from dynomite_mp.ipc.bulletin import REFUSED, CertificateRow, LagRow, RecoveryRow, RepairRow, ReplicaRow
from dynomite_mp.membership.places import DISAGREES
from dynomite_mp.membership.topology import Node, Topology
from dynomite_mp.metrics.cluster import peers_of
from dynomite_mp.metrics.health import REPORT_STALE_NS, heartbeat_age_ns, node_state
from dynomite_mp.metrics.node import NodeMetrics
from dynomite_mp.metrics.samples import HotKey, Latency
from dynomite_mp.protocol.redis.commands import COMMANDS

BLOCKING: Final = frozenset(row.name for row in COMMANDS if row.tested_by == "blocking") | {
    "xread", "xreadgroup", "wait", "waitaof",
}  # fmt: skip
"""These commands wait on purpose, so they do not count towards a node's overall latency."""
EXECUTED: Final = "log_executed_requests", "read_requests", "write_requests"


@dataclass(frozen=True, slots=True)
class ProcessHealth:
    name: str
    state: str = "running"
    silent_s: float = 0.0
    """The time since its last heartbeat, or 0 if that is recent."""
    restarts: int = 0
    uptime_s: float = 0.0
    last_exit: int = 0


@dataclass(frozen=True, slots=True)
class Unreached:
    """A node that the reporting node does not reach."""

    node: str
    error: str = ""
    is_taken_out: bool = False


@dataclass(frozen=True, slots=True)
class BigKey:
    key: str
    database: int
    kind: str
    size_bytes: int


@dataclass(frozen=True, slots=True)
class SlowCommand:
    command: str
    key: str
    duration_us: int
    at_s: int


@dataclass(frozen=True, slots=True)
class KeyLists:
    """The part of a report that has key names. A note says why its list is empty or incomplete."""

    hot: tuple[HotKey, ...] = ()
    big: tuple[BigKey, ...] = ()
    big_note: str = ""
    slow: tuple[SlowCommand, ...] = ()
    slow_note: str = ""


@dataclass(frozen=True, slots=True)
class NodeReport:
    version: str = ""
    state: str = "NORMAL"
    is_outside: bool = False
    """It is no member of the cluster, is being removed, or refuses to serve keys."""
    is_changing: bool = False
    """It takes part in a topology change."""
    started_at_s: float = 0.0
    wall_ms: float = 0.0
    processes: tuple[ProcessHealth, ...] = ()
    datastore: Usage | None = None
    datastore_error: str = ""
    disk_free_bytes: int = 0
    disk_bytes: int = 0
    unreached: tuple[Unreached, ...] = ()
    replicas: tuple[ReplicaRow, ...] = ()
    """`address` holds a node's id."""
    lags: tuple[LagRow, ...] = ()
    certificates: tuple[CertificateRow, ...] = ()
    mismatches: tuple[str, ...] = ()
    """Peers that refuse this node, or whose place in the cluster differs from its seeds."""
    alerts: tuple[str, ...] = ()
    unclean_elections: int = 0
    requests: int = 0
    errors: int = 0
    latency: tuple[int, ...] = ()
    """The buckets of `Latency`, over all commands that do not block."""
    repair: RepairRow | None = None
    backup_progress: tuple[int, ...] = ()
    """The keys done and the total, while a backup or export that has contacted this node is running."""
    last_backup_s: int = 0
    keys: KeyLists | None = None
    cannot_serve: bool = False
    full_syncs: int = 0
    recoveries: tuple[RecoveryRow, ...] = ()
    executed: int = 0
    """The requests of any node's clients that this node has executed, as a leader or at its datastore directly."""
    settings: tuple[tuple[str, ...], ...] = ()
    """The name and the value of each setting that nodes should share."""
    shortcoming: str = ""
    """What the datastore does not allow, although replication needs it."""
    has_foreign_keys: bool = False
    """The node writes nothing to its datastore, because the keys there are not the cluster's."""
    deleted_runtime_dir: str = ""
    """The path of runtime_dir, if it was deleted or emptied after the node's start."""

    @property
    def is_stopping(self) -> bool:
        return any(one.name == "io[0]" and one.state == "draining" for one in self.processes)


def node_id(node: Node) -> str:
    """Return an id that all nodes agree on."""
    return f"{node.dc}/{node.rack}/{min(node.tokens)}"


def report_of(node: NodeMetrics, topology: Topology, now_ns: int, now_s: float) -> NodeReport:
    """Return the part of a report that comes from shared memory, with the replicas of all shards of the datacenter."""
    ids = {one.address: node_id(one) for one in topology.nodes()}
    processes = tuple(_processes(node, now_ns, now_s))
    is_outdated = any(one.name == "io[0]" and one.silent_s for one in processes)  # that worker watches the others
    rows = () if is_outdated else node.cluster.replicas
    replicas = tuple(replace(row, address=ids.get(row.address, row.address)) for row in rows)
    unreached = {row.address: Unreached(row.address) for row in replicas if row.role == "unreachable"}
    peers = () if is_outdated else peers_of(node.cluster)
    for peer in peers:
        is_down = (peer.links and not peer.connected) or peer.state == NodeState.DOWN.name
        if is_down or peer.is_silent or peer.is_resting:
            name = ids.get(peer.address, peer.address)
            unreached[name] = Unreached(name, "" if peer.connected else peer.last_error, peer.is_resting)
    return NodeReport(
        version=node.identity.version,
        state=node_state(node).name,
        is_outside=bool(node.total("outside_cluster")),
        is_changing=bool(node.total("topology_changing")),
        started_at_s=node.identity.started_at_s,
        processes=processes,
        unreached=tuple(unreached.values()),
        replicas=replicas,
        lags=node.cluster.datacenters,
        certificates=node.cluster.certificates,
        mismatches=tuple(
            f"{peer.address} {peer.last_error}" for peer in peers if peer.last_error.startswith((REFUSED, DISAGREES))
        ),
        alerts=(*node.cluster.alerts, *(f"replicates by fan-out, because {one.reason}" for one in node.cluster.modes)),
        unclean_elections=node.total("log_unclean_elections"),
        cannot_serve=bool(node.total("cannot_serve")),
        recoveries=() if is_outdated else node.cluster.recoveries,
        full_syncs=node.total("log_full_syncs"),
        executed=sum(map(node.total, EXECUTED)),
        errors=node.total("client_error_responses"),
        repair=next(iter(node.cluster.repairs), None),
    )


def with_traffic(report: NodeReport, latencies: Mapping[str, Latency]) -> NodeReport:
    prompt = [latency.buckets for name, latency in latencies.items() if name not in BLOCKING]
    requests = sum(sum(latency.buckets) for latency in latencies.values())
    return replace(report, requests=requests, latency=tuple(map(sum, zip(*prompt, strict=True))))


def with_own_shards_only(report: NodeReport, own_id: str) -> NodeReport:
    """Keep a report's size independent of the size of the cluster."""
    own = {row.shard for row in report.replicas if row.address == own_id}
    return replace(report, replicas=tuple(row for row in report.replicas if row.shard in own))


def _processes(node: NodeMetrics, now_ns: int, now_s: float) -> Iterator[ProcessHealth]:
    for process in node.processes:
        has_heartbeat = process.role is not Role.DATASTORE and process.heartbeat_ns
        age_ns = heartbeat_age_ns(process, now_ns) if has_heartbeat else 0
        yield ProcessHealth(
            process.name,
            process.state.name.lower(),
            round(age_ns / 1e9, 1) if age_ns > REPORT_STALE_NS else 0.0,
            process.restarts,
            round(max(now_s - process.started_at_ns / 1e9, 0), 1),
            process.last_exit,
        )
