"""Single failures under the replication log, scripted in the simulator. tests/e2e/log has those that need Redis."""

import contextlib

import pytest

from dynomite_mp.datastore.redis.watches import FLUSH
from dynomite_mp.protocol.log.messages import AT_MAJORITY, Contents
from dynomite_mp.protocol.redis import transactions
from dynomite_mp.replication.log import local_copy
from dynomite_mp.replication.log.batches import Batches
from dynomite_mp.replication.log.history import Merge
from dynomite_mp.replication.log.ports import Limits
from tests.kit.operations import Error
from tests.sim.log import world as simulator
from tests.sim.log.runs import FAULTS, Asker, ask, differences, partition, send, settle, started
from tests.sim.log.scripts import delay_overwrites, leader_first, replica_of, stored, timed
from tests.sim.log.store_commands import Keys

QUORUM = {"level": "DC_QUORUM"}


@pytest.fixture(params=range(3))
def world(request):
    world = started(request.param)
    yield world
    settle(world)
    assert differences(world) == []


@pytest.mark.parametrize("place", range(2), ids=["leader", "follower"])
def test_a_write_that_is_refused_in_a_partition_has_no_effect(world, place):
    machines = leader_first(world)
    minority, majority = machines[place], machines[2]
    assert (ask(majority, "RPUSH", "jobs", "a", **QUORUM), ask(majority, "SET", "k", "kept", **QUORUM)) == (1, b"OK")
    heal = partition(world, [minority.member])
    world.run(2)
    for words in (("RPOP", "jobs"), ("SET", "lock", "me", "NX"), ("SET", "k", "refused"), ("GET", "k")):
        assert "nothing was executed" in ask(minority, *words, **QUORUM).text
    heal()
    settle(world)
    assert [stored(minority, key) for key in ("jobs", "lock", "k")] == [[b"a"], None, b"kept"]


@pytest.mark.parametrize(("fault", "most_s"), [("term", 0.1), ("kill", 0.1), ("pause", 1), ("partition", 1)])
@pytest.mark.parametrize("level", ["DC_ONE", "DC_QUORUM"])
def test_a_request_at_another_node_outlasts_the_leader_of_an_idle_cluster(world, fault, most_s, level):
    leader, other, _ = leader_first(world)
    assert ask(other, "INCR", "n", level=level) == 1
    world.run(5)
    end = FAULTS[fault](world, leader)
    reply, took_s = timed(other, "INCR", "n", level=level)
    assert reply == 2 and took_s < most_s
    world.run(0.5)
    end()


def test_a_follower_that_hangs_delays_one_write_by_milliseconds(world, monkeypatch):
    monkeypatch.setattr(simulator, "IDLE_TICK_US", simulator.BUSY_TICK_US)  # an io worker ticks as soon as it is busy
    world.run(0.2)
    leader, other, follower = leader_first(world)
    end = FAULTS["pause"](world, follower)
    first, *later = (timed(one, "INCR", "n")[1] for one in (other, leader) * 50)
    assert first < 0.035 and sum(later) / len(later) < 0.005
    assert world.counts["log_followers_dropped"] == 1
    end()


def test_a_busy_datastore_keeps_its_leader_and_one_that_hangs_does_not(world):
    leader, other, _ = leader_first(world)
    world.at(2e6, FAULTS["store_pause"](world, leader))
    assert ask(other, "INCR", "n") == 1 and leader_first(world)[0] is leader
    end = FAULTS["store_pause"](world, leader)
    assert ask(other, "INCR", "n") == 2 and leader_first(world)[0] is not leader
    end()


def test_large_requests_do_not_keep_a_leader_whose_datastore_hangs(world):
    leader, other, _ = leader_first(world)
    end = FAULTS["store_pause"](world, leader)
    for second in range(1, 30):
        world.at(second * 1e6, leader.happen, leader._life, leader.node.note_large, 5 << 20)
    assert ask(other, "INCR", "n") == 1 and leader_first(world)[0] is not leader
    end()


