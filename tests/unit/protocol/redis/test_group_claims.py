"""XREADGROUP with CLAIM. The replies have the form of Redis 8.8; `make accept TOPIC=servers` uses that server."""

import pytest

from dynomite_mp.protocol.redis.blocking import FORMS
from dynomite_mp.protocol.redis.framer import frame_keys
from dynomite_mp.protocol.redis.replies import encode_reply
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transactions import Done

PENDING, NEW, OTHER_NEW = ["1-1", ["f", "v"], 900, 1], ["2-1", ["f", "v"], 0, 0], ["3-1", ["f", "v"], 0, 0]


def test_the_keys_are_found_after_the_option():
    line = "XREADGROUP GROUP g c CLAIM streams STREAMS a b > >"
    assert frame_keys(request(*line.split())).keys == [b"a", b"b"]


def test_a_blocked_reader_claims_in_every_attempt():
    claiming = FORMS["xreadgroup"](b"XREADGROUP GROUP g c CLAIM 500 BLOCK 0 STREAMS a >".split())
    plain = FORMS["xreadgroup"](b"XREADGROUP GROUP g c BLOCK 0 STREAMS a >".split())
    assert b" ".join(claiming.attempt(b"a")) == b"XREADGROUP GROUP g c CLAIM 500 STREAMS a >"
    assert claiming.rivals(b"a") != plain.rivals(b"a")


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize(
    ("rest", "streams", "writes"),
    [
        ("STREAMS a >", {}, []),
        ("STREAMS a >", {"a": [PENDING]}, ["XCLAIM a g c 0 1-1 FORCE"]),
        ("STREAMS a >", {"a": [["1-1", ["f", "v"], 900, 0]]}, ["XCLAIM a g c 0 1-1 FORCE"]),
        ("STREAMS a 0", {"a": [PENDING[:2]]}, ["XREADGROUP GROUP g c COUNT 1 STREAMS a 0"]),
        (
            "NOACK COUNT 9 STREAMS a b > >",
            {"a": [PENDING, NEW], "b": [NEW, OTHER_NEW]},
            [
                "XCLAIM a g c 0 1-1 FORCE",
                "XREADGROUP GROUP g c NOACK COUNT 1 STREAMS a >",
                "XREADGROUP GROUP g c NOACK COUNT 2 STREAMS b >",
            ],
        ),
    ],
)
def test_followers_get_commands_that_do_not_depend_on_the_clock(protocol, rest, streams, writes):
    reply = encode_reply((streams if protocol == 3 else list(streams.items())) or None, protocol)
    done = Done(reply)
    done.note(f"XREADGROUP GROUP g c CLAIM 500 {rest}".encode().split(), reply, 0)
    assert done.writes == [request(*line.split()) for line in writes]
