"""A SET that is answered from an outbox, and that writes at other nodes overtake on its way to the leader."""

import pytest

from dynomite_mp.datastore.redis.watches import FLUSH
from dynomite_mp.protocol.log.messages import AT_MAJORITY
from dynomite_mp.protocol.redis import transactions
from dynomite_mp.replication.log.history import Scan
from tests.sim.log.datacenters import remote_differences, settle_all
from tests.sim.log.runs import FAULTS, Asker, ask, differences, partition, send, settle, started
from tests.sim.log.scripts import leader_first, replica_of, stored

CASES = {
    "increments": ("old", ["INCR k", "INCRBY k 10"], b"16", False),
    "increments of a new key": (None, ["INCR k", "INCR k"], b"7", False),
    "expiry": ("old", ["PEXPIRE k 100000"], b"5", True),
    "expiry of a new key": (None, ["PEXPIRE k 100000"], b"5", True),
    "both": (None, ["INCR k", "PEXPIRE k 100000", "APPEND k 0"], b"60", True),
    "expiry that is undone": (None, ["PEXPIRE k 100000", "INCR k", "PEXPIRE k 200000", "PERSIST k"], b"6", False),
    "deletion": ("old", ["INCR k", "DEL k", "INCR k"], b"1", False),
}


def overtake(world, old, commands):
    leader, first, second = leader_first(world)[:3]
    if old:
        ask(second, "SET", "k", 100, level="DC_QUORUM")
        ask(second, "INCRBY", "k", 1000)  # it has ended before the SET, so it is not repeated
    first.node.outboxes.is_delaying = True
    assert ask(first, "SET", "k", 5) == b"OK"
    for text in commands:
        ask(second, *text.split())
    return leader, first, second


@pytest.mark.parametrize(("old", "commands", "value", "expires"), CASES.values(), ids=CASES)
@pytest.mark.parametrize("remote", [(), [(1, 1)]], ids=["one datacenter", "two"])
def test_later_writes_are_applied_on_top(old, commands, value, expires, remote):
    world = started(remote=remote)
    settle_all(world)
    leader, first, _ = overtake(world, old, commands)
    first.node.outboxes.is_delaying = False
    settle_all(world)
    assert (stored(leader, "k"), ask(leader, "PTTL", "k") > 0) == (value, expires)
    assert (remote_differences if remote else differences)(world) == []


def test_a_later_flush_stays():
    world = started()
    leader, first, second = overtake(world, "old", [])
    second.ask(transactions.unit([b"*"], transactions.TOGETHER, [FLUSH]), [b"*"], True, AT_MAJORITY, Asker(id))
    assert world.run(1, lambda: stored(leader, "k") is None)
    first.node.outboxes.is_delaying = False
    settle(world)
    assert stored(leader, "k") is None


def test_a_new_leader_finds_the_later_writes_in_its_log():
    world = started()
    leader, first, second = overtake(world, "old", ["INCR k", "INCR k"])
    first.kill()
    world.run(3)
    FAULTS["kill"](world, leader)()
    world.run(1)
    first.start()
    settle(world)
    assert stored(second, "k") == b"7" and differences(world) == []


@pytest.mark.parametrize("absence", ["kill", "partition"])
def test_clients_are_served_while_the_leader_reads_its_log_for_a_returning_node(absence, monkeypatch):
    world = started()
    leader, first, second = overtake(world, "old", ["INCR k"])
    if absence == "kill":
        end = FAULTS["kill"](world, first)
    else:
        first.node.outboxes.is_delaying, end = False, partition(world, [first.member])
        world.run(2)
        assert ask(first, "INCR", "n") == 1
    for _ in range(400):
        ask(second, "INCR", "missed", level="DC_QUORUM")
    world.run(3)
    progress, next_entries = [], Scan.next_entries
    log = replica_of(leader).copy.log

    def noted(scan, entries):
        send(leader, (b"INCR", b"other"), "DC_ONE", lambda *_: None)
        progress.append((scan.seq, log.last))
        return next_entries(scan, entries)

    monkeypatch.setattr(Scan, "next_entries", noted)
    end()
    settle(world)
    monkeypatch.undo()
    settle(world)
    assert len({last for _, last in progress}) > 3
    assert stored(second, "k") == b"6" and differences(world) == []
