"""Old writes at a leader whose log and table of changed keys no longer reach back to them."""

import pytest

from dynomite_mp.replication.log.ports import Limits
from tests.sim.log import merge_matrix
from tests.sim.log.runs import FAULTS, ask, partition, settle, started
from tests.sim.log.scripts import conflicts_in, delay_overwrites, leader_first, partitioned, replica_of, stored

KEYS = [f"k{number}" for number in range(80)]


def drop_history(machine):
    log = replica_of(machine).copy.log
    log.make_room(log.last + 1, 0)


@pytest.fixture
def one_page_at_a_time(monkeypatch):
    monkeypatch.setattr("dynomite_mp.replication.log.hand_over.BYTES_IN_FLIGHT", 1)


def test_a_merged_write_does_not_make_the_following_ones_count_as_recent(one_page_at_a_time):
    world, leader, alone, heal = partitioned("SET first 1")
    for key in KEYS:
        ask(alone, "GETSET", key, "old")
    world.run(0.5)
    for key in KEYS:
        ask(leader, "SET", key, "new", level="DC_QUORUM")
    ask(leader, "SET", "other", 1, level="DC_QUORUM")
    log = replica_of(leader).copy.log
    world.run(0.1)
    log.reset(log.terms, log.last)
    heal()
    settle(world)
    assert {stored(leader, key) for key in KEYS} == {b"new"}


def test_a_set_from_the_term_of_this_leader_is_set_aside_too():
    world = started()
    leader, first, _ = leader_first(world)
    world.run(0.5)
    deliver = delay_overwrites(first)
    ask(first, "SET", "k", "old")
    world.run(0.1)
    for key in ("k", "other", "other"):
        ask(leader, "SET", key, "new", level="DC_QUORUM")
    world.run(12)
    drop_history(leader)
    deliver()
    world.run(2)
    assert stored(leader, "k") == b"new" and world.counts["log_incomplete_merges"]


def test_the_next_leader_does_not_take_the_first_part_of_a_merge_for_a_conflict(one_page_at_a_time):
    world, leader, alone, heal = partitioned("SET first 1")
    for _ in range(200):
        ask(alone, "APPEND", "k", "x")
    heal()
    (other,) = (one for one in world.machines.values() if one not in (leader, alone))
    assert world.run(5, lambda: len(stored(other, "k") or b"") > 40, every_us=0)
    leader.kill()
    world.run(0.01)
    log = replica_of(other).copy.log
    while not log.index(log.last):
        pass
    drop_history(other)
    world.run(2)
    leader.start()
    settle(world)
    assert len(stored(other, "k")) == 200


def test_a_set_does_not_replace_a_later_one_whose_entry_is_damaged():
    world, leader, alone, heal = partitioned("SET first 1")
    ask(alone, "GETSET", "k", "old")
    for key in ("before", "k", "behind"):
        ask(leader, "SET", key, "new", level="DC_QUORUM")
    items = leader.disks[world.shards[0].name].logs["entries"].items
    items[-2] = items[-2][0], items[-2][1] ^ 1
    heal()
    settle(world)
    assert stored(leader, "k") == b"new"


def test_a_value_with_unknown_writes_is_kept_or_saved():
    world, leader, alone, heal = partitioned("RPUSH {k} 1", "RPUSH {k}t 2")
    ask(leader, "LPUSH", "{k}", "pushed", level="DC_QUORUM")
    ask(leader, "INCR", "n", level="DC_QUORUM")
    drop_history(leader)
    ask(leader, "INCR", "n", level="DC_QUORUM")
    ask(alone, "RENAME", "{k}t", "{k}")
    heal()
    settle(world)
    assert b"pushed" in stored(leader, "{k}") or b"pushed" in conflicts_in(world)


def test_a_value_from_before_a_new_replicas_first_entry_loses_to_a_later_deletion():
    world = started(limits=Limits(log_bytes=6000))
    leader, alone, _ = leader_first(world)
    ask(leader, "SET", "first", 1, level="DC_QUORUM")
    heal = partition(world, [alone.member])
    FAULTS["new_machine"](world, alone)()
    world.run(2)
    assert ask(alone, "RPUSH", "k", "old") == 1
    world.run(0.1)
    ask(leader, "DEL", "k", level="DC_QUORUM")
    for _ in range(20):
        ask(alone, "GETSET", "filler", "x" * 500)
    world.run(2.2)
    heal()
    settle(world)
    assert stored(leader, "k") is None


def lose_history(leader, *, has_table):
    ask(leader, "INCR", "n", level="DC_QUORUM")
    log = replica_of(leader).copy.log
    while has_table and not log.index(log.last):
        pass
    drop_history(leader)
    ask(leader, "INCR", "n", level="DC_QUORUM")


