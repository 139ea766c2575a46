"""The events that follow from a node's reports, their merging, and the files that keep them."""

from dynomite_mp.ipc.bulletin import ReplicaRow
from dynomite_mp.metrics.history import History, Traffic, history_document
from dynomite_mp.metrics.report import NodeReport, Unreached
from dynomite_mp.metrics.timeline import Event, Observation, Observer, merged
from dynomite_mp.workers.admin.recorder import Journal

MEMBERS = {"a": "A", "b": "B"}
PARTITION = ("A", "BC"), ("B", "A"), ("C", "A")


def seen(role="follower", epoch=1, lag_ms=0, members=MEMBERS, reached="b", **fields):
    rows = (ReplicaRow("s", "a", role, epoch, 0, lag_ms),)
    return Observation(NodeReport(started_at_s=1, replicas=rows, **fields), members, frozenset(reached))


def story(*observations):
    observer = Observer(observations[0])
    return [f"{one.subject} {one.text}".strip() for now in observations[1:] for one in observer.events("a", now, 0)]


def test_a_failover_and_the_return():
    lost = {"unreached": (Unreached("b"),), "reached": ""}
    assert story(seen(), seen("leader", 2, **lost), seen("leader", 2, **lost), seen("leader", 2)) == [
        "B is unreachable", "A has become the leader of shard s, in epoch 2", "B is reachable again",
    ]  # fmt: skip


def test_a_node_that_was_never_reached_and_a_brief_lag_are_no_events():
    assert story(seen(reached=""), seen(reached="", unreached=(Unreached("b"),)), seen("catching up", 1, 20)) == []


def test_a_leader_without_a_majority_is_a_partition_only_after_its_first_election():
    observer = Observer(None)
    events = [one for role in ("isolated", "follower", "isolated") for one in observer.events("a", seen(role), 0)]
    assert [one.kind for one in events if "majority" in one.text] == ["partition"]
    assert [one.kind for one in events if "not yet found a leader" in one.text] == ["election"]


def test_a_sync_has_a_beginning_and_an_end():
    assert story(seen(), seen("full sync", full_syncs=1), seen(full_syncs=1), seen(full_syncs=1)) == [
        "A has begun a full sync", "A is in sync with shard s",
    ]  # fmt: skip


def test_a_resize_and_a_backup():
    grown = MEMBERS | {"c": "C"}
    assert story(seen(), seen(is_changing=True), seen(members=grown, last_backup_s=5)) == [
        "a topology change has begun", "C has joined the cluster", "the topology change has ended",
        "a backup is complete",
    ]  # fmt: skip


def test_an_event_that_several_nodes_see_is_listed_once_but_its_repetition_is_not_merged():
    down = [Event(at_s, "node", "is down", "C") for at_s in (1, 2, 5)]
    assert [one["seen_by"] for one in merged({"A": down[::2], "B": down[1:2]})] == [["A", "B"], ["A"]]


def test_a_partitioned_node_has_one_event_for_all_the_nodes_that_it_loses():
    lost = {name: [Event(1, "partition", "is unreachable", one) for one in others] for name, others in PARTITION}
    assert [(one["node"], one["text"]) for one in merged(lost)] == [("A", "cannot reach B, C"), ("A", "is unreachable")]


def test_a_replica_that_is_opening_its_datastore_is_no_event_but_one_that_loses_it_is():
    opening = seen("no datastore")
    assert story(opening, opening, seen()) == []
    assert story(seen(), opening, seen()) == ["A cannot use its datastore for shard s", "A is in sync with shard s"]


def test_the_traffic_of_the_nodes_is_added_up_and_idle_periods_are_zero():
    first = History(traffic=(Traffic(10, 1), Traffic(5000, 3, 0, (1, 2), 7)))
    second = History(traffic=(Traffic(5000, 4, 1, (4, 0), 2),))
    busy, idle = history_document({"A": first, "B": second}, [], 5015)["traffic"]
    assert (busy["requests"], busy["latency"], busy["replica_lag_ms"], idle["requests"]) == (7, [5, 2], 7, 0)


def test_a_journal_is_bounded_and_survives_a_damaged_line(tmp_path):
    path = tmp_path / "history" / "events.jsonl"
    journal = Journal(path, Event, 3)
    for number in range(20):
        journal.add([Event(number, "node", "text")])
    assert len(path.read_text().splitlines()) <= 6
    path.write_text(path.read_text() + '{"at_s":')
    Journal(path, Event, 3).add([Event(20, "node", "text")])
    assert [one.at_s for one in Journal(path, Event, 3).records] == [18, 19, 20]


def test_two_partitions_in_quick_succession_are_not_merged():
    """Otherwise the timeline would say that two nodes had lost C together."""
    first = [Event(1, "partition", "is unreachable", "C"), Event(3, "node", "is reachable again", "C")]
    second = [Event(6, "partition", "is unreachable", "C"), Event(8, "node", "is reachable again", "C")]
    found = merged({"A": first, "B": second})
    assert [(one["at_s"], one["seen_by"]) for one in found[::2]] == [(1, ["A"]), (6, ["B"])]
    assert [(one["at_s"], one["seen_by"]) for one in found[1::2]] == [(3, ["A"]), (8, ["B"])]


def test_standby_is_not_reported_as_a_failure_of_the_datastore():
    assert story(seen(state="NORMAL"), seen("no datastore", state="STANDBY")) == ["A is in the state STANDBY"]
