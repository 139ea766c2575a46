"""Which Redis writes can be merged without knowing the concurrent ones."""

import pytest

from dynomite_mp.datastore.redis.merge import needs_history
from dynomite_mp.protocol.log.entries import MODIFY
from dynomite_mp.protocol.redis.requests import request

NEEDED = {  # if it is the later write, and if it is the earlier one
    (False, False): ("INCR k", "RPUSH k a", "PFADD k a"),
    (False, True): ("HSET k f 1", "HINCRBY k f 1", "SREM k a", "PERSIST k", "SET k 1 KEEPTTL"),
    (True, True): ("LPOP k", "LSET k 0 a", "LTRIM k 0 1", "ZREMRANGEBYRANK k 0 0", "XADD k 1-1 f v", "XDEL k 1-1"),
}


@pytest.mark.parametrize(("text", "needed"), [(text, needed) for needed, texts in NEEDED.items() for text in texts])
def test_a_write_needs_the_history_if_its_effect_depends_on_it(text, needed):
    write = MODIFY, 0, (b"k",), request(*text.split()), b"", 0
    assert (needs_history(write, False), needs_history(write, True)) == needed
