"""The log starts from datastores that already have keys, as after an upgrade, while clients write."""

import pytest

from dynomite_mp.protocol.log.messages import AT_MAJORITY
from dynomite_mp.replication.copy import Goal
from dynomite_mp.replication.log import hand_over
from dynomite_mp.replication.log.ports import Limits
from tests.sim.log.datacenters import remote_differences, settle_all
from tests.sim.log.runs import FAULTS, ask, differences, settle
from tests.sim.log.scripts import flush, leader_first, replica_of, stored
from tests.sim.log.store_commands import COMMANDS
from tests.sim.log.world import UNIX_START_US, World

KEYS = 300


def store(machine, *words):
    machine.store.execute([str(word).encode() for word in words], UNIX_START_US // 1000)


def filled(world):
    for machine in world.machines.values():
        for number in range(KEYS):
            store(machine, "SET", f"k{number}", 5)
    return list(world.machines.values())


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(hand_over, "KEYS_AT_ONCE", 5)


@pytest.mark.parametrize("seed", range(3))
def test_quorum_writes_go_on_while_the_replicas_merge_their_keys(seed):
    world = World(seed, 3)
    first, second, third = filled(world)
    store(second, "SET", "k0", "other")
    store(third, "SET", "only here", "kept")
    world.limits = Limits(preferred=[second.member, first.member])
    world.start()
    assert ask(first, "INCR", "k1", level="DC_QUORUM") == 6
    assert leader_first(world)[0] is second and replica_of(first).status().has_prior_keys
    assert ask(first, "GET", "k0") == b"other"
    deleted = 0
    while replica_of(first).status().has_prior_keys or replica_of(third).status().has_prior_keys:
        deleted += ask(third, "DEL", f"k{KEYS - 1 - deleted}", level="DC_QUORUM")
    settle(world)
    assert deleted > 1 and differences(world) == [] and not world.counts["log_full_syncs"]
    assert [stored(third, key) for key in ("k0", "k1", "only here")] == [b"other", b"6", b"kept"]
    assert len(world.contents(world.shards[0])[first.member]) == KEYS + 1 - deleted


@pytest.mark.parametrize("place", range(2), ids=["leader", "follower"])
@pytest.mark.parametrize("seed", range(2))
def test_no_key_is_lost_when_a_replica_is_killed_before_the_keys_are_merged(seed, place):
    world = World(seed, 3, limits=Limits(has_prior_keys=not place))  # only after fan-out do they replace the leader
    for machine in filled(world):
        store(machine, "SET", machine.member, "own")
    world.start()
    assert ask(leader_first_soon(world)[2], "INCR", "k1", level="DC_QUORUM") == 6
    machines = leader_first(world)
    end = FAULTS["kill"](world, machines[place])
    assert ask(machines[2], "INCR", "k1", level="DC_QUORUM") == 7
    end()
    settle(world)
    assert differences(world) == [] and stored(machines[place], "k1") == b"7"
    assert [stored(machines[2], member) for member in world.machines] == [b"own"] * 3


def merging(world):
    """Start, and return the leader and a follower that has begun to take the leader's values."""
    world.start()
    leader, follower, _ = leader_first_soon(world)
    assert world.run(5, lambda: replica_of(follower)._copier.goal is Goal.MERGE, every_us=0)
    return leader, follower


@pytest.mark.parametrize("command", [("RENAME", "k{}", "a{}"), ("COPY", "k{}", "a{}"), ("SREM", "s{}", "all")])
def test_a_write_on_a_key_that_a_follower_has_not_merged_leaves_equal_replicas(command):
    world = World(0, 3)
    for machine in filled(world):
        for number in range(KEYS):
            store(machine, "SET", f"k{number}", machine.member)
            store(machine, "SADD", f"s{number}", "all", *[machine.member][: machine.member != min(world.machines)])
    world.limits = Limits(preferred=[min(world.machines)])
    leader, follower = merging(world)

    def is_midway():
        return sum(stored(follower, f"k{number}") == leader.member.encode() for number in range(KEYS)) >= KEYS // 4

    assert world.run(5, is_midway, every_us=0)
    follower.pause_store(True)
    for number in range(40):
        assert ask(leader, *(word.format(number) for word in command), level="DC_QUORUM") in (1, b"OK", "OK")
    follower.pause_store(False)
    settle(world)
    assert differences(world) == []


@pytest.mark.parametrize("seed", range(3))
def test_keys_that_a_follower_has_read_before_a_flush_do_not_return(seed):
    world = World(seed, 3)
    filled(world)
    world.start()
    leader = leader_first_soon(world)[0]
    assert ask(leader, "INCR", "k1", level="DC_QUORUM") == 6
    flush(leader, AT_MAJORITY)
    settle(world)
    assert [stored(one, f"k{key}") for one in world.machines.values() for key in range(KEYS)] == [None] * 3 * KEYS


def test_a_prior_key_arrives_although_the_leader_cannot_read_its_dump(monkeypatch):
    world, restore = World(0, 3), COMMANDS[b"RESTORE"]
    first, second, _ = filled(world)
    store(second, "SET", "only here", "kept")
    world.limits = Limits(preferred=[first.member])

    def refusing(keys, key, *words):
        is_native = key == b"only here" and b"REPLACE" not in words  # a simulated value is portable only as a RESTORE
        return b"-ERR DUMP payload version\r\n" if is_native else restore(keys, key, *words)

    monkeypatch.setitem(COMMANDS, b"RESTORE", refusing)
    world.start()
    settle(world)
    assert [stored(one, "only here") for one in world.machines.values()] == [b"kept"] * 3


def leader_first_soon(world):
    assert world.run(5, lambda: world.leader_of(world.shards[0]) is not None)
    return leader_first(world)


def test_an_empty_replica_does_not_serve_while_another_waits_with_its_keys():
    world = World(0, 3)
    first, second, third = world.machines.values()
    store(first, "SET", "k", "v")
    first.start()
    second.start()
    world.run(3)
    assert "nothing was executed" in ask(second, "GET", "k").text
    third.start()
    settle(world)
    assert ask(second, "GET", "k") == b"v"


def test_writes_from_before_two_datacenters_meet_reach_keys_that_both_have():
    world = World(0, 1, remote=[(1, 1)])
    one, other = filled(world)
    world.start()
    assert (ask(one, "INCR", "k1"), ask(other, "INCR", "k2"), ask(one, "DEL", "k3")) == (6, 6, 1)
    settle_all(world)
    assert remote_differences(world) == []
    assert [stored(other, key) for key in ("k1", "k2", "k3")] == [b"6", b"6", None]


def test_a_list_that_the_leader_has_emptied_does_not_return_from_a_replica_with_a_longer_one():
    world = World(0, 3)
    first, second, _ = filled(world)
    store(first, "RPUSH", "z in the log", "a")
    for key in "z in the log", "z before", "z kept":
        store(second, "RPUSH", key, "a", "b")
    world.limits = Limits(preferred=[first.member], current_keys={b"z before"})
    world.start()
    assert ask(first, "LPOP", "z in the log", level="DC_QUORUM") == b"a"
    settle(world)
    assert differences(world) == []
    assert [ask(second, "LPOP", key) for key in ("z in the log", "z before", "z kept")] == [None, None, b"a"]


@pytest.mark.parametrize("others", [0, 3], ids=["empty", "few keys"])
@pytest.mark.parametrize("is_lost", [False, True])
def test_a_shard_waits_for_the_only_replica_with_the_first_leaders_keys(others, is_lost):
    world = World(0, 3)
    founder, *followers = world.machines.values()
    for machine in world.machines.values():
        for number in range(KEYS if machine is founder else others):
            store(machine, "SET", f"k{number}", 5)
    world.limits = Limits(preferred=[founder.member])
    world.start()
    assert world.run(5, lambda: world.counts["log_synced_keys"], every_us=0)
    founder.kill()
    world.run(3)
    assert world.leader_of(world.shards[0]) is None
    assert replica_of(followers[0]).diagnosis().waits_for == [founder.member]
    if is_lost:
        replica_of(followers[0]).force_election()
        assert world.run(5, lambda: world.leader_of(world.shards[0]))
    founder.start()
    settle(world)
    assert not differences(world) and len(world.contents(world.shards[0])[founder.member]) == KEYS


def test_a_hand_over_repeats_a_page_that_the_network_has_lost():
    world = World(0, 3)
    filled(world)
    world.start()
    leader, follower, _ = leader_first_soon(world)
    assert world.run(5, lambda: replica_of(follower).copy.log.last > 3, every_us=0)
    world.cut.add((follower.member, leader.member))
    world.run(0.05)
    world.cut.clear()
    settle(world)
    assert not differences(world) and world.counts["log_elections"] == 1


@pytest.mark.parametrize("recent_bytes", [500, 1 << 20])
def test_a_snapshot_from_the_merge_brings_no_deleted_key_back(recent_bytes):
    world = World(0, 3, limits=Limits(recent_bytes=recent_bytes))
    filled(world)
    leader, follower = merging(world)
    snapshot = follower.store.snapshot()
    settle(world)
    assert [ask(leader, "DEL", f"k{number}", level="DC_QUORUM") for number in range(30)] == [1] * 30
    world.run(3)
    follower.kill()
    world.run(0.1)
    follower.disks, follower.store.keys = {}, snapshot
    follower.start()
    settle(world)
    assert not differences(world) and len(world.contents(world.shards[0])[leader.member]) == KEYS - 30


def test_keys_return_that_the_leaders_clock_has_expired_during_the_merge():
    world = World(0, 3)
    for machine in filled(world):
        for number in range(KEYS):
            store(machine, "PEXPIRE", f"k{number}", 100_000)
    world.start()
    leader, *_ = leader_first_soon(world)
    world.run(0.02)
    leader.clock_offset_us = 200_000_000
    leader.store.execute([b"SCAN", b"0"], leader.wall_us() // 1000)
    world.run(1)
    leader.clock_offset_us = 0
    world.run(3)
    settle(world)
    assert not differences(world) and len(world.contents(world.shards[0])[leader.member]) == KEYS


@pytest.mark.parametrize("at", [0, 1], ids=["the first leader", "a follower"])
def test_the_loss_of_unmerged_keys_is_reported(at):
    world = World(0, 3)
    founder, *_ = machines = list(world.machines.values())
    victim = machines[at]
    for machine in world.machines.values():
        for number in range(KEYS if machine in (founder, victim) else 3):
            store(machine, "SET", f"k{number}", 5)
    world.limits = Limits(preferred=[founder.member])
    world.start()
    assert world.run(5, lambda: world.counts["log_synced_keys"], every_us=0)
    victim.kill()
    world.run(1)
    store(victim, "FLUSHDB")
    victim.start()
    settle(world)
    assert any(replica_of(one).copy.ballot.has_lost_writes for one in world.machines.values())