def test_a_key_whose_expiry_was_extended_is_whole_at_a_node_that_returns_after_the_first_deadline(world):
    leader, _, follower = leader_first(world)
    assert (ask(leader, "HSET", "h", "old", 1), ask(leader, "PEXPIRE", "h", 5000)) == (1, 1)
    end = FAULTS["kill"](world, follower)
    assert (ask(leader, "PEXPIRE", "h", 600_000), ask(leader, "HSET", "h", "new", 2)) == (1, 1)
    world.run(6)
    end()
    settle(world)
    assert stored(follower, "h") == {b"old": b"1", b"new": b"2"} and not world.counts["log_full_syncs"]


@pytest.mark.parametrize("writes_before", range(3))
def test_an_increment_that_reaches_a_follower_after_the_deadline_does_not_revive_the_key(world, writes_before):
    leader, _, follower = leader_first(world)
    for number, words in enumerate((("INCR", "n"), ("PEXPIRE", "n", 600), ("INCR", "n"))):
        follower.pause_store(number >= writes_before)
        assert isinstance(ask(leader, *words), int)
    world.run(0.7)
    follower.pause_store(False)
    settle(world)
    assert [stored(machine, "n") for machine in world.machines.values()] == [None] * 3


def test_a_follower_reloads_a_key_that_it_has_evicted_and_drops_one_that_the_leader_has(world):
    leader, _, follower = leader_first(world)
    for machine in world.machines.values():
        machine.store.evicts = True
    assert (ask(leader, "RPUSH", "list", "a"), ask(leader, "HSET", "hash", "a", 1)) == (1, 1)
    world.run(2)
    follower.store.evict(b"list")
    leader.store.evict(b"hash")
    assert (ask(leader, "RPUSH", "list", "b"), ask(leader, "HSET", "hash", "b", 2)) == (2, 1)
    settle(world)
    assert (stored(follower, "list"), stored(follower, "hash")) == ([b"a", b"b"], {b"b": b"2"})


def test_a_follower_that_is_killed_between_a_flush_and_its_log_ends_like_the_others(world):
    leader, victim, other = leader_first(world)
    assert ask(leader, "RPUSH", "k", "a", **QUORUM) == 1
    heal = partition(world, [other.member])
    leader.ask(transactions.wrap([b"*"], transactions.TOGETHER, [FLUSH]), [b"*"], True, AT_MAJORITY, Asker(id))
    while stored(victim, "k"):
        world.run(1e-6)
    restart_victim, restart_leader = (FAULTS["kill"](world, one) for one in (victim, leader))
    world.run(1)
    heal()
    restart_victim()
    world.run(5)
    assert stored(victim, "k") == stored(other, "k")
    restart_leader()


@pytest.mark.parametrize("is_leader_killed", [False, True])
def test_a_replica_serves_dc_one_while_full_disks_prevent_an_election(world, is_leader_killed):
    leader, full, healthy = leader_first(world)
    world.run(1)
    (disk,), (leaders_disk,) = full.disks.values(), leader.disks.values()
    disk.fill(0)
    leaders_disk.fill(0)
    end = FAULTS["kill"](world, leader) if is_leader_killed else None
    send(healthy, (b"INCR", b"spare"), "DC_ONE", lambda *_: None)
    world.run(3)
    epoch = replica_of(healthy).copy.ballot.epoch
    assert ask(healthy, "INCR", "count", level="DC_ONE") == 1
    world.run(3)
    assert replica_of(healthy).copy.ballot.epoch == epoch
    assert "cannot write to its disk" in replica_of(healthy).diagnosis().reason
    disk.fill(None)
    world.run(3)
    assert ask(full, "INCR", "count", **QUORUM) == 2
    leaders_disk.fill(None)
    if end is not None:
        end()


