"""A conditional store for which memcached has no room leaves the old item alone."""

import shutil
import socket
import struct

import pytest

from tests.kit.cluster import LAYOUTS, running_cluster
from tests.kit.load.memcache_client import Text
from tests.kit.nodes import CLIENT_PORT

pytestmark = pytest.mark.skipif(shutil.which("memcached") is None, reason="needs memcached")
HEADER = struct.Struct(">BBHBBHIIQ")
SET, ADD, REPLACE, APPEND, PREPEND = 1, 2, 3, 14, 15
TOO_LARGE = 3


def store(link, opcode, value, cas_id=0):
    """Return the status and the cas id."""
    extras = bytes(8 if opcode < APPEND else 0)
    body = extras + b"k" + value
    link.sendall(HEADER.pack(0x80, opcode, 1, len(extras), 0, 0, len(body), 0, cas_id) + body)
    with link.makefile("rb") as replies:
        *_, status, size, _, cas_id = HEADER.unpack(replies.read(HEADER.size))
        replies.read(size)
    return status, cas_id


def test_a_binary_value_that_is_too_large_deletes_nothing():
    with running_cluster(LAYOUTS["1x3"], data_store="memcache", peer_silence_ms=5000) as cluster:
        cluster.wait_leading()
        host = cluster.nodes[0].host
        with socket.create_connection((host, CLIENT_PORT), 30) as link, Text(host) as text:
            _, cas_id = store(link, ADD, b"old")
            for opcode in (ADD, REPLACE, APPEND, PREPEND):
                assert store(link, opcode, b"x" * 1_100_000)[0] == TOO_LARGE
                assert b"old" in text.call(b"get k")
            assert cas_id and store(link, SET, b"new", cas_id)[0] == 0
            for flags in (b"F%d T0 ME" % 2**64, b"F0 T%d MR" % 2**63, b"F0 T0 C%d" % 2**64, b"F%d T0 ME" % 2**32):
                text.call(b"ms other 16 %b\r\ndelete k noreply" % flags)
                assert b"new" in text.call(b"gets k"), "a value was executed as a command"
