"""A leader that is killed while its datastore runs a script never learns which keys that has written."""

import os
import signal

import pytest

from tests.kit.cluster import primary_first, running_cluster
from tests.kit.freezing import freeze
from tests.kit.nodes import wait_for

SCRIPT = "redis.call('set', ARGV[1], 1)"
LAYOUTS = {"racks": {"dc1": {"r1": "o", "r2": "o", "r3": "o"}}, "datacenters": {"dc1": {"r1": "o"}, "dc2": {"r1": "o"}}}


def kill_in_script(cluster, leader, declared, written):
    worker = leader.pid_of("io[0]")
    with leader.connect(30) as client, leader.store() as store:
        cluster.wait_equal(timeout_s=60)
        cluster.wait_quiet()  # or the pause may hold a merge of the other datacenter's entry, and not the script
        assert store.call("CLIENT", "PAUSE", 60_000, "WRITE") == b"OK"
        client.send("EVAL", SCRIPT, 1, declared, written)
        wait_for(lambda: b"blocked_clients:1" in store.call("INFO", "clients"), 20, "the script to wait")
        freeze(worker)
        assert store.call("CLIENT", "UNPAUSE") == b"OK"
        wait_for(lambda: store.call("EXISTS", written), 20, "the script to run")
        os.kill(worker, signal.SIGKILL)


@pytest.mark.parametrize("layout", LAYOUTS)
def test_replicas_end_equal_in_keys_that_it_has_not_declared(layout):
    with running_cluster(LAYOUTS[layout], peer_silence_ms=5000) as cluster:
        leader = primary_first(cluster.nodes)[0] if layout == "racks" else cluster.nodes[0]
        assert leader.call("EVAL", SCRIPT, 1, "declared", "answered") is None
        kill_in_script(cluster, leader, "declared", "unanswered")
        cluster.wait_equal(timeout_s=60)
        assert all(node.call("GET", "answered") == b"1" for node in cluster.nodes)


def test_a_key_of_another_shard_is_removed_after_the_restart():
    with running_cluster({"dc1": {"r1": "oo", "r2": "oo"}}, peer_silence_ms=5000) as cluster:
        declared, stray = map(cluster.key_of, cluster.nodes[:2])
        leader = cluster.leader_of(declared)
        assert leader.call("MSET", *range(400)) == b"OK"
        assert leader.call("EVAL", SCRIPT, 1, declared, declared) is None
        kill_in_script(cluster, leader, declared, stray)
        with leader.store() as store:
            wait_for(lambda: not store.call("EXISTS", stray), 30, "the removal")
