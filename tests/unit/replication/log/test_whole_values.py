"""A hand-over merges a whole value, or sets it aside."""

import itertools

import pytest

from dynomite_mp.datastore.redis.key_conflicts import KeyConflicts
from dynomite_mp.datastore.redis.merged_fields import marked
from dynomite_mp.protocol.log.entries import AT_ONE, COMMAND, CREATE, EXPECT, MODIFY, WRITES
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transaction_commands import words_in
from dynomite_mp.replication.log.hand_over import HandOver
from dynomite_mp.replication.log.ports import Limits
from tests.sim.log.runs import ask, differences, partition, settle, started
from tests.sim.log.scripts import conflicts_in, leader_first, partitioned, replica_of, stored
from tests.sim.log.store import Store


@pytest.mark.usefixtures("portable_values")
@pytest.mark.parametrize("refused", [{b"RESTORE"}, {b"RESTORE", b"RPUSH"}], ids=["its dump", "every form"])
def test_a_renamed_value_survives_a_leader_that_refuses_it(refused, monkeypatch):
    world, leader, alone, heal = partitioned("RPUSH {k}a precious")
    execute = Store.execute

    def refusing(own, words, now_ms):
        return b"-ERR refused\r\n" if own is leader.store and words[0] in refused else execute(own, words, now_ms)

    monkeypatch.setattr(Store, "execute", refusing)
    assert ask(alone, "RENAME", "{k}a", "{k}b") == b"OK"
    heal()
    settle(world)
    is_merged = b"RPUSH" not in refused
    assert stored(alone, "{k}b") == ([b"precious"] if is_merged else None) and not differences(world)
    is_saved = any(name[0] == "set aside" and b"precious" in name[1] for name in world.counts)
    assert is_saved == replica_of(alone).copy.ballot.has_lost_writes != is_merged


def test_a_page_that_its_sender_cannot_repeat_is_merged_in_part_and_set_aside(monkeypatch):
    """Release 0.3.0 sends only the values and their timestamps, and ignores the reply."""
    world, leader, alone, heal = partitioned("RPUSH {k}a precious")
    execute = Store.execute

    def refusing(own, words, now_ms):
        return b"-ERR refused\r\n" if own is leader.store and words[0] == b"RESTORE" else execute(own, words, now_ms)

    monkeypatch.setattr(Store, "execute", refusing)
    monkeypatch.setattr(HandOver, "_with_history", lambda _, *fields: fields)
    monkeypatch.setattr(HandOver, "_stored", lambda *_: None)
    assert ask(alone, "RENAME", "{k}a", "{k}b") == b"OK"
    heal()
    settle(world)
    assert stored(leader, "{k}a") is None and not differences(world)
    assert any(name[0] == "set aside" and b"precious" in name[1] for name in world.counts)


@pytest.mark.parametrize("order", [1, -1], ids=["the minority wins", "the majority wins"])
def test_the_value_that_loses_a_conflict_is_set_aside(order):
    world, *sides, heal = partitioned("SET k +")
    for machine, text in zip(sides[::order], ("early", "later"), strict=True):
        assert ask(machine, "APPEND", "k", text) == 6
    heal()
    settle(world)
    assert stored(sides[0], "k") == b"+later" and b"+early" in conflicts_in(world)


def write_of(step):
    """A number is the deadline that a check has found for the field."""
    if isinstance(step, int):
        return EXPECT, 0, (b"h",), request(b"HPEXPIRETIME", b"h", b"FIELDS", 1, b"f"), b"*1\r\n:%d\r\n" % step, 0
    command, _, reply = step.encode().partition(b" -> ")
    reply = b"*1\r\n" * (b"FIELDS" in command) + b":%b\r\n" % (reply or b"1")
    kind = CREATE if command.startswith(b"HSETNX") else MODIFY
    return kind, 0, (b"h",), request(*command.replace(b"HSETNX", b"HSET").split()), reply, 0


def merged_at(now_ms, theirs, ours_ms=0, ours=()):
    rules = KeyConflicts()
    rules.note_fork(True)
    for step in ours:
        rules.note(1000 * ours_ms, write_of(step), False)
    (operation,) = marked([(1, 1, 2_000_000, None, list(map(write_of, theirs)), AT_ONE)])
    return [rules.merge(2_000_000, write, 0, now_ms) for write in operation[WRITES]]


