"""Alive, ready, settled, and the state word."""

from dataclasses import replace

import pytest

from dynomite_mp.enums import NodeState, ProcessState, Role
from dynomite_mp.ipc.bulletin import Bulletin, MemberRow, PeerRow, ReplicaRow
from dynomite_mp.metrics.health import NOT_SYNCED, live, node_state, ready, settled, synced
from dynomite_mp.metrics.node import NodeIdentity, NodeMetrics, ProcessMetrics

NOW_NS = 100_000_000_000
LATE_NS = NOW_NS - 11_000_000_000
SUPERVISOR = ProcessMetrics(Role.SUPERVISOR, 0, 1, ProcessState.RUNNING, heartbeat_ns=NOW_NS)
IO = ProcessMetrics(Role.IO, 0, 2, ProcessState.RUNNING, heartbeat_ns=NOW_NS, cells={"server_up": 1})


def node(*processes: ProcessMetrics) -> NodeMetrics:
    return NodeMetrics(NodeIdentity(), processes)


def test_live_while_the_supervisor_shows_a_sign_of_life() -> None:
    assert live(node(SUPERVISOR), NOW_NS).good


def test_not_live_when_the_supervisor_is_silent_or_absent() -> None:
    silent = live(node(replace(SUPERVISOR, heartbeat_ns=LATE_NS)), NOW_NS)
    assert not silent.good
    assert silent.reasons == ("supervisor has not shown a sign of life for 11 s",)
    assert not live(node(IO), NOW_NS).good


def test_a_clock_read_before_the_heartbeat_is_no_silence() -> None:
    assert live(node(replace(SUPERVISOR, heartbeat_ns=NOW_NS + 5)), NOW_NS).good


def test_a_node_that_is_catching_up_is_ready_but_not_synced() -> None:
    assert ready(node(SUPERVISOR, IO), NOW_NS).good and not synced(node(SUPERVISOR, IO), NOW_NS).good
    current = replace(IO, cells={"server_up": 1, "replicas_synced": 1})
    assert synced(node(SUPERVISOR, current), NOW_NS).good
    partitioned = node(SUPERVISOR, replace(IO, cells={**current.cells, "cannot_serve": 1}))
    assert not ready(partitioned, NOW_NS).good and not synced(partitioned, NOW_NS).good


def test_ready_with_one_running_io_worker_and_its_datastore() -> None:
    verdict = ready(node(SUPERVISOR, IO), NOW_NS)
    assert verdict.good
    assert not verdict.reasons


@pytest.mark.parametrize(
    ("worker", "reason"),
    [
        (replace(IO, state=ProcessState.STARTING), "io[0] is starting"),
        (replace(IO, state=ProcessState.DRAINING), "io[0] is draining"),
        (replace(IO, heartbeat_ns=LATE_NS), "io[0] has not shown a sign of life for 11 s"),
        (replace(IO, cells={}), "io[0] has no datastore"),
    ],
)
def test_not_ready_says_why(worker: ProcessMetrics, reason: str) -> None:
    verdict = ready(node(SUPERVISOR, worker), NOW_NS)
    assert not verdict.good
    assert verdict.reasons == (reason,)


def test_not_ready_without_any_io_worker() -> None:
    assert ready(node(SUPERVISOR), NOW_NS).reasons == ("no io worker runs",)


def test_one_of_two_io_workers_is_enough_and_the_other_is_named() -> None:
    verdict = ready(node(IO, replace(IO, index=1, state=ProcessState.BACKOFF)), NOW_NS)
    assert verdict.good
    assert verdict.reasons == ("io[1] is backoff",)


@pytest.mark.parametrize(
    ("states", "expected"),
    [
        ((), NodeState.INIT),
        ((ProcessState.STARTING,), NodeState.JOINING),
        ((ProcessState.RUNNING, ProcessState.BACKOFF), NodeState.NORMAL),
        ((ProcessState.DRAINING,), NodeState.DOWN),
    ],
)
def test_state_of_the_node(states: tuple[ProcessState, ...], expected: NodeState) -> None:
    workers = [replace(IO, index=i, state=state) for i, state in enumerate(states)]
    assert node_state(node(SUPERVISOR, *workers)) is expected


def test_a_state_that_gossip_was_given_wins() -> None:
    gossip = ProcessMetrics(Role.GOSSIP, 0, 3, ProcessState.RUNNING, cells={"node_state": NodeState.STANDBY})
    assert node_state(node(gossip, IO)) is NodeState.STANDBY
    assert node_state(node(replace(gossip, cells={"node_state": 99}), IO)) is NodeState.NORMAL


MEMBERS = (
    MemberRow("dc1", "r1", "a", 1, 0, is_local=True),
    MemberRow("dc1", "r2", "b", 1, 0),
    MemberRow("dc2", "r1", "c", 1, 0),
)
SYNCED = replace(IO, cells={"server_up": 1, "replicas_synced": 1})
LINKED = PeerRow("b", 1, links=1, links_up=1)
LEADER, FOLLOWER = ReplicaRow("s", "a:1", "leader"), ReplicaRow("s", "b:1", "follower")


def unrest(io: ProcessMetrics = SYNCED, peer: PeerRow = LINKED, replica: ReplicaRow = FOLLOWER) -> tuple[str, ...]:
    """Return why a node is not settled. Its other datacenter is always unreachable."""
    cluster = Bulletin(MEMBERS, (peer,), replicas=(LEADER, replica))
    verdict = settled(NodeMetrics(NodeIdentity(dc="dc1"), (SUPERVISOR, io), cluster=cluster), NOW_NS)
    assert verdict.good == (not verdict.reasons)
    return verdict.reasons


def test_settled_when_the_own_datacenter_is_current() -> None:
    assert unrest() == ()
    assert unrest(replica=replace(FOLLOWER, role="catching up", lag_ms=20)) == ()


def test_not_settled_unless_synced() -> None:
    assert unrest(IO) == (NOT_SYNCED,)


def test_not_settled_before_the_first_report_on_the_cluster() -> None:
    assert settled(node(SUPERVISOR, IO), NOW_NS).reasons == ("this node has not checked the cluster yet",)


def test_not_settled_while_the_node_catches_up_or_its_report_is_old() -> None:
    assert unrest(replace(IO, cells={"server_up": 1, "catching_up": 1})) == ("this node is RESUMING",)
    assert unrest(replace(IO, heartbeat_ns=NOW_NS - 4_000_000_000)) == ("io[0] has not shown a sign of life for 4 s",)


@pytest.mark.parametrize("role", ["catching up", "full sync", "no leader", "no datastore", "unreachable"])
def test_not_settled_while_another_replica_is_behind(role: str) -> None:
    assert unrest(replica=replace(FOLLOWER, role=role, lag_ms=1500)) == (f"replica b:1 of shard s: {role}",)


def test_not_settled_during_a_topology_change() -> None:
    assert unrest(replace(IO, cells={"server_up": 1, "topology_changing": 1})) == ("a topology change is running",)


def test_not_settled_while_a_node_of_the_datacenter_is_unresponsive() -> None:
    assert unrest(peer=replace(LINKED, is_silent=True)) == ("b:1 is unreachable",)
