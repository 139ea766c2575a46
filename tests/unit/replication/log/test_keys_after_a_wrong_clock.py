"""A leader whose clock was ahead gives up the keys with deadlines only if no replica can supply them."""

import pytest

from dynomite_mp.datastore.interface import UNREAD_CLOCK_MS
from dynomite_mp.protocol.log.messages import Decision, Handicap
from dynomite_mp.replication.log.expired_keys import joined_doubts, suppliers
from dynomite_mp.replication.log.ports import Limits
from tests.sim.log.runs import ask, differences, partition, send, settle, started
from tests.sim.log.scripts import conflicts_in, leader_first, partitioned, replica_of, stored
from tests.sim.log.store import Store


def with_expired_leader(seed, missed="INCR other", first_ms=200_000):
    """All nodes are stopped. Only the last one is missing a write."""
    world = started(seed)
    machines = leader, current, behind = leader_first(world)
    for key in "kn":
        ask(leader, "SET", key, 5, "PX", first_ms, level="DC_QUORUM")
    world.run(0.5)
    behind.kill()
    ask(leader, *missed.split(), level="DC_QUORUM")
    current.kill()
    leader.clock_offset_us = 300_000_000
    world.run(2)
    assert [ask(leader, "GET", key) for key in "kn"] == [None, None]
    leader.kill()
    leader.clock_offset_us = 0
    return world, *machines


@pytest.mark.parametrize("is_lost", [False, True])
def test_a_hand_over_waits_for_the_replica_that_has_all_keys(is_lost):
    world, leader, current, behind = with_expired_leader(0, "INCRBY n 10")
    behind.start()
    world.run(2)
    assert ask(behind, "INCR", "n") == 6
    leader.start()
    world.run(3)
    replica_of(leader).decide([current.member]) if is_lost else current.start()
    world.run(4)
    assert [ask(leader, "GET", key, level="DC_QUORUM") for key in "kn"] == [b"5", b"6" if is_lost else b"16"]
    assert replica_of(leader).copy.ballot.has_lost_writes == is_lost


def test_a_reload_waits_for_the_replica_that_has_the_key():
    world, leader, current, behind = with_expired_leader(0, "PEXPIRE n 200000", first_ms=3000)
    world.run(2)
    for machine in leader, behind, current:
        machine.start()
        world.run(3)
    settle(world)
    assert stored(leader, "n") == b"5" and differences(world) == []


@pytest.mark.parametrize("is_lost", [False, True], ids=["returns", "declared lost"])
def test_the_leader_waits_for_an_absent_replica_if_the_other_one_is_empty(is_lost):
    world, leader, current, behind = with_expired_leader(0)
    behind.store = Store()
    leader.start()
    behind.start()
    world.run(3)
    (choice,) = replica_of(leader).diagnosis().choices
    assert list(choice.lost) == [current.member]
    if is_lost:
        replica_of(leader).decide(choice.lost)
    else:
        current.start()
    world.run(4)
    assert ask(leader, "INCR", "other", level="DC_QUORUM") == 2
    assert {stored(one, "k") for one in (leader, behind)} == {None if is_lost else b"5"}


