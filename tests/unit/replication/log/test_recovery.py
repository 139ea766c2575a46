"""The rules of recovery, scripted in the simulator. tests/e2e/recovery has the same failures on real processes."""

import pytest

from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.protocol.log.messages import VALUES, Remains
from dynomite_mp.protocol.log.packing import pack
from dynomite_mp.replication.log.ports import Limits
from dynomite_mp.replication.log.stream import Stream
from dynomite_mp.replication.pager import PAGE_BYTES_MOST
from tests.kit.operations import Error
from tests.sim.log.disk import flipped
from tests.sim.log.runs import FAULTS, ask, differences, partition, send, settle, started
from tests.sim.log.scripts import delay_overwrites, leader_first, replica_of, stored
from tests.sim.log.store_commands import Keys
from tests.sim.log.world import World

QUORUM = {"level": "DC_QUORUM"}
SHORT_LOG = Limits(log_bytes=4000, recent_bytes=500, part_bytes=2048)
KEYS = 150


def write(machine, count, *options, prefix="k"):
    replies = []
    for number in range(count):
        words = tuple(str(word).encode() for word in ("SET", f"{prefix}{number}", number, *options))
        send(machine, words, "DC_QUORUM", lambda _, reply: replies.append(reply))
    assert machine.world.run(10, lambda: len(replies) == count) and set(replies) == {b"OK"}


def count_of(machine, prefix=b"k"):
    keys = [key.decode() for key in machine.store.keys.values if key.startswith(prefix)]
    return sum(stored(machine, key) is not None for key in keys)


def entries_of(machine):
    (disk,) = machine.disks.values()
    return disk.logs["entries"].items


def replace_disk(machine):
    machine.stop_store()
    machine.kill()
    machine.disks, machine.store.keys, machine.is_store_up = {}, Keys(), True


def lose_position(machine):
    machine.kill()
    machine.store.keys.delete(RESERVED + machine.world.shards[0].name.encode())