def test_replicas_with_full_disks_keep_their_keys_for_when_the_third_loses_its_datastore(world, monkeypatch):
    monkeypatch.setattr(local_copy, "DIRTY_KEYS_STORED", 0)  # as in a transaction with many keys
    leader, first, second = leader_first(world)
    ends = [FAULTS["disk_full"](world, first)]
    assert [ask(leader, "INCR", "n", **QUORUM) for _ in range(3)] == [1, 2, 3]
    ends.append(FAULTS["disk_full"](world, second))
    ask(leader, "SET", "k", "v", **QUORUM)  # it reaches a replica that cannot log it
    ends += [FAULTS["store_empty"](world, leader), FAULTS["kill"](world, leader)]
    world.run(2)
    assert stored(second, "n") == b"3"
    for end in ends:
        end()
    settle(world)
    assert ask(first, "GET", "n", **QUORUM) == b"3" and not world.counts["log_unclean_elections"]


@pytest.mark.parametrize("place", range(2), ids=["leader", "follower"])
def test_a_replica_with_a_full_disk_stands_aside_until_there_is_room(world, place):
    victim, other = leader_first(world)[place], leader_first(world)[2]
    end, elections = FAULTS["disk_full"](world, victim), world.counts["log_elections"]
    for number in range(1, 20):
        assert ask(other, "INCR", "n", **QUORUM) == ask(victim, "INCR", "m", **QUORUM) == number
        world.run(0.2)
        assert not replica_of(victim).status().is_open and "data_dir" in replica_of(victim).trouble
    end()
    settle(world)
    assert world.counts["log_elections"] <= elections + 1 and not world.counts["log_full_syncs"]


@pytest.mark.parametrize("fault", ["store_empty", "new_machine"])
@pytest.mark.parametrize("place", range(2), ids=["leader", "follower"])
def test_a_replica_that_returns_empty_gets_a_full_sync(world, fault, place):
    victim, other = leader_first(world)[place], leader_first(world)[2]
    assert ask(other, "RPUSH", "list", *range(2000)) == 2000
    end = FAULTS[fault](world, victim)
    assert [ask(other, "RPUSH", "list", "more") for _ in range(10)][-1] == 2010
    end()
    assert ask(victim, "LLEN", "list") == 2010
    settle(world)
    assert len(stored(victim, "list")) == 2010


def test_a_node_that_is_restored_from_an_older_copy_catches_up(world):
    victim, other, _ = leader_first(world)
    assert ask(other, "INCR", "n") == 1
    keys, disks = victim.store.snapshot(), victim.files()
    assert ask(other, "INCR", "n") == 2
    victim.kill()
    victim.store.keys, victim.disks = keys, disks
    victim.start()
    assert (ask(victim, "GET", "n"), ask(victim, "INCR", "n")) == (b"2", 3)


def test_a_follower_that_is_further_behind_than_the_log_and_the_changed_keys_gets_a_full_sync():
    world = started(limits=Limits(log_bytes=2000, recent_bytes=500))
    leader, _, follower = leader_first(world)
    assert ask(leader, "SET", "deleted", 1, **QUORUM) == b"OK"
    end = FAULTS["kill"](world, follower)
    assert ask(leader, "DEL", "deleted") == 1
    for number in range(200):
        assert ask(leader, "INCR", f"k{number}") == 1
    world.run(2)
    end()
    settle(world)
    assert world.counts["log_full_syncs"] == 1 and differences(world) == []


def test_a_datastore_with_keys_of_its_own_is_left_alone_until_it_is_emptied(world):
    leader, _, victim = leader_first(world)
    assert ask(leader, "INCR", "n") == 1
    victim.kill()
    victim.disks, victim.store.keys = {}, Keys()
    victim.store.keys.set(b"theirs", b"kept")
    victim.start()
    world.run(10)
    assert "not from this cluster" in replica_of(victim).trouble
    assert replica_of(victim).copy.contents is Contents.UNKNOWN and list(victim.store.keys.values) == [b"theirs"]
    assert (ask(victim, "GET", "n"), ask(victim, "GET", "theirs")) == (b"1", None)
    victim.store.keys.delete(b"theirs")


@pytest.mark.parametrize("level", ["DC_ONE", "DC_QUORUM"])
def test_no_request_fails_or_counts_twice_when_all_datastores_close_their_connections(world, level):
    machines = list(world.machines.values())
    for number in range(1, 7):
        for machine in machines:
            machine.stop_store()
            world.at(50_000 + world.rng.randrange(10_000), machine.start_store)
            world.run(world.rng.random() * 0.02)
        assert ask(machines[number % 3], "INCR", "n", level=level) == number


