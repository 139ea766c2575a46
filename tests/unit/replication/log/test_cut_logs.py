"""A replica whose log has lost entries that only it had, in the simulator."""

import pytest

from dynomite_mp.replication.log.ports import Limits
from tests.sim.log.runs import FAULTS, ask, partition, send, settle, started
from tests.sim.log.scripts import leader_first, replica_of, stored
from tests.unit.replication.log.test_recovery import QUORUM, replace_disk


@pytest.mark.parametrize("lost", [1, 3, 6])
@pytest.mark.parametrize("alone_s", [0, 3])
def test_a_minority_whose_log_has_lost_its_end_sets_those_keys_aside(lost, alone_s):
    world = started()
    a, _, c = leader_first(world)
    ask(a, "MSET", "deleted", 1, "changed", 1, **QUORUM)
    heal = partition(world, [c.member])
    world.run(3)
    for number in range(6):
        assert ask(c, "INCR", f"k{number}", level="DC_ONE") == 1
    ask(a, "DEL", "deleted", **QUORUM)
    ask(a, "INCR", "changed", **QUORUM)
    c.kill()
    c.disk(world.shards[0]).records("entries").items[-lost:] = [(b"damaged", 1)]
    c.start()
    world.run(alone_s)
    heal()
    settle(world)
    assert [stored(a, f"k{number}") for number in range(6)] == [b"1"] * (6 - lost) + [None] * lost
    assert world.counts["log_incomplete_merges"]
    aside = sorted(name[1].split(b"\r\n")[4] for name in world.counts if name[0] == "set aside")
    assert aside == [b"k%d" % number for number in range(6 - lost, 6)]
    conflicts = sorted(name[1].split(b"\r\n")[4] for name in world.counts if name[0] == "set aside as a conflict")
    assert conflicts == [b"changed", b"deleted"] and replica_of(c).copy.ballot.has_lost_writes
    assert (stored(c, "deleted"), stored(c, "changed")) == (None, b"2")


@pytest.mark.parametrize("gap", ["damage", "overflow", "overflow of the table"])
@pytest.mark.parametrize("is_written_again", [False, True])
def test_a_gap_in_the_log_merges_no_part_of_an_uncommitted_write(gap, is_written_again):
    world = started(limits=None if gap == "damage" else Limits(log_bytes=3000, recent_bytes=500))
    old, other, _ = leader_first(world)
    ask(old, "MSET", "x", 1, "y", 1, **QUORUM)
    heal = partition(world, [old.member])
    send(old, (b"MSET", b"x", b"2", b"y", b"2"), "DC_QUORUM", lambda *_: None)
    world.run(7)
    assert stored(old, "x") == b"2"
    if is_written_again:
        assert ask(old, "INCRBY", "x", 100, level="DC_ONE") == 102
    for number in range(200):
        assert ask(old, "INCR", f"k{number}" if "table" in gap else "k", level="DC_ONE") > 0
    ask(other, "INCRBY", "y", 10, **QUORUM)
    world.run(2)
    if gap == "damage":
        old.kill()
        old.disk(world.shards[0]).records("entries").items[-5] = (b"damaged", 1)
        old.start()
    heal()
    settle(world)
    assert world.counts["log_incomplete_merges"]
    assert [stored(old, key) for key in "xy"] == [b"101" if is_written_again and gap == "damage" else b"1", b"11"]


@pytest.mark.parametrize("gap", ["lost datastores", "overflow", "overflow of the table"])
def test_a_gap_in_the_majoritys_log_lets_no_write_undo_a_later_one_or_vanish(gap):
    world = started(limits=Limits(log_bytes=3000, recent_bytes=500) if "overflow" in gap else None)
    *majority, minority = leader_first(world)
    ask(minority, "SET", "shared", 1, **QUORUM)
    heal = partition(world, [minority.member])
    world.run(3)
    ask(minority, "INCR", "n", level="DC_ONE")
    ask(minority, "MSET", "only", 1, level="DC_ONE")
    world.run(1)
    ask(majority[0], "SET", "n", 500, **QUORUM)
    for number in range(200):
        ask(majority[0], "INCR", f"k{number}" if "table" in gap else "k", **QUORUM)
    for machine in majority if gap == "lost datastores" else ():
        FAULTS["store_empty"](world, machine)()
        world.run(4)
    world.run(2)
    heal()
    settle(world)
    aside = [name[1].split(b"\r\n")[4] for name in world.counts if name[0] == "set aside"]
    assert stored(minority, "n") == b"500"
    assert (stored(minority, "only"), aside) == ((None, [b"n", b"only"]) if "table" in gap else (b"1", []))


