"""Writes of Redis 8 and Valkey 9 reach the followers as changes, and not as whole values."""

from types import SimpleNamespace

import pytest

from dynomite_mp.datastore.redis import executor, field_deadlines  # noqa: F401 - the executor must load first
from dynomite_mp.datastore.redis.key_conflicts import KeyConflicts
from dynomite_mp.datastore.redis.late_overwrites import merge_late
from dynomite_mp.datastore.redis.unknown_effects import with_values
from dynomite_mp.datastore.redis.writes import Effects, _of_newer, writes_of_command
from dynomite_mp.protocol.log.entries import COMMAND, KEYS, MODIFY, OVERWRITE
from dynomite_mp.protocol.redis.databases import named
from dynomite_mp.protocol.redis.replies import encode_reply
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.script_probes import KEYS_KNOWN


def effect(line, reply):
    calls = SimpleNamespace(database=0, now_ms=1000)
    return _of_newer(calls, line.encode().split(), encode_reply(reply, 2), (b"k",), has_keys=True)


def lines(writes):
    return [b" ".join(write[COMMAND].split()[2::2]).decode().upper() or "whole value" for write in writes]


@pytest.mark.parametrize(
    ("line", "reply", "expected"),
    [
        ("DELEX k IFEQ other", 0, []),
        ("MSETEX 2 a 1 b 2 XX KEEPTTL", 1, ["SET A 1 KEEPTTL", "SET B 2 KEEPTTL"]),
        ("MSETEX 1 a keepttl", 1, ["whole value"]),
        ("INCREX k EX 5 UBOUND 9", [5, 1], ["INCREX K UBOUND 9", "PEXPIREAT K 6000"]),
        ("INCREX k UBOUND 9 EX 5 ENX", [9, 0], []),
        ("INCREX k UBOUND 9 SATURATE EXAT 5", [9, 0], ["INCREX K UBOUND 9 SATURATE", "PEXPIREAT K 5000"]),
        ("INCREX k BYFLOAT 0.5 PERSIST", [b"1.5", b"0.5"], ["INCREX K BYFLOAT 0.5", "PERSIST K"]),
        ("INCREX k BYINT 0", [0, 0], ["INCREX K BYINT 0"]),
        ("INCREX k BYINT 0 UBOUND 1 EX 5", [9, 0], ["INCREX K BYINT 0 UBOUND 1 PXAT 6000"]),
        ("INCREX k EX 5 ENX", [5, 1], ["INCREX K PXAT 6000 ENX"]),
    ],
)
def test_the_effect_follows_the_reply(line, reply, expected):
    assert lines(effect(line, reply)) == expected


@pytest.mark.parametrize(
    ("line", "reply"), [("DELEX k", 1), ("XACKDEL k g IDS 1 1-0", [1]), ("ARSET k 0 v", 1), ("INCREX k", [2, 1])]
)
def test_a_merged_write_is_logged_for_the_followers(line, reply):
    assert lines(writes_of_command(0, request(*line.split()), encode_reply(reply, 2))) == [line.upper()]


@pytest.mark.parametrize(("deadline", "first"), [(0, "SET K 5"), (500, "UNLINK K")])
def test_increx_is_repeated_on_top_of_a_late_set(deadline, first):
    late = OVERWRITE, 0, (b"k",), request("SET", "k", 5), b"", deadline
    history = [(1, late), (1_000_000, *effect("INCREX k", [1, 1]))]
    assert lines(merge_late(KeyConflicts(), history, 1000)) == [first, "INCREX K"]


@pytest.mark.parametrize(("own", "deadline"), [(0, 6000), (9000, 9000)])
def test_increx_with_enx_keeps_the_deadline_of_a_late_set(own, deadline):
    late = OVERWRITE, 0, (b"k",), request("SET", "k", 5), b"", own
    history = [(1, late), (1_000_000, *effect("INCREX k EX 5 ENX", [1, 1]))]
    assert lines(merge_late(KeyConflicts(), history, 1000)) == ["SET K 5", "INCREX K", f"PEXPIREAT K {deadline}"]


@pytest.mark.parametrize("line", ["HPEXPIREAT k 5000 FIELDS 1 f", "HSETEX k PXAT 5000 FIELDS 1 f v"])
@pytest.mark.parametrize(("at_leader", "added"), [(4999, ["HPEXPIREAT K 4999 XX FIELDS 1 F"]), (5000, []), (-1, [])])
def test_a_follower_gets_the_leaders_field_deadline_before_it_compares(line, at_leader, added):
    def one_by_one(steps, _protocol):
        yield from ()
        return [encode_reply([at_leader], 2) for _ in steps]

    writes = [(MODIFY, 0, (b"k",), request(*line.split()), b"", 0)]
    transactions = SimpleNamespace(one_by_one=one_by_one, rewrites_fields=False)
    with pytest.raises(StopIteration) as done:
        next(field_deadlines.FieldDeadlines(transactions).checks(writes, [writes]))
    assert lines(done.value.value) == [*added, "HPEXPIRETIME K FIELDS 1 F"]


@pytest.mark.parametrize("database", [0, 1])
@pytest.mark.parametrize(
    ("line", "keys"), [(b"MSETEX 1 a b", [b"a"]), (b"VADD b FP32 v a", [b"b"]), (b"DIGEST a", [])]
)
def test_a_command_writes_no_other_key_of_its_transaction(database, line, keys):
    calls = SimpleNamespace(database=database, now_ms=1000, writes=[])
    of_transaction = [named(database, key) for key in (b"a", b"b")]
    Effects(bool, True).note_call(calls, line.split(), b":1\r\n", of_transaction, KEYS_KNOWN)
    assert {key for write in calls.writes for key in write[KEYS]} == {named(database, key) for key in keys}


@pytest.mark.parametrize(("condition", "is_kept"), [("", False), ("IFEQ 5", False), ("IFEQ 4", True), ("IFNE 5", True)])
def test_a_late_set_does_not_touch_a_key_that_was_created_after_its_deletion(condition, is_kept):
    late = OVERWRITE, 0, (b"k",), request("SET", "k", 5), b"", 9000
    history = [(1, late), (2, *effect(f"DELEX k {condition}", 1)), (3, *effect("INCREX k", [1, 1]))]
    assert bool(merge_late(KeyConflicts(), history, 1000)) == is_kept


@pytest.mark.parametrize(
    ("line", "stays"), [("RENAME a k", True), ("COPY a k REPLACE", True), ("RENAME k a", False), ("COPY a k", False)]
)
def test_a_known_value_replaces_an_unknown_one_by_its_command(line, stays):
    def values(keys, *_):
        yield from ()
        return [(OVERWRITE, 0, (key,), b"", b"", 0) for key in keys]

    copying = writes_of_command(0, request(*line.split()), b":1\r\n")
    with pytest.raises(StopIteration) as done:
        next(with_values([effect("MSETEX 1 k v", 1), copying], [False, False], values, 1000))
    assert set(lines(done.value.value[1])) == {line.upper() if stays else "whole value"}
