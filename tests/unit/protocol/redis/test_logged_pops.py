"""A blocking pop inside a transaction or script is logged as the pop that it has made."""

import pytest

from dynomite_mp.datastore.redis.writes import row_of, writes_of
from dynomite_mp.protocol.redis.replies import encode_reply
from dynomite_mp.protocol.redis.requests import request


@pytest.mark.parametrize(
    ("line", "reply", "logged"),
    [
        ("BLPOP none k 0", [b"k", b"x"], "LPOP k"),
        ("BRPOP k 0", [b"k", b"x"], "RPOP k"),
        ("BLMPOP 0 2 none k RIGHT", [b"k", [b"x"]], "RPOP k"),
        ("BZPOPMIN none k 0", [b"k", b"x", b"1"], "ZREM k x"),
    ],
)
def test_the_pop_is_logged(line, reply, logged):
    words = line.encode().split()
    (write,) = writes_of(0, row_of(words), words, request(*words), encode_reply(reply, 2))
    assert write[2:4] == ((b"k",), request(*logged.split()))