def test_an_overflow_of_the_majoritys_log_sets_aside_only_the_keys_that_both_sides_wrote():
    world = started(limits=Limits(log_bytes=3000, recent_bytes=500))
    majority, _, minority = leader_first(world)
    ask(minority, "SET", "shared", 1, **QUORUM)
    heal = partition(world, [minority.member])
    world.run(3)
    ask(majority, "MSET", "earlier", 5, "replaced", 5, **QUORUM)
    for text in "MSET both 10 only 10", "INCR only", "INCR both":
        ask(minority, *text.split(), level="DC_ONE")
    for _ in range(200):
        ask(majority, "INCR", "both", **QUORUM)
    for text in "INCR earlier", "SET replaced 10", "INCR replaced":
        ask(minority, *text.split(), level="DC_ONE")
    world.run(2)
    heal()
    settle(world)
    assert [stored(minority, key) for key in ("both", "only", "earlier", "replaced")] == [b"200", b"11", b"6", b"11"]
    aside = [name[1].split(b"\r\n")[4] for name in world.counts if name[0] == "set aside"]
    assert aside == [b"both"] * 2


def test_foreign_datastores_that_cost_the_majority_are_named():
    world = started()
    leader, *others = leader_first(world)
    ask(leader, "SET", "k", 1, **QUORUM)
    for machine in others:
        replace_disk(machine)
        machine.store.keys.values[b"foreign"] = b"1"
        machine.start()
    world.run(5)
    stuck = replica_of(leader).diagnosis()
    assert "not from this cluster" in stuck.reason and set(stuck.waits_for) == {one.member for one in others}


def test_a_request_that_both_sides_have_executed_counts_once_after_an_overflow():
    world = started(limits=Limits(log_bytes=3000, recent_bytes=500))
    leader, _, minority = leader_first(world)
    ask(leader, "RPUSH", "jobs", "j", "j", "j", **QUORUM)
    send(minority, (b"INCR", b"n"), "DC_ONE", lambda *_: None)
    assert world.run(1, lambda: stored(leader, "n"), every_us=0)
    heal = partition(world, [minority.member])
    world.run(3)
    assert [ask(one, "LPOP", "jobs", level="DC_ONE") for one in (leader, minority)] == [b"j"] * 2
    for _ in range(200):
        ask(leader, "INCR", "other", **QUORUM)
    world.run(2)
    heal()
    settle(world)
    assert (stored(leader, "n"), len(stored(leader, "jobs"))) == (b"1", 2)
    assert [name[1].split(b"\r\n")[4] for name in world.counts if name[0] == "set aside"] == [b"n", b"jobs"]


def test_foreign_keys_stay_after_damage_to_a_log_that_never_had_an_entry():
    world = started()
    leader, _, machine = leader_first(world)
    ask(leader, "SET", "k", 1, **QUORUM)
    replace_disk(machine)
    machine.store.keys.values[b"foreign"] = b"1"
    machine.start()
    assert world.run(5, lambda: replica_of(machine).copy.ballot.log_id)
    machine.kill()
    machine.disks[world.shards[0].name].logs["entries"].items.append((bytes(64), 1))
    machine.start()
    world.run(5)
    assert stored(machine, "foreign") == b"1" and "FLUSHALL" in replica_of(machine).trouble


@pytest.mark.parametrize("gap", ["entries", "all files", "overflow"])
def test_a_minority_that_has_lost_its_ballot_keeps_or_saves_what_it_has_answered_alone(gap):
    world = started(limits=Limits(log_bytes=3000, recent_bytes=500) if gap == "overflow" else None)
    a, _, c = leader_first(world)
    ask(a, "SET", "before", 1, **QUORUM)
    heal = partition(world, [c.member])
    world.run(3)
    assert ask(c, "INCR", "k") == 1
    for _ in range(100 * (gap == "overflow")):
        ask(c, "INCR", "filler")
    world.run(2)
    c.kill()
    disk = c.disk(world.shards[0])
    disk.files["ballot"] = b"damaged"
    if gap == "entries":
        disk.records("entries").reset(0)
    elif gap == "all files":
        c.disks = {}
    heal()
    c.start()
    settle(world)
    is_saved = any(name[0].startswith("set aside") and b"\r\nk\r\n" in name[1] for name in world.counts)
    assert stored(a, "k") == b"1" if gap == "overflow" else is_saved and replica_of(c).copy.ballot.has_lost_writes