@pytest.mark.parametrize("has_table", [False, True])
@pytest.mark.parametrize("removal", ["DEL k", "SREM k base", "PEXPIRE k 0"])
def test_a_renewal_does_not_undo_a_removal(has_table, removal):
    world, leader, alone, heal = partitioned("SADD k base", "PEXPIRE k 3000")
    assert ask(leader, *removal.split(), level="DC_QUORUM") == 1
    lose_history(leader, has_table=has_table)
    assert ask(alone, "PEXPIRE", "k", 900_000) == 1
    world.run(3)
    heal()
    settle(world)
    assert stored(leader, "k") is None and b"base" in conflicts_in(world)


def test_an_expired_write_of_a_key_that_the_leader_may_have_renewed_is_saved():
    world, leader, alone, heal = partitioned("SADD k base", "PEXPIRE k 3000")
    assert ask(leader, "PEXPIRE", "k", 900_000, level="DC_QUORUM") == 1
    lose_history(leader, has_table=False)
    assert ask(alone, "SADD", "k", "added") == 1
    world.run(3)
    heal()
    settle(world)
    assert any(name[0] == "set aside" and b"added" in name[1] for name in world.counts)


@pytest.mark.parametrize("deadline", [(), ("PEXPIRE k 900000",)])
def test_a_resumed_hand_over_keeps_the_pushes_of_both_sides(deadline):
    world, leader, alone, heal = partitioned("RPUSH k base", *deadline)
    ask(alone, "RPUSH", "k", "first")
    heal()
    assert world.run(5, lambda: b"first" in stored(leader, "k"), every_us=0)
    heal = partition(world, [alone.member])
    world.run(1.5)
    ask(leader, "RPUSH", "k", "majority", level="DC_QUORUM")
    lose_history(leader, has_table=True)
    ask(alone, "RPUSH", "k", "second")
    heal()
    settle(world)
    assert stored(leader, "k") == [b"base", b"first", b"majority", b"second"]


def test_a_write_that_loses_to_a_dropped_dump_is_saved():
    world, leader, alone, heal = partitioned("SADD k base")
    ask(alone, "SADD", "k", "added")
    assert ask(leader, "RESTORE", "k", 0, ask(leader, "DUMP", "k").decode(), "REPLACE", level="DC_QUORUM") == b"OK"
    lose_history(leader, has_table=True)
    heal()
    settle(world)
    assert stored(leader, "k") == {b"base"} and b"added" in conflicts_in(world)


def test_a_push_with_a_renewal_reaches_a_list_that_the_leader_has_emptied():
    world, leader, alone, heal = partitioned("RPUSH k done", "PEXPIRE k 500000")
    ask(leader, "LPOP", "k", level="DC_QUORUM")
    lose_history(leader, has_table=True)
    ask(alone, "RPUSH", "k", "new")
    ask(alone, "PEXPIRE", "k", 900_000)
    heal()
    settle(world)
    assert stored(leader, "k") == [b"new"]


def test_a_resumed_hand_over_still_sends_the_values_that_were_asked_for():
    world, leader, alone, heal = partitioned("SET {k}old v")
    ask(alone, "RENAME", "{k}old", "{k}new")
    ask(alone, "INCR", "merged")
    heal()
    assert world.run(5, lambda: stored(leader, "merged"), every_us=0)
    heal = partition(world, [alone.member])
    world.run(1.5)
    assert stored(leader, "{k}new") is None
    lose_history(leader, has_table=True)
    heal()
    settle(world)
    assert (stored(leader, "{k}old"), stored(leader, "{k}new")) == (None, b"v")


@pytest.mark.parametrize("seed", range(12))
def test_no_merge_differs_silently_from_one_with_complete_logs(seed):
    assert merge_matrix.problems_of(seed) == []


def test_a_shorter_deadline_is_not_undone():
    writes, times = ("INCR K", merge_matrix.LONG), (merge_matrix.LATER, merge_matrix.LOGGED)
    cases = [merge_matrix.Case("SET K 10", write, merge_matrix.SHORT, when) for write in writes for when in times]
    assert merge_matrix.silent_differences(cases, "leader's log") == []


@pytest.mark.parametrize("removal", ["DEL k", "SREM k old"])
def test_a_key_that_a_merge_empties_and_fills_keeps_the_later_deadline(removal):
    world, leader, alone, heal = partitioned("SADD k old")
    for command in (removal, "SADD k new", "PEXPIRE k 500000"):
        ask(alone, *command.split())
    ask(leader, "PEXPIRE", "k", 900_000, level="DC_QUORUM")
    deadline_ms = leader.store.keys.expiries[b"k"]
    heal()
    settle(world)
    assert (stored(leader, "k"), leader.store.keys.expiries.get(b"k")) == ({b"new"}, deadline_ms)