def test_a_clock_that_is_behind_gives_no_lock_twice_and_is_reported(world):
    victim, other, _ = leader_first(world)
    victim.clock_offset_us = -3_000_000
    world.run(2)
    assert "behind" in replica_of(victim).trouble and leader_first(world)[0] is not victim
    assert ask(victim, "SET", "lock", "first", "NX", "PX", 2000) == b"OK"
    world.run(1.5)
    assert [ask(one, "SET", "lock", "second", "NX", "PX", 2000) for one in (other, victim)] == [None, None]
    victim.clock_offset_us = 0


@pytest.mark.parametrize("place", range(2), ids=["leader", "follower"])
def test_a_clock_that_was_a_day_ahead_leaves_no_trace(world, place):
    victim, other = leader_first(world)[place], leader_first(world)[2]
    assert ask(other, "SET", "session", "kept", "PX", 3_600_000, **QUORUM) == b"OK"
    victim.clock_offset_us = 86_400_000_000
    for _ in range(6):
        assert not isinstance(ask(victim, "SET", "k", "ahead"), Error)
        world.run(0.5)
    victim.clock_offset_us = 0
    world.run(0.5)
    assert ask(other, "SET", "k", "later") == b"OK"
    settle(world)
    assert (stored(victim, "k"), stored(victim, "session"), replica_of(victim).trouble) == (b"later", b"kept", "")


def test_a_replica_serves_no_reads_however_long_it_catches_up():
    world = started()
    leader, _, follower = leader_first(world)
    assert ask(leader, "SET", "k", "old", **QUORUM) == b"OK"
    end = FAULTS["kill"](world, follower)
    assert ask(leader, "SET", "k", "new", **QUORUM) == b"OK"
    serve = follower.exchange
    follower.exchange = lambda shard, one: world.at(70e6 * (b"new" in one.payload), serve, shard, one)
    end()
    for _ in range(7):
        assert (ask(follower, "GET", "k"), stored(follower, "k")) == (b"new", b"old")
        world.run(10)


def test_a_forced_leader_stays_and_a_new_replica_follows_it(world):
    gone, replaced, last = leader_first(world)
    assert ask(last, "INCR", "n", **QUORUM) == 1
    returns = FAULTS["kill"](world, gone)
    FAULTS["new_machine"](world, replaced)()
    world.run(3)
    assert "recover" in replica_of(replaced).trouble and isinstance(ask(last, "INCR", "n", **QUORUM), Error)
    replica_of(world.rng.choice([last, replaced])).force_election()
    world.run(2)
    assert leader_first(world)[0] is last and ask(replaced, "INCR", "n", **QUORUM) == 2
    returns()
    settle(world)
    assert not any(replica_of(one).copy.ballot.decision.lost for one in world.machines.values())


def test_delayed_overwrites_outlast_their_coordinator_and_stay_before_later_writes(world):
    leader, other, _ = leader_first(world)
    delay_overwrites(other)
    assert ask(other, "SET", "n", "5") == b"OK" and ask(other, "INCR", "n") == 6
    assert ask(other, "SET", "k", "kept") == b"OK" and ask(other, "GET", "k") == b"kept"
    assert stored(leader, "k") is None
    other.kill()
    other.start()
    settle(world)
    assert stored(leader, "k") == b"kept"


def test_a_leader_that_is_stopped_during_a_write_steps_down_right_after_its_reply(world):
    leader, _, _ = leader_first(world)
    replica, replies = replica_of(leader), []
    leader.pause_store(True)
    send(leader, (b"INCR", b"n"), "DC_QUORUM", lambda _, reply: replies.append(reply))
    world.run(0.002)
    leader.leave()
    leader.pause_store(False)
    assert world.run(1, lambda: replies) and replies == [1]
    assert not replica.status().term
    world.run(0.5)
    leader.start()


