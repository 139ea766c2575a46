"""Gets as one line, and its reply dealt out to them."""

import random

import pytest

from dynomite_mp.errors import ProtocolError
from dynomite_mp.protocol.memcache.joined_gets import as_one_line, shares_of

NO_MEMORY = b"SERVER_ERROR out of memory writing get response\r\n"
VALUES = (b"", b"x", b"END\r\n", b"VALUE a 0 1\r\nx\r\nEND\r\n", b"v" * 700)


def reply_to(line, items):
    keys = [key for key in line.removesuffix(b"\r\n").split(b" ")[1:] if key in items]
    return b"".join(b"VALUE %b 7 %d\r\n%b\r\n" % (key, len(items[key]), items[key]) for key in keys) + b"END\r\n"


def test_each_keeps_its_size_and_all_are_one_line():
    assert as_one_line([b"get a\r\n", b"get b c\r\n", b"get d\r\n"]) == [b"get a  ", b"    b c  ", b"    d\r\n"]


@pytest.mark.parametrize("text", [b"gets a\r\n", b"gat 1 a\r\n", b"get ab\n", b"get\r\n", b"mg a v\r\n"])
def test_only_a_get_with_the_usual_line_end_is_joined(text):
    with pytest.raises(ProtocolError):
        as_one_line([text])


def test_each_is_answered_as_if_it_had_been_asked_alone():
    rng = random.Random(1)
    for _ in range(1500):
        size = rng.choice((1, 6, 7, 8, 14, 15, 16, 30, 31, 32, 248))
        keys = [b"k" * size + end for end in (b"", b"a", b"b", b"ab", b"\r")] + [b"j" + b"k" * size, b"get", b"END"]
        items = {key: rng.choice(VALUES) for key in rng.sample(keys, rng.randrange(len(keys) + 1))}
        gets = [
            b"get%b%b\r\n" % (b"".join(rng.choice((b" ", b" ", b"  ")) + key for key in asked), rng.choice((b"", b" ")))
            for asked in (rng.choices(keys, k=rng.randrange(1, 5)) for _ in range(rng.randrange(2, 6)))
        ]
        reply = reply_to(b"".join(as_one_line(gets)), items)
        wanted = [reply_to(get, items) for get in gets]
        assert shares_of(gets, reply) == shares_of(gets, reply, rng.randrange(1, 30)) == wanted
        cut = shares_of(gets, reply[: rng.randrange(len(reply))])
        assert cut == wanted[: len(cut)] and len(cut) < len(gets)


def test_keys_and_values_that_are_nearly_all_alike_are_told_apart():
    rng = random.Random(2)
    for _ in range(1500):
        size, value = rng.choice((1, 7, 8, 15, 16, 32, 33, 249)), b"v" * rng.choice((0, 1, 32, 1000, 10_000))
        keys = [b"%0*d" % (size + (rng.random() < 0.05), number) for number in range(10)]
        items = {key: value + b"+" * (rng.random() < 0.1) for key in keys if rng.random() < 0.9}
        gets = [b"get %b\r\n" % b" ".join(rng.choices(keys, k=rng.randrange(1, 12))) for _ in range(3)]
        reply, wanted = reply_to(b"".join(as_one_line(gets)), items), [reply_to(get, items) for get in gets]
        assert shares_of(gets, reply) == shares_of(gets, reply, rng.randrange(1, 300)) == wanted


def test_keys_that_read_like_the_line_of_a_value_are_not_taken_for_its_key():
    gets, items = [b"get abcde a 7 1 x\r\n", b"get a\r\n"], {b"abcde": b"1", b"a": b"2"}
    assert shares_of(gets, reply_to(b"".join(as_one_line(gets)), items)) == [reply_to(get, items) for get in gets]


@pytest.mark.parametrize("step", [0, 1])
def test_a_refusal_is_that_of_all_that_have_not_all_their_values(step):
    gets, a, b = [b"get a\r\n", b"get b c\r\n", b"get d\r\n"], b"VALUE a 0 1\r\n1\r\n", b"VALUE b 0 1\r\n2\r\n"
    assert shares_of(gets, NO_MEMORY, step) == [NO_MEMORY] * 3
    assert shares_of(gets, a + b + NO_MEMORY, step) == [a + b"END\r\n", b + NO_MEMORY, NO_MEMORY]


@pytest.mark.parametrize("reply", [b"VALUE a x 1\r\n1\r\n", b"VALUE a 0 99999999999\r\n", b"VALUE " + b"a" * 400])
def test_what_is_no_value_is_given_to_nobody(reply):
    with pytest.raises(ProtocolError):
        shares_of([b"get a\r\n", b"get b\r\n"], reply)