def test_a_leader_that_was_killed_in_a_transaction_checkpoints_no_expired_key():
    world = started()
    leader, *others = leader_first(world)
    ask(leader, "SET", "k", 5, "PX", 200_000, level="DC_QUORUM")
    world.run(0.5)
    others[0].kill()
    ask(leader, "INCR", "other", level="DC_QUORUM")
    send(leader, [b"INCR", b"k"], "DC_QUORUM", lambda *_: None)
    assert world.run(1, lambda: stored(leader, "k") == b"6", every_us=0)
    leader.kill()
    others[1].kill()
    leader.clock_offset_us = 300_000_000
    leader.start()
    world.run(2)
    leader.store.execute([b"GET", b"k"], leader.wall_us() // 1000)
    leader.clock_offset_us = 0
    world.run(1)
    others[0].start()
    world.run(4)
    assert ask(leader, "GET", "k", level="DC_QUORUM") in (b"5", b"6")


@pytest.mark.parametrize(("wrong_ms", "awaited"), [(0, False), (1000, True)])
def test_a_replica_with_an_unread_clock_supplies_one_with_a_wrong_clock(wrong_ms, awaited):
    world = started()
    leader, follower, _ = leader_first(world)
    statuses = {
        leader.member: replica_of(leader).status()._replace(handicap=Handicap.EXPIRED_EARLY),
        follower.member: replica_of(follower).status()._replace(handicap=Handicap.UNREAD_CLOCK),
    }
    found = suppliers(world.shards[0], statuses, Decision(), joined_doubts(wrong_ms, UNREAD_CLOCK_MS), is_cache=False)
    assert found.members == [follower.member] * awaited


@pytest.mark.parametrize("fault", ["absent", "new disk", "power", "both alone"])
def test_writes_that_were_answered_alone_replace_no_value_that_another_replica_has(fault):
    world, leader, current, behind = with_expired_leader(0)
    if fault == "both alone":
        behind.start()
        assert ask(behind, "INCR", "own") == 1
        behind.kill()
    leader.start()
    assert [ask(leader, "INCR", "n"), ask(leader, "SET", "k", "mine", "NX")] == [1, b"OK"]
    current.has_crashed = behind.has_crashed = fault == "power"
    if fault in ("new disk", "both alone"):
        current.store, current.disks = Store(), {}
    behind.start()
    if fault == "both alone":
        world.run(3)
        assert all("clock was ahead" in replica_of(one).diagnosis().reason for one in (leader, behind))
    world.run(3 if fault == "absent" else 0)
    current.start()
    world.run(3)
    settle(world)
    is_reported = any(replica_of(one).copy.ballot.has_lost_writes for one in world.machines.values())
    if fault == "both alone":
        assert is_reported and sum(name[0] == "set aside as a conflict" for name in world.counts) == 2
    else:
        assert (stored(leader, "n"), stored(leader, "k"), is_reported) == (b"6", b"5", False)


@pytest.mark.parametrize("cause", ["corrected clock", "clock still ahead", "overflow", "right clock"])
def test_a_key_that_has_expired_only_at_the_minority_stays(cause):
    world = started(limits=Limits(log_bytes=3000, recent_bytes=1000) if cause == "overflow" else None)
    leader, alone, _ = leader_first(world)
    for key in ("both", "{k}old"):
        ask(leader, "SET", key, "a", "PX", 4000 if cause == "right clock" else 200_000, level="DC_QUORUM")
    ask(leader, "SET", "{k}lasting", "a", level="DC_QUORUM")
    settle(world)
    heal = partition(world, [alone.member])
    world.run(1.5)
    assert [ask(leader, *one.split(), level="DC_QUORUM") for one in ("APPEND both b", "PERSIST both")] == [2, 1]
    writes = "APPEND both c", "RENAME {k}old {k}new", "RENAME {k}lasting {k}moved"
    assert [ask(alone, *one.split()) for one in writes] == [2, b"OK", b"OK"]
    for _ in range(60 if cause == "overflow" else 0):
        ask(alone, "INCR", "filler")
    alone.clock_offset_us = 0 if cause == "right clock" else 300_000_000
    world.run(3)
    assert ask(alone, "EXISTS", "both") == ask(alone, "EXISTS", "{k}new") == 0
    alone.clock_offset_us *= cause == "clock still ahead"
    heal()
    world.run(2)
    alone.clock_offset_us = 0
    settle(world)
    is_wrong = cause != "right clock"
    values = [stored(alone, key) for key in ("both", "{k}old", "{k}lasting", "{k}moved")]
    assert values == [b"ab", b"a" if is_wrong else None, None, b"a"] and not differences(world)
    assert replica_of(alone).copy.ballot.has_lost_writes == bool(alone.lost_writes) == is_wrong


@pytest.mark.parametrize("is_wrong", [False, True], ids=["renewed at the majority", "a deadline from the minority"])
def test_a_value_is_set_aside_before_one_from_after_an_expiry_replaces_it(is_wrong):
    world = started()
    leader, alone, _ = leader_first(world)
    ask(leader, "SET", "{k}", "precious", *(() if is_wrong else ("PX", 4000)), level="DC_QUORUM")
    settle(world)
    heal = partition(world, [alone.member])
    world.run(1.5)
    if is_wrong:
        assert [ask(alone, "RENAME", "{k}", "{k}x"), ask(alone, "PEXPIRE", "{k}x", 200_000)] == [b"OK", 1]
        alone.clock_offset_us = 300_000_000
    else:
        assert [ask(leader, "APPEND", "{k}", "!"), ask(leader, "PERSIST", "{k}")] == [9, 1]
    world.run(3)
    assert ask(alone, "APPEND", "{k}x" if is_wrong else "{k}", "z") == 1
    alone.clock_offset_us = 0
    heal()
    settle(world)
    assert any(name[0] == "set aside as a conflict" and b"precious" in name[1] for name in world.counts)


@pytest.mark.parametrize("renames", [["{k}a {k}c"], ["{k}a {k}b", "{k}b {k}c"]])
@pytest.mark.parametrize("target", ["SET other x", "SET {k}c old", "SET {k}c old PX 200000"])
def test_a_wrong_clock_does_not_affect_the_rename_of_a_key_without_a_deadline(target, renames):
    world, _, alone, heal = partitioned("SET {k}a new", target)
    assert {ask(alone, "RENAME", *one.split()) for one in renames} == {b"OK"}
    alone.clock_offset_us = 300_000_000
    world.run(2)
    alone.clock_offset_us = 0
    heal()
    settle(world)
    assert [stored(alone, "{k}" + name) for name in "abc"] == [None, None, b"new"] and not differences(world)
    assert not replica_of(alone).copy.ballot.has_lost_writes


@pytest.mark.parametrize(
    ("majority", "minority", "both_overflow", "expected", "saved"),
    [
        (["PERSIST {k}"], "RPUSH {k} m", False, [b"old"], b"{k}"),
        (["PERSIST {k}"], "RPUSH {k} m", True, None, b"old"),
        (["PERSIST {k}"], "DEL {k}", False, None, b""),
        (["LPOP {k}", "RPUSH {k} keep"], "RPUSH {k} m", False, None, b"keep"),
        (["SET {k} keep"], "RENAME {k} {k}x", False, None, b"keep"),
    ],
)
def test_an_expiry_destroys_no_value_after_the_log_has_overflowed(majority, minority, both_overflow, expected, saved):
    limits = Limits(log_bytes=3000, recent_bytes=1000)
    world, leader, alone, heal = partitioned("RPUSH {k} old", "PEXPIRE {k} 4000", limits=limits)
    assert all(ask(leader, *one.split(), level="DC_QUORUM") for one in majority) and ask(alone, *minority.split())
    for machine in [alone, *[leader] * both_overflow] * 60:
        ask(machine, "INCR", machine.member)
    world.run(3)
    heal()
    settle(world)
    assert stored(alone, "{k}") == expected and not differences(world)
    assert saved in conflicts_in(world) and bool(saved) == (b"{k}" in conflicts_in(world))


def test_a_renewed_value_is_set_aside_if_it_loses_to_one_that_has_expired():
    limits = Limits(log_bytes=3000, recent_bytes=1000)
    world, leader, alone, heal = partitioned("SET k precious PX 4000", limits=limits)
    assert [ask(alone, "PERSIST", "k"), ask(leader, "APPEND", "k", "!")] == [1, 9]
    for _ in range(60):
        ask(alone, "INCR", "filler")
    world.run(3)
    heal()
    settle(world)
    assert b"precious" in conflicts_in(world)


def test_a_returning_replica_saves_the_keys_that_the_majority_has_expired_early():
    world = started()
    *majority, absent = leader_first(world)
    ask(absent, "SET", "k", "precious", "PX", 200_000, level="DC_QUORUM")
    settle(world)
    absent.kill()
    for offset_us in 300_000_000, 0:
        for machine in majority:
            machine.clock_offset_us = offset_us
            machine.store.execute([b"GET", b"k"], machine.wall_us() // 1000)
        world.run(3)
    absent.start()
    world.run(2)
    settle(world)
    assert stored(absent, "k") is None and b"precious" in conflicts_in(world)