@pytest.mark.parametrize(
    ("ours_ms", "ours", "their_deadline", "expected"),
    [
        (1000, [], 5000, []),
        (1000, [], 9500, ["HINCRBY h f 1", "HPEXPIREAT h 9500 NX FIELDS 1 f"]),
        (1000, [], 99000, ["HINCRBY h f 1"]),
        (1000, ["HSET h other 1"], 5000, []),
        (1000, ["HINCRBY h f 7", 5000], 5000, []),
        (1000, ["HSET h f 7"], 5000, ["HINCRBY h f 1"]),
        (1000, ["HPERSIST h FIELDS 1 f", -1], 5000, ["HINCRBY h f 1"]),
        (1000, ["HPEXPIREAT h 5000 FIELDS 1 f", 5000], -1, []),
        (6000, ["HINCRBY h f 7"], 5000, []),
        (6000, ["HINCRBY h f 7", "HPEXPIREAT h 99000 FIELDS 1 f", 99000], 5000, []),
    ],
)
def test_a_merged_increment_expires_with_its_field(ours_ms, ours, their_deadline, expected):
    merged = merged_at(9000, ["HINCRBY h f 1", their_deadline], ours_ms, ours)
    assert [b" ".join(words_in(write[COMMAND])).decode() for own in merged for write in own] == expected


EXPIRES, RESTORED = ["HPEXPIREAT h 99000 FIELDS 1 f", 99000], "HPEXPIREAT h 99000 NX FIELDS 1 f"


@pytest.mark.parametrize(
    ("ours", "theirs", "expected"),
    [
        (["HPERSIST h FIELDS 1 f", -1, "HINCRBY h f 5 -> 105", -1], "HSETNX h f 7", ["HSETNX h f 7"]),
        (["HINCRBYFLOAT h f 5", 99000], "HSETNX h f 7", ["HSETNX h f 7"]),
        (["HINCRBY h f 5 -> 5", *EXPIRES], "HSETNX h f 7", ["HDEL h f", "HSETNX h f 7", "HINCRBY h f 5", RESTORED]),
        (["HPEXPIREAT h 99000 NX FIELDS 1 f -> 0", 5000], "HSET h f 7", ["HSET h f 7"]),
        (EXPIRES, "HSET h f 7", ["HSET h f 7", RESTORED]),
        (["HPEXPIREAT h 5000 FIELDS 1 f", 5000], "HSET h f 7 g 8", ["HSET h g 8"]),
        (["HINCRBY h f 5", 5000], "HSET h f 7", ["HSET h f 7", "HINCRBY h f 5"]),
    ],
)
def test_an_earlier_assignment_keeps_the_value_and_deadline_of_later_writes(ours, theirs, expected):
    (merged,) = merged_at(9000, [theirs], 3000, ours)
    assert [b" ".join(words_in(write[COMMAND])).decode() for write in merged if write[COMMAND]] == expected


@pytest.mark.parametrize("renewal", [["HGETEX h PERSIST FIELDS 1 f"], ["HINCRBY h f 1", "HPERSIST h FIELDS 1 f"]])
def test_a_renewed_field_needs_the_whole_value(renewal):
    assert merged_at(9000, [*renewal, -1])[-1] is None


@pytest.mark.parametrize("order", list(itertools.permutations(range(3))), ids=str)
def test_each_losing_value_of_three_sides_is_set_aside(order):
    world = started()
    sides, texts = leader_first(world), ["first", "second", "third"]
    ask(sides[0], "SET", "k", "+", level="DC_QUORUM")
    heals = [partition(world, [sides[0].member], [sides[1].member]), partition(world, [sides[2].member])]
    world.run(2)
    for at, text in zip(order, texts, strict=True):
        assert ask(sides[at], "APPEND", "k", text) == 1 + len(text)
    for heal in heals:
        heal()
        world.run(3)
    settle(world)
    assert [text for text in texts if text.encode() not in stored(sides[0], "k") + conflicts_in(world)] == []


def test_the_value_of_a_renewal_that_is_set_aside_is_kept_too():
    limits = Limits(log_bytes=3000, recent_bytes=500)
    world, leader, alone, heal = partitioned("RPUSH k precious", "PEXPIRE k 4000", limits=limits)
    assert [ask(alone, "PERSIST", "k"), ask(leader, "RPUSH", "k", "later")] == [1, 2]
    for _ in range(20):
        ask(leader, "SET", "filler", "x" * 500, level="DC_QUORUM")
        world.run(0.25)
    heal()
    settle(world)
    assert b"precious" in conflicts_in(world)


def test_a_value_that_loses_to_a_rename_is_set_aside():
    world, leader, alone, heal = partitioned("RPUSH {q} old")
    assert [ask(alone, "RPUSH", "{q}", "job"), ask(leader, "RENAME", "{q}", "{q}batch")] == [2, b"OK"]
    heal()
    settle(world)
    assert b"job" in conflicts_in(world)
