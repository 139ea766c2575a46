"""Every form of a deletion wins over an earlier write in another datacenter."""

import shutil
from itertools import product

import pytest

from tests.kit.cluster import running_cluster
from tests.kit.load.memcache_client import Text
from tests.kit.nodes import wait_for

pytestmark = pytest.mark.skipif(shutil.which("memcached") is None, reason="needs memcached")
WRITES = b"touch %b 900", b"replace %b 0 0 1\r\n8", b"incr %b 1"
DELETIONS = b"delete %b", b"md %b", b"md %b k O1"


def test_a_deletion_outlasts_a_concurrent_earlier_write():
    cases = {b"k%d" % at: case for at, case in enumerate(product(WRITES, DELETIONS))}
    layout = {"dc1": {"r1": "o"}, "dc2": {"r1": "o"}}
    with running_cluster(layout, data_store="memcache", peer_silence_ms=5000) as cluster:
        cluster.wait_leading()
        with Text(cluster.nodes[0].host) as deleter, Text(cluster.nodes[1].host) as writer:
            for key in cases:
                writer.set(key, b"7")
            wait_for(lambda: all(map(deleter.item, cases)), 30)
            for key, (write, deletion) in cases.items():
                writer.call(write % key)
                deleter.call(deletion % key)
            wait_for(lambda: not any(client.item(key) for client in (deleter, writer) for key in cases), 30)
