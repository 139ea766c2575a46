"""The merge rules: both sides of a partition write one key at DC_ONE, and afterwards all replicas hold the result.

Each case runs with either side as the isolated one, and with the leader on either side, because the result must
depend only on the order in time.
"""

import pytest

from dynomite_mp.protocol.log.messages import AT_ANY, MERGE
from dynomite_mp.protocol.log.packing import pack
from dynomite_mp.replication.log.stream import Stream
from tests.kit.operations import Error, Transaction
from tests.sim.log.runs import ask, differences, partition, send, settle, started
from tests.sim.log.scripts import flush, leader_first, stored

CASES = {
    # name: (before the partition; the writes of the sides A and B, in the order of time; the value of k)
    "the later overwrite wins": ("SET k 0", "A SET k a, B SET k b", b"b"),
    "a later deletion wins": ("SET k 0", "A SET k a, B DEL k", None),
    "a later overwrite wins over a deletion": ("SET k 0", "A DEL k, B SET k b", b"b"),
    "an overwrite drops earlier writes": ("SET k 5", "A INCR k, B SET k 20", b"20"),
    "later writes are applied on top of an overwrite": ("SET k 5", "A INCR k, B SET k 20, A INCRBY k 3", b"23"),
    "all increments are added": ("SET k 5", "A INCR k, B INCRBY k 10, A INCR k", b"17"),
    "the earliest SET NX creates the value": ("", "A SET k a NX, B SET k b NX", b"a"),
    "increments survive SET NX on both sides": ("", "A SET k 0 NX, B SET k 0 NX, A INCR k, B INCR k", b"2"),
    "the last write of each field wins": (
        "HSET k same 0 gone 0",
        "A HSET k same a own a gone a, B HSET k same b other b, B HDEL k gone",
        {b"same": b"b", b"own": b"a", b"other": b"b"},
    ),
    "the last write of each member wins": (
        "SADD k x y", "A SREM k x, A SADD k a, B SREM k x y, B SADD k x b", frozenset({b"x", b"a", b"b"}),
    ),
    "a job that both sides pop is removed once": ("RPUSH k 1 2 3", "A LPOP k, B LPOP k", [b"2", b"3"]),
    "pops of different jobs remove both": ("RPUSH k 1 2 3", "A LPOP k, B RPOP k", [b"2"]),
    "equal jobs are removed once for each pop of a side": ("RPUSH k x x x", "A LPOP k, B LPOP k, B LPOP k", [b"x"]),
    "all pushes are kept": ("RPUSH k 1", "A LPUSH k a, B RPUSH k b, B LPOP k", [b"a", b"b"]),
    "without a rule the later side's value wins": ("SET k 0", "A APPEND k a, B APPEND k b", b"0b"),
    "of different types the later one wins": ("", "A RPUSH k a, B HSET k f b", {b"f": b"b"}),
    "a copy survives an overwrite of its source": ("SET o 1", "A COPY o k, B SET o 2", b"1"),
    "a copy does not undo writes of its source": ("SET k 1", "A INCR k, B COPY k o", b"2"),
    "a copy that does nothing undoes nothing": ("SET k 1, SET o 5", "A INCR k, B COPY o k", b"2"),
    "MSETNX keeps the last value of a repeated key": ("", "A MSETNX k 1 k 2", b"2"),
    "a later PERSIST wins": ("SET k v", "A PEXPIRE k 20000, B PEXPIRE k 9000, B PERSIST k", b"v"),
    "a later expiry wins": ("SET k v PX 600000", "A PERSIST k, B PEXPIRE k 9000", None),
    "a renewal brings back a key that has expired on the other side": (
        "HSET k f 1, PEXPIRE k 2800", "A PEXPIRE k 600000", {b"f": b"1"},
    ),
    "an emptied key has lost its deadline": (
        "", "A RPUSH k x, A PEXPIRE k 900, A LPOP k, A LPUSH k a, B RPUSH k a", [b"a", b"a"],
    ),
    "RENAME replaces an earlier deadline": ("SET k 0, SET o 1", "A PEXPIRE k 500, B RENAME o k", b"1"),
    "RENAME replaces an earlier value that has expired": ("SET o 1", "A SET k 0 PX 500, B RENAME o k", b"1"),
    "a key that stays empty has lost its deadline": ("", "A RPUSH k x, A PEXPIRE k 900, A LPOP k, B RPUSH k b", [b"b"]),
    "a pop that leaves an element keeps the deadline": ("RPUSH k x y", "A PEXPIRE k 900, A LPOP k, B RPUSH k b", None),
    "RENAME takes its side's increments along": ("", "A INCRBY k 100, A RENAME k o, B INCR k", b"1"),
    "RENAME replaces its side's pushes": ("RPUSH o n", "A RPUSH k a, A RENAME o k, B RPUSH k b", [b"b"]),
    "a late write does not bring back a key that has expired": ("SET k 1 PX 2800", "A INCR k", None),
}  # fmt: skip


def run(machine, text):
    reply = ask(machine, *text.split())
    assert not isinstance(reply, Error), (text, reply)
    machine.world.run(0.05)


