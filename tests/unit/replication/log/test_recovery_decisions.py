"""Elections and merges when the replicas know little: lost members, two clocks, old outboxes and empty disks."""

import pytest

from dynomite_mp.protocol.log.messages import Role
from dynomite_mp.protocol.redis.requests import request
from tests.sim.log.runs import FAULTS, ask, differences, partition, send, settle, started
from tests.sim.log.scripts import delay_overwrites, leader_first, replica_of, stored
from tests.sim.log.store_commands import Keys
from tests.sim.log.world import Machine
from tests.unit.replication.log.test_recovery import (
    KEYS,
    QUORUM,
    SHORT_LOG,
    count_of,
    lose_position,
    replace_disk,
    until_half_synced,
    write,
)

HOUR_US = 3_600_000_000


@pytest.fixture
def world():
    world = started()
    write(leader_first(world)[0], 20, "PX", 600_000, prefix="session")
    yield world
    settle(world)
    assert differences(world) == []


def expire_by_own_clock(machine):
    machine.store.execute([b"SCAN", b"0"], machine.wall_us() // 1000)


@pytest.mark.parametrize("seed", range(12))
def test_a_stopping_leader_is_followed_by_one_election(seed):
    world = started(seed)
    leader, *others = leader_first(world)
    leader.leave()
    world.run(1)
    assert world.counts["log_elections"] == 2 and any(replica_of(one).status().term for one in others)


def test_a_dropped_follower_of_an_idle_shard_rejoins_within_a_few_heartbeats(world):
    leader, follower, _ = leader_first(world)
    follower.pause(True)
    ask(leader, "INCR", "n", **QUORUM)
    follower.pause(False)
    assert follower.member not in replica_of(leader).role.in_sync
    assert world.run(0.3, lambda: follower.member in replica_of(leader).role.in_sync)


def test_a_lost_member_counts_only_when_no_replica_has_that_decision_any_more(world):
    a, b, c = leader_first(world)
    c.kill()
    world.run(1)
    replica_of(a).decide([c.member])
    world.run(0.5)
    b.kill()
    c.start()
    world.run(3)
    assert "nothing was executed" in ask(a, "INCR", "n", **QUORUM).text and b.member in replica_of(c).trouble
    b.start()
    settle(world)
    assert not any(replica_of(one).copy.ballot.decision.lost for one in (a, b, c))


def test_of_two_replicas_the_one_whose_clock_is_ahead_does_not_lead(world):
    a, b, c = leader_first(world)
    c.kill()
    a.kill()
    a.clock_offset_us = HOUR_US
    expire_by_own_clock(a)
    a.start()
    world.run(3)
    assert ask(b, "SET", "session1", "again", "NX", **QUORUM) is None and "clock" in replica_of(a).trouble
    a.clock_offset_us = 0
    c.start()
    settle(world)
    assert count_of(a, b"session") == 20


@pytest.mark.parametrize("racks", [2, 3])
def test_two_replicas_that_each_led_alone_have_different_epochs(racks):
    world = started(racks=racks)
    machines = leader_first(world)
    for machine in machines:
        machine.kill()
    for machine in machines[:2]:
        machine.start()
        world.run(1)
        replica_of(machine).force_election()
        world.run(1)
        assert replica_of(machine).status().term > 0 and ask(machine, "INCR", machine.member) == 1
        machine.kill()
    world.start()
    settle(world)
    assert differences(world) == [] and b"1" in [stored(machine, one.member) for one in machines[:2]]


@pytest.mark.parametrize("step_us", [3_000_000, -3_000_000])
def test_two_racks_of_two_nodes_serve_when_the_clocks_of_one_rack_step(step_us):
    world = started(racks=2, nodes_per_rack=2)
    world.run(1)
    machines = list(world.machines.values())
    for machine in machines[:2]:
        machine.clock_offset_us = step_us
    world.run(2)
    assert ask(machines[0], "INCR", "n", **QUORUM) == 1
    assert ["clock" in replica_of(one).trouble for one in machines] == [True, True, False, False]


@pytest.mark.parametrize("keeps_files", [False, True], ids=["new disk", "empty datastore"])
def test_a_set_nx_at_a_replica_without_the_key_does_not_reset_a_counter(world, keeps_files):
    leader, _, victim = leader_first(world)
    ask(leader, "SET", "n", 1000, **QUORUM)
    disks = victim.disks
    replace_disk(victim)
    victim.disks = disks if keeps_files else {}
    heal = partition(world, [victim.member])
    victim.start()
    world.run(2)
    for machine, level in ((victim, "DC_ONE"), (leader, "DC_QUORUM")):
        ask(machine, "SET", "n", 0, "NX", level=level)
        ask(machine, "INCR", "n", level=level)
    heal()
    settle(world)
    assert stored(leader, "n") == b"1002"


def test_of_two_replicas_the_one_whose_clock_falls_behind_does_not_lead():
    world = started(racks=2)
    _, follower = leader_first(world)
    world.run(1)
    follower.clock_offset_us = -HOUR_US
    world.run(3)
    assert world.counts["log_elections"] == 1 and "behind" in replica_of(follower).trouble


def test_an_empty_replica_with_another_clock_does_not_displace_the_survivor():
    world = started(racks=2)
    survivor, other = leader_first(world)
    assert ask(survivor, "INCR", "n", **QUORUM) == 1
    survivor.kill()
    replace_disk(other)
    other.clock_offset_us = -3_000_000
    world.start()
    world.run(3)
    assert ask(other, "INCR", "n") == 2


def test_a_follower_catches_up_while_writes_of_several_keys_spread_its_dirty_keys():
    world = started(limits=SHORT_LOG._replace(log_bytes=1 << 30))
    leader, _, victim = leader_first(world)
    names = [f"{{k}}{number}" for number in range(4)]
    for name in ("{k}source", *names):
        ask(leader, "SADD", name, "member", **QUORUM)

    def copy(number=0):
        send(leader, (b"SUNIONSTORE", names[number % 4].encode(), b"{k}source"), "DC_QUORUM", lambda *_: None)
        world.at(200, copy, number + 1)

    copy()
    replica_of(victim).reload([b"{k}0"])
    world.run(0.002)
    assert world.run(0.2, lambda: not replica_of(victim).copy.dirty, every_us=0)


def test_a_lone_survivor_goes_on_when_its_clock_is_corrected(world):
    survivor, *others = leader_first(world)
    ends = [FAULTS["kill"](world, one) for one in others]
    world.run(1)
    for machine in (survivor, *others):
        machine.clock_offset_us = 5_000_000
    world.run(1)
    assert ask(survivor, "INCR", "n") == 1
    for end in ends:
        end()


def test_a_clock_step_just_before_a_stop_costs_no_key(world):
    _, victim, _ = leader_first(world)
    replica_of(victim).is_resting = True  # so it stores no record
    victim.clock_offset_us = HOUR_US
    world.run(0.3)
    expire_by_own_clock(victim)
    victim.kill()
    victim.clock_offset_us = 0
    victim.start()
    settle(world)
    assert count_of(victim, b"session") == 20


def test_a_follower_compares_no_keys_with_a_leader_whose_clock_was_ahead(world):
    a, b, c = leader_first(world)
    for machine in (a, b):
        machine.clock_offset_us = HOUR_US
        world.run(0.15)
        expire_by_own_clock(machine)
        machine.clock_offset_us = 0
    settle(world)
    assert [count_of(one, b"session") for one in (a, b, c)] == [20] * 3


def test_a_replica_without_its_entries_and_its_datastore_counts_in_no_clean_election(world):
    a, b, c = leader_first(world)
    c.kill()
    ask(a, "INCR", "n", **QUORUM)
    a.kill()
    FAULTS["store_empty"](world, b)()
    b.kill()
    (disk,) = b.disks.values()
    disk.logs["entries"].reset(0)
    b.start()
    c.start()
    world.run(3)
    a.start()
    settle(world)
    assert stored(c, "n") == b"1"


def test_an_outbox_undoes_no_write_that_the_leader_has_no_record_of():
    world = started(limits=SHORT_LOG)
    first, second, victim = leader_first(world)
    world.run(1)
    delay_overwrites(victim)
    assert ask(victim, "SET", "k", "old") == b"OK"
    victim.kill()
    ask(first, "SET", "k", "new", **QUORUM)
    world.run(6)
    for machine in (second, first):  # a sync takes the log and the table
        lose_position(machine)
        machine.start()
        for one in (first, second):
            replica_of(one).decide([victim.member])
        world.run(3)
    victim.start()
    settle(world)
    assert stored(first, "k") == b"new" and world.counts["log_incomplete_merges"]
    assert world.counts["set aside", request("SET", "k", "old")] == 1


def test_writes_at_replicas_that_began_empty_are_added_to_the_survivors_values(world):
    survivor, *others = leader_first(world)
    ask(survivor, "APPEND", "text", "old", **QUORUM)
    ask(survivor, "SADD", "{s}all", "old", **QUORUM)
    for machine in others:
        replace_disk(machine)
    heal = partition(world, [survivor.member])
    for machine in others:
        machine.start()
    world.run(2)
    assert ask(others[0], "APPEND", "text", "new") == 3
    for text in ("SADD {s}some x", "SUNIONSTORE {s}all {s}all {s}some", "SADD {s}own y", "SUNIONSTORE {s}own {s}some"):
        assert ask(others[0], *text.split()) == 1
    heal()
    settle(world)
    assert stored(survivor, "text") == b"oldnew"
    assert (set(stored(survivor, "{s}all")), set(stored(survivor, "{s}own"))) == ({b"old"}, {b"x"})


def test_a_partly_synced_replica_that_loses_its_position_does_not_lead_without_an_operator(world):
    *others, victim = leader_first(world)
    write(victim, KEYS)
    lose_position(victim)
    victim.start()
    until_half_synced(world, victim)
    for machine in others:
        machine.kill()
        machine.store.keys = Keys()
    lose_position(victim)
    for machine in (*others, victim):
        machine.start()
    world.run(3)
    assert world.counts["log_elections"] == 1 and "recover" in replica_of(victim).trouble
    replica_of(victim).decide(leader=victim.member)


def test_a_copy_from_replicas_whose_clocks_were_ahead_gets_the_keys_that_had_expired_there():
    world = started(racks=5, limits=SHORT_LOG)
    holder, victim, *ahead = leader_first(world)
    write(holder, 20, "PX", 100_000)
    for machine in (holder, victim):
        machine.kill()
    victim.store.keys = Keys()
    for machine in ahead:
        machine.clock_offset_us = 120_000_000
    victim.start()
    assert world.run(5, lambda: world.counts["log_full_syncs"] and replica_of(victim).copy.has_position)
    holder.start()
    world.run(1)
    for machine in ahead:
        machine.clock_offset_us = 0
    settle(world)
    assert differences(world) == []


def test_declaring_the_only_copies_lost_says_so_and_their_return_reports_the_loss(world):
    *lost, survivor = leader_first(world)
    for machine in (*lost, survivor):
        machine.kill()
    survivor.store.keys = Keys()
    survivor.start()
    world.run(3)
    assert "all keys" in replica_of(survivor).diagnosis().choices[0].gives_up
    for machine in lost:
        machine.start()
    settle(world)
    survivor.kill()
    for _ in range(3):
        ask(lost[0], "INCR", "given up", **QUORUM)
    for machine in lost:
        machine.kill()
    survivor.start()
    world.run(3)
    replica_of(survivor).decide([one.member for one in lost])
    assert world.run(5, lambda: world.leader_of(world.shards[0]) is survivor)
    for machine in lost:
        machine.start()
    settle(world)
    assert all(replica_of(one).copy.ballot.has_lost_writes for one in lost)


@pytest.mark.parametrize("has_keys", [False, True])
def test_a_replica_of_another_cluster_joins_only_if_it_has_no_keys(has_keys):
    world, other = started(), started(2)
    other.run(1)
    leader, _, victim = leader_first(world)
    stranger = other.machines[victim.member]
    for machine, key in ((leader, "own"), (stranger, "strange")):
        ask(machine, "SET", key, 1, **QUORUM)
    ask(stranger, "DEL", "other" if has_keys else "strange", **QUORUM)
    settle(other)
    victim.kill()
    victim.stop_store()
    victim.store.keys, victim.disks, victim.is_store_up = stranger.store.snapshot(), stranger.files(), True
    victim.start()
    world.run(5)
    assert [stored(victim, key) for key in ("own", "strange")] == ([None, b"1"] if has_keys else [b"1", None])
    assert ("FLUSHALL" in replica_of(victim).trouble) is has_keys


def test_a_snapshot_of_another_history_is_not_taken_for_the_next_transaction(world):
    leader, *others = leader_first(world)
    earlier = leader.store.snapshot(), leader.files()
    for number in range(4):
        ask(leader, "INCR", f"given up {number}", **QUORUM)
    snapshot, seq = leader.store.snapshot(), replica_of(leader).copy.log.last
    for machine in (leader, *others):
        machine.kill()
    world.run(0.1)
    leader.store.keys, leader.disks = earlier
    leader.start()
    world.run(2)
    while replica_of(leader).copy.log.last < seq - 1:
        ask(leader, "INCR", "alone")
    leader.kill()
    world.run(0.1)
    leader.store.keys = snapshot
    leader.start()
    assert world.run(1, lambda: replica_of(leader).status().is_open, every_us=0)
    assert not replica_of(leader).copy.has_position
    for machine in others:
        machine.start()


def test_a_replica_whose_datastore_has_not_started_votes_by_its_log(world):
    leader, restarted, behind = leader_first(world)
    heal = partition(world, [behind.member])
    assert ask(leader, "INCR", "n", **QUORUM) == 1
    for machine in (leader, restarted):
        machine.kill()
    restarted.stop_store()
    restarted.start()
    heal()
    world.run(3)
    assert replica_of(behind).status().role is not Role.LEADER
    restarted.start_store()
    world.run(3)
    assert ask(behind, "INCR", "n", **QUORUM) == 2
    leader.start()


def test_a_replica_writes_nothing_to_the_datastore_of_another_shard(monkeypatch):
    original = Machine.datastore

    def with_address(machine, shard):
        datastore = original(machine, shard)
        datastore.address = str(id(machine.store))
        return datastore

    def exchange_datastores():
        one.kill(), other.kill()
        one.store, other.store = other.store, one.store
        one.start(), other.start()

    monkeypatch.setattr(Machine, "datastore", with_address)
    world = started(nodes_per_rack=2)
    one, other, *_, client = world.machines.values()
    assert one.node.replicas.keys().isdisjoint(other.node.replicas)
    write(client, 20)
    settle(world)
    exchange_datastores()
    before = [set(machine.store.keys.values) for machine in (one, other)]
    world.run(5)
    assert [set(machine.store.keys.values) for machine in (one, other)] == before
    assert ask(client, "INCR", "n", **QUORUM) == 1
    exchange_datastores()
    settle(world)
    assert differences(world) == []


def step_ahead_and_back(machine):
    machine.clock_offset_us = HOUR_US
    machine.world.run(1)
    expire_by_own_clock(machine)
    machine.clock_offset_us = 0


def test_a_leader_whose_clock_was_ahead_waits_for_datastores_that_are_loading(world):
    a, *others = leader_first(world)
    for machine in others:
        machine.kill()
        machine.stop_store()
    step_ahead_and_back(a)
    for machine in others:
        machine.start()
    world.run(6)
    assert all(one.member in replica_of(a).trouble for one in others)
    for machine in others:
        machine.start_store()
    settle(world)
    assert [count_of(one, b"session") for one in (a, *others)] == [20] * 3


@pytest.mark.parametrize("absence", ["stopped", "hanging", "standby"])
@pytest.mark.parametrize("ahead_s", [0, 5])
def test_a_leader_whose_clock_was_ahead_waits_for_the_only_other_replica(world, absence, ahead_s):
    a, b, c = leader_first(world)
    c.kill()
    if absence == "stopped":
        b.stop_store()
    b.pause_store(absence == "hanging")
    replica_of(b).is_resting = absence == "standby"
    world.run(5)
    a.clock_offset_us = HOUR_US
    for _ in range(ahead_s):
        world.run(1)
        send(a, (b"INCR", b"session0"), "DC_ONE", lambda *_: None)
    step_ahead_and_back(a)
    world.run(6)
    replica_of(b).is_resting = False
    b.pause_store(False)
    b.start_store()
    world.run(5)
    c.start()
    settle(world)
    assert [count_of(one, b"session") for one in (a, b, c)] == [20] * 3


def test_the_wait_for_a_broken_datastore_ends_when_its_node_stops(world):
    a, b, c = leader_first(world)
    c.stop_store()
    for machine in (a, b):
        step_ahead_and_back(machine)
    world.run(3)
    assert any("stop that node" in replica_of(one).trouble for one in (a, b))
    c.kill()
    world.run(3)
    assert ask(a, "INCR", "n", **QUORUM) == 1
    c.start_store()
    c.start()
