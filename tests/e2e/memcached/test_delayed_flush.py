"""A flush_all with a delay is an item in the log until its leader carries it out."""

import random
import shutil

import pytest

from dynomite_mp.datastore.memcached.delayed_flush import KEY
from dynomite_mp.protocol.memcache.items import line_of
from tests.kit.faults import FAULTS, running_stage
from tests.kit.load.memcache_client import Text
from tests.kit.nodes import wait_for
from tests.kit.scenarios.memcached_commands import store_of

pytestmark = pytest.mark.skipif(shutil.which("memcached") is None, reason="needs memcached")
LAYOUT = {"dc1": {"r1": "o", "r2": "o", "r3": "o"}}


@pytest.fixture(scope="module")
def stage():
    with running_stage(LAYOUT, data_store="memcache", peer_silence_ms=5000, timeout=30_000) as made:
        made.cluster.wait_leading()
        yield made
        assert not [node.tail() for node in made.cluster.nodes if "Traceback" in node.log()]


def wait_held(nodes, key, *, is_held):
    def has(node):
        with store_of(node) as store:
            return store.item(key) is not None

    wait_for(lambda: all(has(node) == is_held for node in nodes), 60, f"{key!r} to be {'held' if is_held else 'gone'}")


def test_it_outlives_an_eviction_and_a_full_sync_and_the_next_flush_cancels_it(stage):
    nodes, leader = stage.cluster.nodes, stage.cluster.leader_of(KEY)
    follower = stage.others(leader)[0]
    with Text(leader.host) as client:
        assert client.set(b"kept", b"v") == b"STORED\r\n" and client.call(b"flush_all 9000") == b"OK\r\n"
        wait_held(nodes, KEY, is_held=True)
        with store_of(leader) as store:
            assert store.call(line_of(b"md", KEY).rstrip()) == b"HD\r\n"
        FAULTS["kill-node"](stage, follower, random.Random(1)).heal()
        follower.wait_ready()
        for key in (KEY, b"kept"):
            wait_held(nodes, key, is_held=True)
        stage.cluster.wait_leading()
        assert client.call(b"flush_all") == b"OK\r\n"
        wait_held(nodes, KEY, is_held=False)


def test_the_next_leader_carries_it_out_and_a_replica_that_was_down_keeps_no_item(stage):
    leader = stage.cluster.leader_of(KEY)
    others = stage.others(leader)
    with Text(others[0].host) as client:
        assert client.call(b"flush_all 9000") == b"OK\r\n" and client.set(b"during", b"v") == b"STORED\r\n"
        assert client.call(b"flush_all 3") == b"OK\r\n"
        strike = FAULTS["kill-node"](stage, leader, random.Random(1))
        try:
            wait_for(lambda: client.call(b"mg during") == b"EN\r\n", 60, "the flush")
            wait_held(others, KEY, is_held=False)
            assert client.call(b"add after 0 0 1\r\nv") == b"STORED\r\n"
        finally:
            strike.heal()
        leader.wait_ready()
        stage.cluster.wait_leading()
        wait_held(stage.cluster.nodes, b"after", is_held=True)
        wait_held(stage.cluster.nodes, b"during", is_held=False)