@pytest.mark.parametrize("isolated", "AB")
@pytest.mark.parametrize("place", range(2), ids=["leader", "follower"])
@pytest.mark.parametrize("name", CASES)
def test_both_sides_end_with_the_merged_value(name, place, isolated):
    before, writes, merged = CASES[name]
    world = started()
    minority, majority = leader_first(world)[place], leader_first(world)[2]
    for text in filter(None, before.split(", ")):
        run(majority, text)
    heal = partition(world, [minority.member])
    world.run(2)
    for text in writes.split(", "):
        run(minority if text[0] == isolated else majority, text[2:])
    world.run(1)
    heal()
    settle(world)
    world.now_us += 30_000_000  # past the short deadlines
    assert differences(world) == []
    assert stored(minority, "k") == merged


@pytest.mark.parametrize(
    ("texts", "merged"),
    [("SADD k a, RENAME k o, SADD k c", {b"b", b"c"}), ("SADD k a, SUNIONSTORE k k o", {b"a", b"b"})],
)
def test_only_the_writes_that_a_transaction_has_replaced_are_left_out(texts, merged):
    world = started()
    majority, _, minority = leader_first(world)
    heal = partition(world, [minority.member])
    world.run(2)
    commands = tuple(tuple(text.encode().split()) for text in texts.split(", "))
    send(minority, Transaction(commands), "DC_ONE", lambda *_: None)
    world.run(1)
    run(majority, "SADD k b")
    heal()
    settle(world)
    assert stored(minority, "k") == merged


UNION = (b"SUNIONSTORE", b"k", b"brief", b"source")
EXPIRING = (b"SCARD", b"source"), (b"SADD", b"brief", b"x"), (b"PEXPIRE", b"brief", b"50"), UNION
LOGGED_AS_VALUES = {"slow": (UNION, 2_700_000), "a deadline passes": (Transaction(EXPIRING), 200_000)}


@pytest.mark.parametrize("is_isolated", [True, False], ids=["minority", "majority"])
@pytest.mark.parametrize("name", LOGGED_AS_VALUES)
def test_a_command_that_is_logged_as_values_does_not_undo_writes_of_its_source(name, is_isolated):
    asked, busy_us = LOGGED_AS_VALUES[name]
    world, replies = started(), []
    _, minority, majority = leader_first(world)
    run(majority, "SADD source old")
    heal = partition(world, [minority.member])
    world.run(2)
    run(majority if is_isolated else minority, "SADD source new")
    for machine in (one for one in world.machines.values() if (one is minority) == is_isolated):
        machine.pause_store(True)
        world.at(busy_us, machine.pause_store, False)
    send(minority if is_isolated else majority, asked, "DC_ONE", lambda _, reply: replies.append(reply))
    assert world.run(5, lambda: replies)
    heal()
    settle(world)
    assert differences(world) == []
    assert (stored(minority, "source"), stored(minority, "k") - {b"x"}) == ({b"old", b"new"}, {b"old"})


@pytest.mark.parametrize("place", range(2), ids=["elected", "isolated"])
def test_a_flush_is_not_acknowledged_without_a_majority_because_it_cannot_be_merged(place):
    world = started()
    minority = leader_first(world)[place]
    run(minority, "SADD k old")
    heal = partition(world, [minority.member])
    world.run(2 * place)
    assert b"outcome unknown" in flush(minority, AT_ANY)
    assert ask(minority, "SADD", "later", "new") == 1
    heal()
    settle(world)
    assert differences(world) == [] and (stored(minority, "k"), stored(minority, "later")) == ({b"old"}, {b"new"})
    assert b"OK" in flush(minority, AT_ANY)


@pytest.mark.parametrize("racks", [2, 3])
def test_racks_that_were_all_isolated_are_all_merged(racks):
    world = started(racks=racks)
    heals = [partition(world, [member]) for member in world.machines]
    world.run(2)
    for machine in world.machines.values():
        assert (ask(machine, "INCR", "n"), ask(machine, "SADD", "set", machine.member)) == (1, 1)
    for heal in heals:
        heal()
        world.run(0.3)
    settle(world)
    assert differences(world) == []
    assert (stored(machine, "n"), len(stored(machine, "set"))) == (b"%d" % racks, racks)


def test_a_long_partition_is_merged_in_parts_of_bounded_size(monkeypatch):
    flying, original = [], Stream.send

    def noting(stream, fresh):
        flying.append(sum(len(pack(one.payload)) for one in stream.sent.values() if one.kind == MERGE))
        original(stream, fresh)

    monkeypatch.setattr(Stream, "send", noting)
    world = started()
    minority = leader_first(world)[1]
    heal = partition(world, [minority.member])
    world.run(2)
    for at in range(300):
        assert ask(minority, "RPUSH", "k", f"{at:10000}") == at + 1
    heal()
    settle(world)
    assert differences(world) == []
    assert [int(element) for element in stored(leader_first(world)[0], "k")] == list(range(300))
    assert 0 < max(flying) < 500_000
