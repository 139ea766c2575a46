"""Is the node alive, ready, synced and settled, and in which state: decisions over one reading of the slab.

*Live* means that the processes that must answer do: the supervisor's heartbeat is fresh (the admin process shows its
own life by answering). *Ready* means that a client that connects now can be served: an io worker runs, its heartbeat
is fresh, its datastore answers, and it reaches the replicas that its consistency level needs. *Synced* means that it is
ready and has all writes, so that another node may stop. *Settled* means that the datacenter has all its replicas, so
that a rolling restart may stop the next rack.

No clock, no socket: `now_ns` is passed in, a verdict is returned.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from dynomite_mp.enums import NodeState, ProcessState, Role
from dynomite_mp.ipc.bulletin import ReplicaRow
from dynomite_mp.metrics.cluster import peers_of
from dynomite_mp.metrics.node import NodeMetrics, ProcessMetrics
from dynomite_mp.replication.serving import BRIEF_LAG_MS

HEARTBEAT_STALE_NS: Final = 10_000_000_000
REPORT_STALE_NS: Final = 3_000_000_000  # an io worker reports on the cluster once a second
HANGING_S: Final = 3  # longer than a fork or a slow command should take
HANGING: Final = "the datastore does not answer, and there is no other node"
NO_DATASTORE: Final = "has no datastore"
NOT_SYNCED: Final = "this node is catching up, is running a full sync, or has no direct link to another replica"
CANNOT_SERVE: Final = "this node cannot serve clients at its consistency level, or is out of service"
SAID_BY_GOSSIP: Final = frozenset(NodeState) - {NodeState.INIT, NodeState.NORMAL}


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of a health check, with every problem that was found."""

    good: bool
    reasons: tuple[str, ...] = ()


def heartbeat_age_ns(process: ProcessMetrics, now_ns: int) -> int:
    return max(0, now_ns - process.heartbeat_ns)


def _stale(process: ProcessMetrics, now_ns: int, limit_ns: int = HEARTBEAT_STALE_NS) -> str | None:
    age_ns = heartbeat_age_ns(process, now_ns)
    if age_ns <= limit_ns:
        return None
    return f"{process.name} has not shown a sign of life for {age_ns / 1e9:.0f} s"


def live(node: NodeMetrics, now_ns: int) -> Verdict:
    supervisor = node.one(Role.SUPERVISOR)
    if supervisor is None:
        return Verdict(False, ("there is no supervisor",))
    reason = _stale(supervisor, now_ns)
    return Verdict(reason is None, (reason,) if reason else ())


def _io_reason(worker: ProcessMetrics, now_ns: int) -> str | None:
    """Why this io worker cannot serve, or None."""
    if worker.state is not ProcessState.RUNNING:
        return f"{worker.name} is {worker.state.name.lower()}"
    stale = _stale(worker, now_ns, REPORT_STALE_NS)
    if stale:
        return stale
    if not worker.cell("server_up"):
        return f"{worker.name} {NO_DATASTORE}"
    return None


def ready(node: NodeMetrics, now_ns: int) -> Verdict:
    """Ready means that an io worker can serve, and the node reaches enough peers for its consistency level.

    The verdict lists problems even if the node is ready.
    """
    workers = node.all(Role.IO)
    if not workers:
        return Verdict(False, ("no io worker runs",))
    if node.total("outside_cluster"):
        return Verdict(False, ("this node is no member of the cluster, or is being removed; see topology status",))
    reasons = tuple(reason for worker in workers if (reason := _io_reason(worker, now_ns)))
    is_good = len(reasons) < len(workers)
    if is_good and node.total("cannot_serve"):
        is_good, reasons = False, (*reasons, CANNOT_SERVE)
    peers = node.cluster.peers
    is_hanging = node.total("datastore_unresponsive_seconds") >= HANGING_S
    if is_hanging and not peers and not node.total("datastore_in_script"):  # SCRIPT KILL must still reach the node
        return Verdict(False, (*reasons, HANGING))
    if not peers or any(peer.links_up and peer.state != NodeState.DOWN for peer in peers):
        return Verdict(is_good, reasons)
    racks = {(member.dc, member.rack) for member in node.cluster.members if not member.is_local}
    has_all = not any(member.is_local and (member.dc, member.rack) in racks for member in node.cluster.members)
    what = "this one serves all keys alone" if has_all else "keys that they own are not served"
    what = "this one cannot serve alone" if has_all and CANNOT_SERVE in reasons else what
    return Verdict(is_good and has_all, (*reasons, f"none of the other {len(peers)} nodes can be reached; {what}"))


def synced(node: NodeMetrics, now_ns: int) -> Verdict:
    """Synced means that the node is ready, and that its replicas count towards their shards' quorums."""
    verdict = ready(node, now_ns)
    is_resuming = not node.cluster.replicas and node_state(node) is NodeState.RESUMING  # without the log
    if verdict.good and (is_resuming or not node.total("replicas_synced")):
        return Verdict(False, (*verdict.reasons, NOT_SYNCED))
    return verdict


def is_current(row: ReplicaRow) -> bool:
    """Return whether a replica leads its shard, follows it, or has been behind for only a moment."""
    return row.role in ("leader", "follower") or (row.role == "catching up" and row.lag_ms < BRIEF_LAG_MS)


def settled(node: NodeMetrics, now_ns: int) -> Verdict:
    """Settled means that this node has caught up, and that every other node of its datacenter is up and current.

    Other datacenters do not count, because no local quorum depends on them.
    """
    reasons = tuple(dict.fromkeys((*_own_unrest(node, now_ns), *_datacenter_unrest(node))))
    reasons = reasons or synced(node, now_ns).reasons
    return Verdict(not reasons, reasons)


def _own_unrest(node: NodeMetrics, now_ns: int) -> Iterator[str]:
    for process in node.processes:
        if process.state is not ProcessState.RUNNING:
            yield f"{process.name} is {process.state.name.lower()}"
    yield from ready(node, now_ns).reasons
    if (state := node_state(node)) is not NodeState.NORMAL:
        yield f"this node is {state.name}"
    if node.total("topology_changing"):
        yield "a topology change is running"
    if not node.cluster.members:
        yield "this node has not checked the cluster yet"


def _datacenter_unrest(node: NodeMetrics) -> Iterator[str]:
    for peer in peers_of(node.cluster):
        if peer.dc != node.identity.dc:
            continue
        if not peer.connected or peer.is_silent or peer.is_resting:
            yield f"{peer.address} is unreachable"
        elif peer.state != NodeState.NORMAL.name and not node.cluster.replicas:  # the roles below say more
            yield f"{peer.address} is {peer.state}"
    for row in node.cluster.replicas:
        if not is_current(row):
            yield f"replica {row.address} of shard {row.shard}: {row.role}"
        elif row.trouble:
            yield f"{row.address}: {row.trouble}"


def node_state(node: NodeMetrics) -> NodeState:
    """Return the state for `/state/get_state`: the one set through gossip, else one derived from the io workers.

    As in Netflix Dynomite, the datastore does not count: a node whose datastore is down still coordinates.
    """
    told = node.total("node_state")
    if told in SAID_BY_GOSSIP:
        return NodeState(told)
    states = {worker.state for worker in node.all(Role.IO)}
    if ProcessState.RUNNING in states:
        return NodeState.RESUMING if node.total("catching_up") else NodeState.NORMAL
    if ProcessState.STARTING in states:
        return NodeState.JOINING
    return NodeState.DOWN if states else NodeState.INIT
