"""Every form of a deletion wins over an earlier write in another datacenter."""

import shutil
from itertools import product

import pytest

from tests.kit.cluster import running_cluster
from tests.kit.faults import both_ways, running_stage
from tests.kit.load.memcache_client import Text
from tests.kit.nodes import wait_for
from tests.kit.scenarios.memcached_commands import store_of
from tests.kit.sentinel import passes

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


def has_item(node, key):
    with store_of(node) as store:
        return bool(store.get([key]))


@pytest.mark.slow
def test_a_deletion_from_an_absent_datacenter_outlasts_a_later_change_of_the_old_item():
    with running_stage({f"dc{at}": {"r1": "o"} for at in (1, 2, 3)}, data_store="memcache") as stage:
        nodes, keys = stage.cluster.nodes, [b"touched", b"counted"]
        with Text(nodes[0].host) as first, Text(nodes[1].host) as second, Text(nodes[2].host) as third:
            for key in keys:
                first.set(key, b"7")
            # A datacenter that is still being filled would send its requests to the partitioned one.
            wait_for(lambda: all(has_item(node, keys[-1]) and passes(node, "synced") for node in nodes), 30)
            stage.cluster.wait_quiet()
            stage.cuts.cut(both_ways(nodes[:1], nodes[1:]))
            for key in keys:
                assert third.call(b"delete " + key) == b"DELETED\r\n"
            wait_for(lambda: not second.item(keys[-1]), 30)
            assert [first.call(b"touch touched 0"), first.call(b"incr counted 1")] == [b"TOUCHED\r\n", b"8\r\n"]
            nodes[2].kill()
            stage.cuts.heal()
            wait_for(lambda: not any(client.item(key) for client in (first, second) for key in keys), 60)