def until_half_synced(world, machine):
    before = world.counts["log_synced_keys"]
    assert world.run(10, lambda: world.counts["log_synced_keys"] > before + KEYS // 3)
    assert replica_of(machine).copy.remains is Remains.PART


@pytest.fixture
def world():
    world = started(limits=SHORT_LOG)
    write(leader_first(world)[0], KEYS)
    world.run(1.5)
    yield world
    settle(world)
    assert differences(world) == []


def test_a_sync_keeps_the_old_keys_meanwhile_and_deletes_those_that_the_source_is_missing(world):
    leader, _, victim = leader_first(world)
    lose_position(victim)
    assert ask(leader, "DEL", "k1", **QUORUM) == 1 and ask(leader, "SET", "k2", "new", **QUORUM) == b"OK"
    victim.start()
    assert not world.run(3, lambda: count_of(victim) < KEYS - 1)
    assert (stored(victim, "k1"), stored(victim, "k2"), world.counts["log_full_syncs"]) == (None, b"new", 1)


def test_a_rename_of_a_stale_key_does_not_spoil_a_copied_one(world):
    leader, _, victim = leader_first(world)
    lose_position(victim)
    victim.store.keys.values |= {b"k%d" % number: b"stale" for number in range(KEYS)}
    victim.start()
    until_half_synced(world, victim)
    by_value = {value: key for key, value in victim.store.keys.values.items() if key.startswith(b"k")}
    stale, copied = by_value.pop(b"stale").decode(), by_value.popitem()[1].decode()
    assert ask(leader, "RENAME", stale, copied, **QUORUM) == b"OK"
    settle(world)
    assert stored(victim, copied) == stale[1:].encode()


def test_two_replicas_sync_one_after_the_other(world):
    _, *victims = leader_first(world)
    for victim in victims:
        lose_position(victim)
        victim.start()
    assert not world.run(3, lambda: all(replica_of(one).copy.remains is Remains.PART for one in victims))
    assert world.counts["log_full_syncs"] == 2


def test_a_replica_that_is_further_behind_than_the_log_copies_only_the_changed_keys(world):
    leader, _, victim = leader_first(world)
    end = FAULTS["kill"](world, victim)
    assert ask(leader, "DEL", "k1", **QUORUM) == 1
    for _ in range(100):
        ask(leader, "INCR", "n", **QUORUM)
    world.run(2)
    end()
    settle(world)
    assert (world.counts["log_full_syncs"], world.counts["log_synced_keys"], stored(victim, "k1")) == (0, 2, None)


@pytest.mark.parametrize("fault", ["pause", "kill", "partition"])
def test_a_sync_resumes_after_a_stall_of_the_leader_and_its_election(world, fault):
    leader, _, victim = leader_first(world)
    replace_disk(victim)
    victim.start()
    until_half_synced(world, victim)
    end = FAULTS[fault](world, leader)
    world.run(0.8)
    end()
    settle(world)
    assert world.counts["log_full_syncs"] == 1 and world.counts["log_synced_keys"] < 1.1 * KEYS


def test_a_sync_whose_source_is_lost_scans_again(world):
    _, source, victim = leader_first(world)
    replace_disk(victim)
    victim.start()
    until_half_synced(world, victim)
    end = FAULTS["partition"](world, source)
    assert world.run(10, lambda: replica_of(victim).copy.has_position) and count_of(victim) == KEYS
    end()


def test_a_partly_synced_replica_leads_only_when_the_operator_says_so(world):
    *others, victim = leader_first(world)
    replace_disk(victim)
    victim.start()
    until_half_synced(world, victim)
    for end in [FAULTS["store_empty"](world, one) for one in others]:
        end()
    world.run(5)
    copied, (empty, partial) = count_of(victim), replica_of(others[0]).diagnosis().choices
    assert world.leader_of(world.shards[0]) is None and "recover" in replica_of(victim).trouble
    assert "all keys" in empty.gives_up and partial.leader == victim.member
    replica_of(others[0]).decide(leader=partial.leader)
    settle(world)
    assert 0 < copied == count_of(others[0])


def test_an_election_that_loses_committed_writes_says_so_until_the_operator_accepts_it(world):
    *others, stale = leader_first(world)
    stale.kill()
    assert [ask(others[0], "INCR", "n", **QUORUM) for _ in range(3)] == [1, 2, 3]
    for log in (replica_of(one).copy.log for one in others):  # otherwise they would supply those writes
        log.trim(log.last, 0, 0)
    for end in [FAULTS["store_empty"](world, one) for one in others]:
        end()
    stale.start()
    settle(world)
    FAULTS["kill"](world, stale)()
    assert count_of(others[0]) == KEYS and replica_of(stale).copy.ballot.has_lost_writes
    replica_of(stale).accept_loss()
    assert not replica_of(stale).copy.ballot.has_lost_writes


def test_two_new_disks_wait_for_the_survivor(world):
    survivor, *others = leader_first(world)
    survivor.kill()
    for machine in others:
        replace_disk(machine)
    for machine in others:
        machine.start()
    world.run(15)
    assert "nothing was executed" in ask(others[0], "GET", "k1", **QUORUM).text
    assert ask(others[0], "SET", "meanwhile", 1) == b"OK" and survivor.member in replica_of(others[0]).trouble
    survivor.start()
    settle(world)
    assert count_of(others[1]) == KEYS and stored(survivor, "meanwhile") == b"1"


@pytest.mark.parametrize("damage", ["entry", "ballot", "terms", "cut log", "copied files"])
def test_a_replica_that_may_have_forgotten_waits_for_the_one_that_has_all(world, damage):
    a, b, c = leader_first(world)
    older = b.store.snapshot(), b.files()
    c.kill()
    for _ in range(5):
        ask(a, "INCR", "n", **QUORUM)
    a.kill()
    b.kill()
    (disk,) = b.disks.values()
    if damage == "entry":
        entries_of(b)[-1] = flipped(entries_of(b)[-1][0], world.rng), entries_of(b)[-1][1]
    elif damage == "cut log":
        del entries_of(b)[-3:]
    elif damage == "copied files":
        b.store.keys = older[0]
        b.restore(older[1])
    else:
        disk.files[damage] = flipped(disk.files[damage], world.rng)
    b.start()
    c.start()
    world.run(5)
    assert world.leader_of(world.shards[0]) is None and a.member in replica_of(c).trouble
    a.start()
    settle(world)
    assert ask(c, "GET", "n", **QUORUM) == b"5"


def test_a_flipped_bit_in_the_leaders_log_never_reaches_a_follower(world):
    leader, _, follower = leader_first(world)
    end = FAULTS["kill"](world, follower)
    assert ask(leader, "SET", "balance", 1000000, **QUORUM) == b"OK" and ask(leader, "INCR", "n", **QUORUM) == 1
    record, checksum = entries_of(leader)[-2]
    entries_of(leader)[-2] = record.replace(b"1000000", b"9000000"), checksum
    end()
    settle(world)
    assert stored(follower, "balance") == b"1000000"


def test_replicas_that_are_missing_a_few_writes_after_a_power_failure_catch_up(world):
    leader, *others = leader_first(world)
    older = [(one.store.snapshot(), one.files()) for one in others]
    for _ in range(5):
        ask(leader, "INCR", "n", **QUORUM)
    for machine in (leader, *others):
        machine.kill()
        machine.has_crashed = True
    for machine, (keys, disks) in zip(others, older, strict=True):
        machine.store.keys, machine.disks = keys, disks
    world.start()
    settle(world)
    assert stored(others[0], "n") == b"5" and not world.counts["log_synced_keys"]


def test_clocks_that_are_ahead_in_turn_during_a_sync_cost_no_key(world):
    *others, victim = leader_first(world)
    write(others[0], 20, "PX", 60_000, prefix="session")
    replace_disk(victim)
    victim.start()
    until_half_synced(world, victim)
    for machine in others:
        machine.clock_offset_us = 120_000_000
        world.run(0.1)
        machine.store.execute([b"SCAN", b"0"], machine.wall_us() // 1000)  # Redis expires keys in the background
        world.run(2.4)
        machine.clock_offset_us = 0
        world.run(1)
    settle(world)
    assert [(count_of(one), count_of(one, b"session")) for one in (*others, victim)] == [(KEYS, 20)] * 3


@pytest.mark.parametrize("step_s", [120, -120])
def test_the_shard_serves_when_all_clocks_step_together(world, step_s):
    leader, other, stopped = leader_first(world)
    end = FAULTS["kill"](world, stopped)
    for machine in (leader, other, stopped):
        machine.clock_offset_us = step_s * 1_000_000
    assert ask(other, "INCR", "n", **QUORUM) == 1
    end()
    settle(world)
    assert not world.counts["log_full_syncs"] and count_of(stopped) == KEYS


def test_a_clock_that_was_corrected_while_the_node_was_stopped_costs_no_key(world):
    leader, _, victim = leader_first(world)
    write(leader, 20, "PX", 60_000, prefix="session")
    victim.clock_offset_us = 120_000_000
    world.run(1.5)
    victim.store.execute([b"SCAN", b"0"], victim.wall_us() // 1000)
    victim.kill()
    victim.clock_offset_us = 0
    victim.start()
    settle(world)
    assert count_of(victim, b"session") == 20 and not world.counts["log_full_syncs"]


def test_large_values_on_a_slow_link_are_sent_once_and_cause_no_election():
    world = started(limits=Limits(part_bytes=2048))
    _, other, _ = leader_first(world)
    world.local_bytes_per_s, before, replies = 200_000, world.local_bytes, []
    for number in range(3):
        send(other, (b"SET", b"k%d" % number, b"x" * 400_000), "DC_QUORUM", lambda _, reply: replies.append(reply))
    assert world.run(30, lambda: len(replies) == 3) and replies == [b"OK"] * 3
    assert len(ask(other, "GET", "k0", **QUORUM)) == 400_000
    settle(world)
    assert world.counts["log_elections"] == 1 and world.local_bytes - before < 1.15 * 10 * 400_000


def test_a_request_that_hangs_one_datastore_is_not_sent_to_the_next(world):
    _, other, third = leader_first(world)
    replies = []
    send(other, (b"SUNIONSTORE", b"{poison1}", b"{poison1}x"), "DC_QUORUM", lambda _, reply: replies.append(reply))
    world.run(0.1)
    assert ask(third, "INCR", "n", **QUORUM) == 1
    assert "outcome unknown" in replies[0].text and sum(bool(one.poisons) for one in world.machines.values()) == 1


def test_a_decision_outlasts_restarts_and_fences_the_nodes_that_it_declares_lost(world):
    survivor, *others = leader_first(world)
    for machine in others:
        machine.kill()
    world.run(3)
    (choice,) = replica_of(survivor).diagnosis().choices
    replica_of(survivor).decide(choice.lost)
    FAULTS["kill"](world, survivor)()
    assert world.run(5, lambda: world.leader_of(world.shards[0]) is survivor)
    assert ask(survivor, "INCR", "kept") == 1 and isinstance(ask(survivor, "INCR", "n", **QUORUM), Error)
    heal = partition(world, [survivor.member])
    for machine in others:
        machine.start()
    assert ask(others[0], "INCR", "given up", **QUORUM) == 1
    heal()
    settle(world)
    assert [stored(others[0], key) for key in ("kept", "given up")] == [b"1", None]
    assert not replica_of(survivor).copy.ballot.decision.lost


def test_a_partition_that_outlasts_the_log_keeps_the_overwrites_and_deletions_of_both_sides(world):
    majority, _, minority = leader_first(world)
    heal = partition(world, [minority.member])
    world.run(2)
    writes = "DEL k1", "SET k2 early", "SET k2 late", "SET k3 early", "SET k3 late"
    for machine, text in zip((minority, minority, majority, majority, minority), writes, strict=True):
        assert not isinstance(ask(machine, *text.split()), Error)
        world.run(0.05)
    for machine in (majority, minority):
        for _ in range(80):
            ask(machine, "INCR", machine.member)
    world.run(2)
    heal()
    settle(world)
    assert world.counts["log_incomplete_merges"]
    assert [stored(majority, key) for key in ("k1", "k2", "k3", minority.member)] == [None, b"late", b"late", b"80"]


def test_a_merge_keeps_only_a_part_of_the_leaders_writes_in_memory(monkeypatch):
    monkeypatch.setattr("dynomite_mp.replication.log.batch.WORKS_MOST", 10)
    world = started(limits=Limits(history_bytes=3000))
    majority, _, minority = leader_first(world)
    heal = partition(world, [minority.member])
    world.run(2)
    for number in range(60):
        for machine, words in ((minority, ("SET", 5, "NX")), (majority, ("INCR",)), (minority, ("INCRBY", 10))):
            ask(machine, words[0], f"n{number}", *words[1:])
    heal()
    loaded, batches = [0], replica_of(majority).role._batches

    def is_settled():
        loaded.extend(len(source.merge._loaded) for source in batches._merges._sources.values())
        return world.is_settled()

    assert world.run(30, is_settled, every_us=0) and 0 < max(loaded) < 30
    assert {stored(majority, f"n{number}") for number in range(60)} == {b"16"} and differences(world) == []


def test_a_hand_over_sends_large_values_in_small_pages(monkeypatch):
    world, sizes, take = started(), [], Stream.take
    majority, _, minority = leader_first(world)
    heal = partition(world, [minority.member])
    world.run(2)
    ask(minority, "SADD", "large", "x" * 300_000)
    for number in range(60):
        ask(minority, "SUNIONSTORE", f"copy{number}", "large")

    def noted(stream, pending):
        sizes.extend([len(pack(pending.payload))] if pending.kind == VALUES else [])
        take(stream, pending)

    monkeypatch.setattr(Stream, "take", noted)
    heal()
    settle(world)
    assert sum(sizes) > 60 * 300_000 and max(sizes) < PAGE_BYTES_MOST
    assert stored(majority, "copy59") == stored(majority, "large") and differences(world) == []


@pytest.mark.parametrize("log_bytes", [1 << 30, 2000], ids=["in the log", "in the table of changed keys"])
@pytest.mark.parametrize("nodes_per_rack", [1, 2])
def test_an_outbox_that_returns_late_does_not_undo_later_writes(nodes_per_rack, log_bytes):
    world = started(1, 3, nodes_per_rack, Limits(log_bytes=log_bytes, recent_bytes=500))
    shard = world.shards[world.shard_index(b"{k}")]
    leader = world.leader_of(shard)
    others = [one for one in world.machines.values() if one is not leader]
    victim = min(others, key=lambda one: one.member in shard.members)
    world.run(1)
    delay_overwrites(victim)
    assert [ask(victim, "SET", key, "old") for key in ("{k}set", "{k}deleted", "{k}kept")] == [b"OK"] * 3
    end = FAULTS["kill"](world, victim)
    world.run(1)
    for words in ("SET {k}set new", "SET {k}deleted new", "DEL {k}deleted", *["INCR {k}n"] * 40):
        ask(leader, *words.split(), **QUORUM)
    world.run(3)
    end()
    settle(world)
    assert [stored(leader, key) for key in ("{k}set", "{k}deleted", "{k}kept")] == [b"new", None, b"old"]


def test_replicas_that_replay_an_expired_key_keep_their_later_writes_and_win(world):
    *others, stale = leader_first(world)
    older = [one.store.snapshot() for one in others]
    for words in ("INCR rate", "PEXPIRE rate 900", "INCR rate", "SET k1 1 PX 900", "INCR k1", "SET k1 forever"):
        ask(others[0], *words.split(), **QUORUM)
    stale.kill()
    write(others[0], 10, prefix="later")
    for machine, keys in zip(others, older, strict=True):
        machine.kill()
        machine.store.keys = keys
    world.run(2)
    world.start()
    settle(world)
    assert count_of(stale, b"later") == 10 and [stored(stale, key) for key in ("rate", "k1")] == [None, b"forever"]


def test_a_leader_without_the_history_of_a_partition_keeps_its_quorum_writes(world):
    first, second, minority = leader_first(world)
    heal = partition(world, [minority.member])
    world.run(2)
    assert ask(minority, "SET", "k1", "earlier") == b"OK"
    assert [ask(minority, "INCR", "n") for _ in range(3)] == [1, 2, 3]
    entries_of(minority)[-1] = flipped(entries_of(minority)[-1][0], world.rng), entries_of(minority)[-1][1]
    assert ask(minority, "INCR", "m") == 1
    for words in ("SET k1 later", "SET k2 later", "DEL k3"):
        ask(first, *words.split(), **QUORUM)
    for machine in (second, first):  # a sync takes the log and the table
        FAULTS["store_empty"](world, machine)()
        world.run(3)
    heal()
    settle(world)
    assert [stored(minority, key) for key in ("k1", "k2", "k3", "m")] == [b"later", b"later", None, b"1"]


def test_a_leader_whose_clock_was_ahead_does_not_wait_for_a_follower_that_waits_for_it(world):
    leader, other, minority = leader_first(world)
    heal = partition(world, [minority.member])
    world.run(2)
    assert ask(minority, "INCR", "n") == ask(leader, "INCR", "m", **QUORUM) == 1
    end = FAULTS["kill"](world, other)
    for offset_us in (120_000_000, 0):
        leader.clock_offset_us = offset_us
        world.run(1)
    heal()
    world.run(3)
    assert ask(leader, "INCR", "n", **QUORUM) == 2
    end()


def test_the_only_datastore_with_keys_wins_although_it_last_led_alone_and_its_log_is_gone(world):
    survivor, *others = leader_first(world)
    for machine in others:
        replace_disk(machine)
    world.run(2)
    assert ask(survivor, "INCR", "n") == 1
    survivor.kill()
    survivor.disks = {}
    world.start()
    settle(world)
    assert count_of(others[0]) == KEYS


def test_a_replica_with_a_full_disk_takes_a_decision_when_it_has_room(world):
    leader, full, lost = leader_first(world)
    end = FAULTS["kill"](world, lost)
    (disk,) = full.disks.values()
    disk.fill(0)
    world.run(1)
    replica_of(leader).decide([lost.member])
    world.run(1)
    disk.fill(None)
    assert world.run(5, lambda: replica_of(full).copy.ballot.decision.lost == (lost.member,))
    end()


def test_an_older_copy_does_not_follow_a_leader_that_it_has_voted_out(world):
    a, b, c = leader_first(world)
    older = b.store.snapshot(), b.files()
    a.pause(True)
    assert ask(c, "SET", "x", 1, **QUORUM) == b"OK"
    b.kill()
    b.store.keys = older[0]
    b.restore(older[1])
    heal = partition(world, [c.member])
    b.start()
    world.run(0.2)
    a.pause(False)
    for _ in range(5):
        assert isinstance(ask(a, "GET", "x", **QUORUM), Error)
        world.run(0.2)
    heal()


def test_a_first_leader_that_is_partitioned_at_its_first_commit_has_the_same_log_as_the_next():
    world = World(0, 3)
    world.start()
    first, other, _ = world.machines.values()
    assert world.run(5, lambda: replica_of(first).copy.log.last, every_us=0)
    assert world.run(5, lambda: replica_of(other).copy.log.last, every_us=0)
    partition(world, [first.member], is_one_way=True)
    assert world.run(5, lambda: replica_of(first).copy.ballot.log_id and replica_of(other).copy.ballot.log_id)
    world.cut.clear()
    settle(world)
