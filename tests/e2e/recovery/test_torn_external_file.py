"""An external Redis leaves the MULTI of a torn transaction open in its append-only file."""

import contextlib
import functools
import os

import pytest

from tests.e2e.log.stage import PATIENT, leader_first, log_stage, stored
from tests.kit.cluster import many
from tests.kit.load.bare_store import BareStore
from tests.kit.nodes import Resp, wait_for


@pytest.mark.slow
def test_half_a_transaction_does_not_run_at_the_second_restart():
    stores = {}

    def start_store(node):
        options = "--dir", str(node.directory), "--appendonly", "yes"
        store = stores[node] = stack.enter_context(BareStore(node.host, 6390, options=options))
        node.conf["servers"] = [f"{store.host}:{store.port}:1"]
        node.store = functools.partial(Resp, store.host, store.port)

    def stop_store(node):
        stage.cluster.wait_equal()
        wait_for(lambda: b"aof_rewrite_in_progress:0" in stored(node, "INFO", "persistence"), 30, "the rewrite")
        stores[node].stop()

    with (
        contextlib.ExitStack() as stack,
        log_stage(prepare=lambda nodes: [*map(start_store, nodes)], **PATIENT) as stage,
    ):
        leader, follower, _ = leader_first(stage.cluster)
        with leader.connect(30) as client:
            assert client.call("MSET", "a", 1000, "b", 0) == b"OK"
            stage.cluster.wait_equal()
            assert many(client, [("MULTI",), ("DECRBY", "a", 100), ("INCRBY", "b", 100), ("EXEC",)])[-1] == [900, 100]
        stop_store(follower)
        path = max(follower.directory.rglob("*.aof"))
        os.truncate(path, path.read_bytes().rindex(b"INCRBY") + 3)
        start_store(follower)
        stop_store(follower)
        start_store(follower)
        assert stored(follower, "MGET", "a", "b") == [b"900", b"100"]
