"""The writer of requests gives the same bytes for small and for large arguments."""

import pytest

from dynomite_mp.protocol.redis.requests import request


@pytest.mark.parametrize("size_bytes", [0, 4095, 4096, 1 << 20])
def test_an_argument_of_any_size_is_a_bulk_string(size_bytes):
    word = b"x" * size_bytes
    bulk = b"$%d\r\n%b\r\n" % (size_bytes, word)
    assert request(word, 7, word) == b"*3\r\n" + bulk + b"$1\r\n7\r\n" + bulk