def test_a_stopping_leader_stays_until_another_is_elected(world):
    leader, *others = leader_first(world)
    leader.leave()
    assert world.run(0.1, lambda: replica_of(leader).has_left)
    assert any(replica_of(other).status().term > 0 for other in others)
    world.run(0.5)
    leader.start()


@pytest.mark.parametrize(("backoff_s", "start_s"), [(1, 0), (0, 1)], ids=["the others wait to reconnect", "slow start"])
def test_a_node_that_restarts_beside_a_majority_does_not_lead_alone(world, backoff_s, start_s):
    leader, _, follower = leader_first(world)
    follower.kill()
    world.run(2)
    assert ask(leader, "INCR", "n") == 1 and ask(leader, "SET", "lock", "first", "NX") == b"OK"
    world.backoff_us = backoff_s * 1_000_000
    follower.stop_store()
    follower.start()
    world.stall(world.machines, [follower.member], start_s + 0.1)  # the peer port opens after the datastore answers
    world.run(start_s)
    follower.start_store()
    assert [ask(follower, *words) for words in (("GET", "n"), ("SET", "lock", "second", "NX"))] == [b"1", None]


def test_an_internal_error_in_a_transaction_is_reported_and_the_shard_goes_on(world, monkeypatch, caplog):
    _, other, _ = leader_first(world)
    with monkeypatch.context() as patch, pytest.raises(ZeroDivisionError):
        patch.setattr(Batches, "_run", lambda *_: 1 / 0)
        ask(other, "INCR", "n")
    assert "an internal error has ended a transaction" in caplog.text
    assert timed(other, "INCR", "n")[0] == 2
    assert timed(other, "INCR", "n")[1] < 0.1 and all(replica_of(one).role for one in world.machines.values())


def test_a_request_that_always_causes_an_internal_error_does_not_go_to_every_leader(world, monkeypatch):
    _, other, _ = leader_first(world)
    failures = []
    with monkeypatch.context() as patch:
        patch.setattr(Batches, "_run", lambda *_: 1 / bool(failures.append(1)))
        with pytest.raises(ZeroDivisionError):
            ask(other, "INCR", "n")
        for _ in range(5):
            with contextlib.suppress(ZeroDivisionError):
                world.run(1)
    assert len(failures) == 2
    assert timed(other, "INCR", "n")[0] == 1


@pytest.mark.parametrize("seed", range(6))
def test_a_leader_whose_links_break_at_every_entry_is_not_elected_again_and_again(seed):
    world = started(seed)
    leader, follower, _ = leader_first(world)
    world.resetting.add(leader.member)
    assert [ask(follower, "APPEND", "k", "v" * 3000, **QUORUM) for _ in range(3)] == [3000, 6000, 9000]
    assert world.counts["log_elections"] <= 8
    world.resetting.clear()
    settle(world)
    assert differences(world) == []


def test_a_leader_stays_while_it_reads_its_log_for_a_merge_slowly(world, monkeypatch):
    def read_slowly(merge, keys):
        if merge.scan.seq == merge.scan.since:
            world.at(800_000, FAULTS["pause"](world, leader))
        return read_some(merge, keys)

    (leader, _, minority), read_some = leader_first(world), Merge.read_some
    heal = partition(world, [minority.member])
    world.run(2)
    for machine in [minority] + [leader] * 30:
        ask(machine, "INCR", "n")
    monkeypatch.setattr(Merge, "read_some", read_slowly)
    elections = world.counts["log_elections"]
    heal()
    world.run(3)
    settle(world)
    assert (stored(minority, "n"), world.counts["log_elections"]) == (b"31", elections)


def test_a_request_from_another_datacenter_hangs_only_one_datastore():
    world = simulator.World(1, 3, remote=[(1, 1)], delay_ms=10)
    world.start()
    assert world.run(10, world.is_settled)
    *replicas, remote = world.machines.values()
    remote.stop_store()
    world.run(1)
    ask(remote, "SUNIONSTORE", "{poison1}", "{poison1}x", level="DC_QUORUM")
    world.run(10)
    assert sum(len(one.poisons) for one in replicas) == 1
