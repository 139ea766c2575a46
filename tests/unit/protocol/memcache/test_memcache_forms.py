"""memcached's requests and replies, without a datastore."""

import itertools
import random

import pytest

from dynomite_mp.datastore.memcached.dialect import MemcacheReplies
from dynomite_mp.errors import WIRE_ERRORS
from dynomite_mp.protocol.memcache import effects, replies
from dynomite_mp.protocol.memcache.cas_ids import ID_BITS, CasIds
from dynomite_mp.protocol.memcache.client_text import requests_in
from dynomite_mp.protocol.memcache.commands import Manner
from dynomite_mp.protocol.memcache.forms import text_of
from dynomite_mp.protocol.memcache.replies import reply_size
from dynomite_mp.protocol.redis.transactions import words_of
from tests.fuzz import fuzz_memcache

REPLIES = (
    b"END\r\n", b"VALUE a 0 5\r\nEND\r\n\r\nVALUE b 1 0 7\r\n\r\nEND\r\n", b"VA 2 f0\r\nEN\r\n", b"HD\r\n", b"12\r\n",
    b"STAT a 1\r\nSTAT b 2\r\nEND\r\n", b"SERVER_ERROR no\r\n", b"VERSION 1.6\r\n", b"-ERR of a node\r\n",
)  # fmt: skip


def asked(text):
    ((array, _),), _ = requests_in(text + b"\r\n")
    return words_of(array)


def test_manners_have_the_same_numbers_where_they_are_compiled():
    assert [getattr(replies, manner.name) for manner in Manner] == list(Manner)


def test_both_readers_agree_and_the_datastore_gets_one_request():
    for data, step in itertools.islice(fuzz_memcache.inputs(1), 3000):
        assert fuzz_memcache.finding(data, step) is None, data


def test_keys_of_one_size_are_read_as_any_others_wherever_a_blank_is_added_or_missing():
    rng = random.Random(1)
    for _ in range(3000):
        size = rng.choice((1, 2, 7, 8, 9, 10, 15, 16, 32, 33, 99, 100, 250, 251))
        line = bytearray(b"".join(b" %0*d" % (size, rng.randrange(10)) for _ in range(rng.randrange(1, 20))))
        for _ in range(rng.randrange(3)):
            line[rng.randrange(1, len(line))] = rng.choice(b"  x")
        data = rng.choice((b"get", b"gets")) + bytes(line) + b"\r\n"
        assert fuzz_memcache.finding(data, 7) is None, data


@pytest.mark.parametrize(
    ("data", "row"),
    [(b"x" * 3000, "line_too_long"), (b"ms k 2000000000\r\n", "value_too_large")],
    ids=["line", "value"],
)
def test_what_cannot_be_framed_is_named(data, row):
    assert requests_in(data) == ([], WIRE_ERRORS[row].code)


@pytest.mark.parametrize("reply", REPLIES)
def test_a_reply_is_whole_with_its_last_byte(reply):
    assert [reply_size(bytearray(reply[:size])) for size in range(len(reply))] == [0] * len(reply)
    assert reply_size(bytearray(reply + b"HD\r\n")) == len(reply)


@pytest.mark.parametrize("step", [1, 7, 1000])
def test_a_listing_keeps_only_its_keys(step):
    data, replies = b"key=a%20b exp=-1 la=1\nkey=END exp=-1 la=2\nEND\r\nHD\r\n", MemcacheReplies()
    found = []
    for at in range(0, len(data), step):
        replies.feed(data[at : at + step])
        found += iter(replies.gets, False)
    assert found == [b"a%20b END ", b"HD\r\n"]


def test_ids_carry_their_mark_and_others_match_nothing():
    ids, own = CasIds(5), 5 << ID_BITS | 9
    assert ids.answered(b"VALUE k 0 4 9\r\n c9 \r\nEND\r\n") == b"VALUE k 0 4 %d\r\n c9 \r\nEND\r\n" % own
    assert ids.answered(b"VA 3 kc9 c9\r\n c9\r\n") == b"VA 3 kc9 c%d\r\n c9\r\n" % own
    assert ids.asked(b"cas k 0 0 1 %d\r\nx\r\n" % own) == b"cas k 0 0 1 9\r\nx\r\n"
    assert ids.asked(b"md C9 C%d\r\n" % own) == b"md C9 C9\r\n"
    for foreign in (9, 6 << ID_BITS | 9):
        assert int(ids.asked(b"cas k 0 0 1 %d\r\nx\r\n" % foreign).split()[5]) >> ID_BITS


@pytest.mark.parametrize(
    ("request_text", "reply", "effect"),
    [
        (b"add k 3 2000000000 1\r\nx", b"STORED", b"ms k 1 F3 T2000000000\r\nx\r\n"),
        (b"cas k 3 0 1 7\r\nx", b"EXISTS", b""),
        (b"ms YSBi 1 b ME\r\nx", b"HD", b"ms YSBi 1 F0 T0 b\r\nx\r\n"),
        (b"ms k 1 MR\r\nx", b"SERVER_ERROR object too large for cache", b"delete k\r\n"),
        (b"md k C7", b"HD", b"delete k\r\n"),
        (b"md k I C7 T0", b"HD", b"md k I T0\r\n"),
        (b"mg k v N0 c", b"VA 1 c3\r\nx", b""),
        (b"mg k v N0", b"VA 0 W\r\n", b"mg k N0\r\n"),
        (b"mg k v N0 R9", b"VA 1 W\r\nx", b"mg k R9\r\n"),
        (b"mg k s N0 R9", b"HD s1 W", b"mg k R9\r\n"),
        (b"mg k N0 R9", b"HD W", b"mg k N0 R9\r\n"),
        (b"gats 0 a b", b"END", b"gat 0 a b\r\n"),
    ],
)
def test_replicas_get_what_builds_on_nothing(request_text, reply, effect):
    found = effects.effect_of(asked(request_text), reply + b"\r\n")
    assert (found and text_of(found)) == effect


def test_a_count_travels_as_the_item_and_a_stale_one_as_none():
    words = asked(b"incr k 1")
    effect = effects.effect_of_probe(words, b"8\r\n", b"VA 1 f2 t10\r\n8\r\n", 2_000_000_000_500)
    assert text_of(effect) == b"ms k 1 F2 T2000000010\r\n8\r\n"
    assert text_of(effects.effect_of_probe(words, b"8\r\n", b"VA 1 f2 t-1 X W\r\n8\r\n", 0)) == b"delete k\r\n"
    assert effects.effect_of_probe(words, b"8\r\n", b"SERVER_ERROR no\r\n", 0) is None
