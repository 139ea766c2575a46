"""A flush_all deletes the older items of both sides of a partition, and keeps the newer ones."""

import itertools
import shutil
from pathlib import Path

import pytest

from tests.kit.cluster import LAYOUTS, rest, roles, running_cluster
from tests.kit.load.memcache_client import Text
from tests.kit.nodes import wait_for
from tests.kit.scenarios.memcached_commands import store_of

pytestmark = pytest.mark.skipif(shutil.which("memcached") is None, reason="needs memcached")
TWO = {"dc1": {"r1": "o"}, "dc2": {"r1": "o"}}
CASES = {
    "minority": (LAYOUTS["1x3"], 0, False),
    "majority": (LAYOUTS["1x3"], 1, False),
    "minority with overflow": (LAYOUTS["1x3"], 0, True),
    "datacenters": (TWO, 0, False),
    "datacenters with overflow": (TWO, 0, True),
    "unequal datacenters": ({"dc1": {"r1": "o"}, "dc2": {"r1": "oo"}}, 1, False),
}
OLDER, NEWER = (b"old", b"touched", b"counted", b"here_before", b"there_before"), (b"here_after", b"there_after")


def keys_of(*names):
    return [b"%d:%b" % (number**9, name) for name in names for number in range(6)]


def store(client, *names):
    for key in keys_of(*names):
        assert client.call(b"ms %b 1 k\r\n1" % key).startswith(b"HD")


def has_only(cluster, *names):
    for node in cluster.nodes:
        with store_of(node) as datastore:
            found = set(datastore.get(keys_of(*OLDER, *NEWER)))
        if found != {key for key in keys_of(*names) if node in cluster.owners(key)}:
            return False
    return True


@pytest.mark.parametrize(("layout", "side", "overflows"), CASES.values(), ids=CASES)
def test_a_flush_during_a_partition(layout, side, overflows):
    conf = {"hint_log_bytes_max": 1 << 20} if overflows else {}
    with running_cluster(layout, data_store="memcache", peer_silence_ms=2000, timeout=30_000, **conf) as cluster:
        cluster.wait_leading()
        sides = cluster.nodes[:1], cluster.nodes[1:]
        links = [pair for pair in itertools.permutations(cluster.nodes, 2) if cluster.nodes[0] in pair]
        with Text(sides[side][0].host) as here, Text(sides[1 - side][0].host) as there:
            store(here, *OLDER[:3])
            wait_for(lambda: has_only(cluster, *OLDER[:3]), 30, "the items")
            for node, peer in links:
                rest(node, f"/peer/down/{peer.host}")
            wait_for(lambda: {"isolated", "leader"} & set(roles(cluster.nodes[0])), 30, "a leader on each side")
            store(here, b"here_before")
            store(there, b"there_before")
            for node, key in itertools.product(sides[side], keys_of(*OLDER)):
                with store_of(node) as datastore:
                    datastore.call(b"delete " + key)  # as an eviction
            assert here.call(b"flush_all") == b"OK\r\n"
            store(here, b"here_after")
            store(there, b"there_after")
            for touched, counted in zip(keys_of(b"touched"), keys_of(b"counted"), strict=True):
                assert there.call(b"touch %b 900" % touched) == b"TOUCHED\r\n"
                assert there.call(b"incr %b 1" % counted) == b"2\r\n"
            if overflows:
                overflow(cluster.nodes[0], here)
        for node, peer in links:
            rest(node, f"/peer/up/{peer.host}")
        wait_for(lambda: has_only(cluster, *NEWER), 60, "the merge")


def overflow(node, client):
    files = {path for path in Path(node.conf["data_dir"]).rglob("*") if "entries" in str(path) and path.is_file()}

    def has_dropped():
        assert client.set(b"filler", b"x" * 500_000) == b"STORED\r\n"
        return not any(path.exists() for path in files)

    assert files
    wait_for(has_dropped, 60, "the overflow of the log")


def test_a_flush_at_the_highest_level_waits_for_all_datacenters():
    conf = {"write_consistency": "DC_EACH_SAFE_QUORUM", "peer_silence_ms": 5000, "timeout": 30_000}
    with running_cluster(TWO, data_store="memcache", **conf) as cluster, Text(cluster.nodes[0].host) as client:
        wait_for(lambda: client.set(b"k", b"1") == b"STORED\r\n", 30, "both datacenters")
        for name in OLDER:
            store(client, name)
            assert has_only(cluster, name)
            assert client.call(b"flush_all") == b"OK\r\n"
            assert has_only(cluster)
