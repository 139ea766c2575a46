"""A leader that is killed while its datastore runs a script never learns which keys that has written."""

import os
import signal

import pytest

from tests.kit.cluster import primary_first, running_cluster
from tests.kit.freezing import freeze
from tests.kit.nodes import wait_for

SCRIPT = "redis.call('set', ARGV[1], 1)"
LAYOUTS = {"racks": {"dc1": {"r1": "o", "r2": "o", "r3": "o"}}, "datacenters": {"dc1": {"r1": "o"}, "dc2": {"r1": "o"}}}


@pytest.mark.parametrize("layout", LAYOUTS)
def test_replicas_end_equal_in_keys_that_it_has_not_declared(layout):
    with running_cluster(LAYOUTS[layout], peer_silence_ms=5000) as cluster:
        leader = primary_first(cluster.nodes)[0] if layout == "racks" else cluster.nodes[0]
        worker = leader.pid_of("io[0]")
        with leader.connect(30) as client, leader.store() as store:
            assert client.call("EVAL", SCRIPT, 1, "declared", "answered") is None
            cluster.wait_equal(timeout_s=60)
            cluster.wait_quiet()  # or the pause may hold a merge of the other datacenter's entry, and not the script
            assert store.call("CLIENT", "PAUSE", 60_000, "WRITE") == b"OK"
            client.send("EVAL", SCRIPT, 1, "declared", "unanswered")
            wait_for(lambda: b"blocked_clients:1" in store.call("INFO", "clients"), 20, "the script to wait")
            freeze(worker)
            assert store.call("CLIENT", "UNPAUSE") == b"OK"
            wait_for(lambda: store.call("EXISTS", "unanswered"), 20, "the script to run")
            os.kill(worker, signal.SIGKILL)
        cluster.wait_equal(timeout_s=60)
        assert all(node.call("GET", "answered") == b"1" for node in cluster.nodes)
