"""The work for a late SET does not grow with the writes that have overtaken it."""

import pytest

from dynomite_mp.protocol.log.entries import KIND, REPLAY, WRITES
from dynomite_mp.replication.log import history, overtaking
from tests.sim.log.runs import Transaction, ask, differences, partition, send, settle, started
from tests.sim.log.scripts import delay_overwrites, leader_first, replica_of, stored

TIMES = 600
LOADS = {
    "INCR k": (b"605", False),
    "INCRBY k 3; PEXPIRE k 900000; INCRBY k -1": (b"1205", True),
    "PEXPIRE k 900000; INCR k; PERSIST k": (b"605", False),
    "APPEND k 1": (b"5" + b"1" * TIMES, False),
}


def load(machine, text, times=TIMES):
    for at in range(times):
        for command in text.encode().split(b";"):
            send(machine, command.split(), "DC_QUORUM", lambda *_: None)
        machine.world.run(0.01 if at % 20 == 19 else 0)
    machine.world.run(0.05)


def repeated_by(leader):
    operations = (one for page in replica_of(leader).copy.log.pages(0) for entry in page for one in entry.operations)
    return sum(write[KIND] == REPLAY for one in operations for write in one[WRITES])


@pytest.mark.parametrize("is_partition", [False, True], ids=["outbox", "partition"])
@pytest.mark.parametrize(("text", "result"), LOADS.items(), ids=LOADS)
def test_runs_of_writes_are_repeated_as_a_few(text, result, is_partition, monkeypatch):
    monkeypatch.setattr(history, "LOADED_AT_ONCE", 50)
    world = started()
    leader, first, _ = leader_first(world)
    end = partition(world, [first.member]) if is_partition else delay_overwrites(first)
    for value in (100, 5):
        assert ask(first, "SET", "k", value) == b"OK"
        world.run(0.01)
        load(leader, text, TIMES if value == 5 else 60)
    world.run(3 * is_partition)
    end()
    world.run(2)
    settle(world)
    assert (stored(leader, "k"), ask(leader, "PTTL", "k") > 0) == result
    assert repeated_by(leader) < 100 and differences(world) == []


@pytest.mark.parametrize(
    ("text", "is_set_aside"), [("RPUSH k a", True), ("SET k 1; RENAME k t", False), ("INCR k; PEXPIRE k 0", False)]
)
def test_a_set_is_set_aside_if_too_many_writes_would_be_repeated(text, is_set_aside, monkeypatch):
    monkeypatch.setattr(overtaking, "REPEATED_MOST", 100)
    world = started()
    leader, first, _ = leader_first(world)
    deliver = delay_overwrites(first)
    for key in (b"k", b"quiet"):
        send(first, [b"SET", key, b"5"], "DC_ONE", lambda *_: None)
    world.run(0.01)
    load(leader, text)
    before = stored(leader, "k")
    deliver()
    world.run(2)
    assert (stored(leader, "k"), stored(leader, "quiet")) == (before, b"5")
    assert world.counts["log_incomplete_merges"] == is_set_aside


@pytest.mark.parametrize("is_partition", [False, True], ids=["outbox", "partition"])
def test_only_the_last_of_many_sets_repeats_the_later_writes(is_partition):
    world = started()
    leader, first, _ = leader_first(world)
    ask(leader, "SET", "k", 19, level="DC_QUORUM")
    deliver = partition(world, [first.member]) if is_partition else delay_overwrites(first)
    for value in range(20):
        ask(first, "SET", "k", value)
    world.run(0.01)
    load(leader, "APPEND k 0; INCRBY k -171", 300)
    world.run(3 * is_partition)
    deliver()
    world.run(2)
    assert repeated_by(leader) < 2000 and stored(leader, "k") == b"19"


@pytest.mark.parametrize("targets", [1, 200])
def test_many_copies_get_the_value_of_their_time(targets):
    world = started()
    leader, first, _ = leader_first(world)
    deliver = delay_overwrites(first)
    ask(first, "SET", "k", 1000)
    world.run(0.01)
    for at in range(200):
        ask(leader, Transaction([(b"INCR", b"k"), (b"COPY", b"k", b"t%d" % (at % targets), b"REPLACE")]))
    deliver()
    world.run(2)
    assert [int(stored(leader, f"t{at}")) for at in range(targets)] == list(range(1201 - targets, 1201))
    assert repeated_by(leader) < 1000


@pytest.mark.parametrize("is_partition", [False, True], ids=["outbox", "partition"])
def test_a_set_is_set_aside_if_the_repeated_writes_exceed_the_query_buffer(is_partition):
    world = started()
    leader, first, _ = leader_first(world)
    leader.node._env.transaction_bytes = 10_000
    deliver = partition(world, [first.member]) if is_partition else delay_overwrites(first)
    world.run(2 * is_partition)
    for key in ("k", "quiet"):
        ask(first, "SET", key, 5)
    for _ in range(12):
        ask(leader, "APPEND", "k", "x" * 1000, level="DC_QUORUM")
    deliver()
    world.run(2)
    assert (stored(leader, "k"), stored(leader, "quiet")) == (b"x" * 12_000, b"5")
    assert world.counts["log_incomplete_merges"] == 1
