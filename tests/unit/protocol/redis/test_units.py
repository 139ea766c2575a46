"""Keys that name their database, what a unit has done, pops that are taken back, and patterns of channels."""

import random

import pytest

from dynomite_mp.compat.netflix.resp3_shape import reshape_frame
from dynomite_mp.membership.token import HASH_NAMES, hash_key, tagged
from dynomite_mp.protocol.redis import blocking, patterns, transactions
from dynomite_mp.protocol.redis.commands import COMMAND_IDS
from dynomite_mp.protocol.redis.databases import addressed, named, unaddressed
from dynomite_mp.protocol.redis.framer import frame_keys
from dynomite_mp.protocol.redis.replies import encode_reply
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transaction_commands import packed
from dynomite_mp.protocol.redis.transactions import Done
from tests.kit.load.bare_store import BareStore
from tests.kit.nodes import Resp
from tests.models import token_model


@pytest.mark.parametrize(
    "line", ["MSET a$1 $ b 2", "EVAL x 2 a b c", "XREAD STREAMS a b 0 0", "SORT a STORE b", "ZUNIONSTORE a 1 b"]
)
def test_keys_get_the_name_of_their_database_and_lose_it(line):
    asked = request(*line.split())
    for database in range(16):
        there = addressed(asked, database)
        assert frame_keys(there).keys == [named(database, key) for key in frame_keys(asked).keys]
        assert unaddressed(there) == (database, asked)


def test_a_database_has_one_token_whatever_the_hash_and_the_tags():
    for database in range(1, 16):
        keys = [tagged(named(database, key), tag) for key in (b"", b"a{b}", b"{}") for tag in ("", "{}", "::")]
        assert {hash_key(name, key) for name in HASH_NAMES for key in keys} == {token_model.of_database(database)}


@pytest.mark.parametrize(
    ("words", "reply", "is_write"),
    [
        (("BITFIELD", "set", "GET", "u8", "0"), [1], False),
        (("BITFIELD", "k", "SET", "u8", "0", "1"), [0], True),
        (("BITFIELD", "k", "GET", "u8", "0", "IncrBy", "u8", "0", "1"), [0, 1], True),
        (("SETRANGE", "k", "0", ""), 3, False),
        (("SETRANGE", "", "0", "x"), 3, True),
    ],
)
def test_a_write_command_that_only_reads_has_no_effect(words, reply, is_write):
    """In a merge it would count as the key's latest write, and would undo the other side's."""
    done = Done(b"", 0)
    done.note([word.encode() for word in words], encode_reply(reply, 2), 5000)
    assert done.writes == [request(*words)] * is_write


def test_replicas_get_what_was_decided_and_nothing_of_what_failed():
    done = Done(b"", 1)
    for line, reply in [("GET a", b"x"), ("SPOP s", b"m"), ("SETNX a 1", 0), ("BLPOP a l 0", [b"l", b"x"])]:
        done.note(line.encode().split(), encode_reply(reply, 2), 5000)
    done.note([b"INCR", b"a"], b"-ERR value is not an integer\r\n", 5000)
    done.note([b"EXPIRE", b"s", b"2"], b":1\r\n", 5000)
    assert list(done.keys) == [named(1, b"s"), named(1, b"l")]
    assert done.writes == [request("SREM", "s", "m"), request("LPOP", "l"), request("PEXPIREAT", "s", 7000)]


@pytest.mark.parametrize(
    ("line", "answer", "back"),
    [
        ("blpop a l 0", ["l", "x"], "LPUSH l x"),
        ("blmpop 0 1 l RIGHT COUNT 2", ["l", ["x", "y"]], "RPUSH l y x"),
        ("bzmpop 0 1 z MIN COUNT 2", ["z", [["x", "1"], ["y", "2"]]], "ZADD z NX 2 y 1 x"),
        ("brpoplpush l m 0", "x", ""),
    ],
)
def test_a_pop_is_taken_back(line, answer, back):
    form = blocking.POPS[line.split()[0]](line.encode().split())
    assert list(form.taking_back(encode_reply(answer, 2))) == back.encode().split()


def test_patterns_match_what_they_do_in_a_datastore():
    rng = random.Random(1)
    names = {bytes(rng.choices(b"abc]-^\\*\n", k=rng.randint(1, 4))) for _ in range(300)}
    with BareStore() as bare, Resp(bare.host, bare.port) as store:
        store.call("MSET", *(word for name in names for word in (name, 1)))
        for _ in range(2000):
            pattern = bytes(rng.choices(b"abc**?[[]]-^\\", k=rng.randint(1, 7)))
            assert set(filter(patterns.compiled(pattern).fullmatch, names)) == set(store.call("KEYS", pattern)), pattern
    assert not patterns.compiled(b"a*" * 200 + b"b").fullmatch(b"a" * 5000)


@pytest.mark.parametrize("line", ["PING", "PUBLISH c m", "EVAL x 1 a", "BLPOP a 0", "SELECT 2", "SORT a", "MOVE a 2"])
def test_only_commands_on_keys_make_a_plain_unit(line):
    commands = [(None, one.encode().split()) for one in ("SETEX a 2 v", "MGET b a", line)]
    assert packed(commands, 5000) is None
    requests = [request("SET", "a", "v", "PXAT", 7000), request("MGET", "b", "a")]
    assert packed(commands[:2], 5000) == ([b"a", b"b"], requests)
    assert packed(commands[:1], 0) == ([b"a"], [request("SETEX", "a", 2, "v")])


@pytest.mark.parametrize("how", [transactions.SINGLE, transactions.READ])
def test_the_reply_to_a_single_command_at_a_lead_gets_its_shape(how):
    asked = transactions.wrap([b"h"], how, [request("HGETALL", "h")])
    assert reshape_frame(COMMAND_IDS["dyno:unit"], asked, encode_reply([b"f", b"v"], 2)) == encode_reply({"f": "v"}, 3)
