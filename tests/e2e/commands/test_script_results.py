"""What a script returns, or does to the table `redis`, means to nodes what it means to one Redis."""

import pytest

from tests.kit.cluster import running_cluster
from tests.kit.nodes import wait_for

WRITES = "redis.call('incr', KEYS[1]) "


@pytest.fixture(scope="module")
def cluster():
    with running_cluster({"dc1": {"r1": "o", "r2": "o"}}, io_workers=2, max_value_bytes=1 << 20) as running:
        yield running
        assert not [node.tail() for node in running.nodes if "Traceback" in node.log()]


def at_all(cluster, *words):
    found = []
    for node in cluster.nodes:
        with node.store() as store:
            found.append(store.call(*words))
    return found


@pytest.mark.parametrize("error", ["TRYAGAIN later", "BUSY with it", "OOM", "LOADING still", "ERR Peer: none"])
def test_an_error_that_it_returns_is_no_refusal(cluster, error):
    script = WRITES + "return {err = ARGV[1]}"
    assert [str(node.call("EVAL", script, 1, error, error)) for node in cluster.nodes] == [error] * 2
    wait_for(lambda: at_all(cluster, "GET", error) == [b"2", b"2"], 10, "each call to count once")


@pytest.mark.parametrize("change", ["redis = {}", "redis.call = 1", "server.more = 1"])
def test_it_cannot_change_the_table_redis(cluster, change):
    node = cluster.nodes[0]
    library = f"#!lua name=changes\nredis.register_function('change', function() {change} end)"
    assert node.call("FUNCTION", "LOAD", "REPLACE", library) == b"changes"
    for words in (("EVAL", change, 1, "k"), ("FCALL", "change", 1, "k")):
        assert "readonly table" in str(node.call(*words))


def test_a_value_that_no_request_could_carry_costs_other_scripts_nothing(cluster):
    script = "redis.call('set', KEYS[1], string.rep('x', 2 ^ 20 + 1)) return 1"
    assert cluster.nodes[0].call("EVAL", script, 1, "large") == 1
    assert [node.call("EVAL", WRITES + "return 1", 1, "behind") for node in cluster.nodes] == [1, 1]
    wait_for(lambda: at_all(cluster, "GET", "behind") == [b"2", b"2"], 30)
    assert not [node.tail() for node in cluster.nodes if "signal" in node.log()]
