"""Two datacenters change the same items during a partition."""

import shutil
from itertools import product

import pytest

from tests.kit.cluster import running_cluster
from tests.kit.load.memcache_client import Text
from tests.kit.nodes import wait_for
from tests.kit.scenarios.outage import partitioned

pytestmark = pytest.mark.skipif(shutil.which("memcached") is None, reason="needs memcached")
WRITES = {
    b"touch": b"touch %b 900",
    b"set": b"set %b 0 0 3\r\n100",
    b"incr": b"incr %b 1",
    b"decr": b"decr %b 1",
    b"append": b"append %b 0 0 1\r\n7",
    b"prepend": b"prepend %b 0 0 1\r\n8",
}


def test_every_pair_of_changes_merges_to_one_item():
    pairs = {b"%b-%b" % pair: pair for pair in product(WRITES, WRITES)}
    with running_cluster({"dc1": {"r1": "o"}, "dc2": {"r1": "o"}}, data_store="memcache") as cluster:
        cluster.wait_leading()
        first, second = cluster.nodes
        with Text(first.host) as one, Text(second.host) as other:
            for key in pairs:
                assert one.call(b"set %b 0 0 2\r\n50" % key) == b"STORED\r\n"
            wait_for(lambda: len(other.get(list(pairs))) == len(pairs), 30, "the items")
            with partitioned(first, [second]):
                for key, (earlier, later) in pairs.items():
                    assert b"ERROR" not in one.call(WRITES[earlier] % key) + other.call(WRITES[later] % key)
            wait_for(lambda: one.get(list(pairs)) == other.get(list(pairs)), 30, "the merge")
            assert len(one.get(list(pairs))) == len(pairs)
        assert not any("internal error" in node.log() for node in cluster.nodes)
