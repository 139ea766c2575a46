"""Under fan-out, a node in standby lists the keys of another rack, because its own datastore gets no writes."""

import pytest

from tests.kit.cluster import LAYOUTS, rest, running_cluster
from tests.kit.transfers import at, fails, succeeds


@pytest.mark.parametrize("state", ["standby", "writes_only"])
def test_a_restore_sees_the_keys_that_the_named_node_is_missing(tmp_path, state):
    levels = {"read_consistency": "DC_QUORUM", "write_consistency": "DC_QUORUM"}
    with running_cluster(LAYOUTS["1x3"], replication="fanout", peer_silence_ms=5000, **levels) as cluster:
        cluster.wait_leading()
        active, _, resting = cluster.nodes
        active.call("SET", "key", "old")
        cluster.wait_equal()
        succeeds("backup", "create", tmp_path, *at(active))
        active.call("DEL", "key")
        cluster.wait_equal()
        rest(resting, f"/state/{state}")
        active.call("SET", "key", "new")
        active.call("HSET", "added", "field", "value")

        assert "already has keys" in fails("restore", tmp_path, *at(resting))
        assert resting.call("DBSIZE") == 2
        assert resting.call("HSCAN", "added", 0)[1] == [b"field", b"value"]
        succeeds("restore", tmp_path, "--replace", *at(resting))
        assert active.call("KEYS", "*") == [b"key"]

        with resting.connect() as client:
            client.call("dyno_config:conn_consistency", "DC_ONE")
            rest(resting, "/state/normal")
            assert client.call("GET", "key") == b"old"
