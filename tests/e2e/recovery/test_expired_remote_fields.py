"""A write reaches another datacenter after its hash field has expired there."""

import time
from pathlib import Path

import pytest

from tests.kit.cluster import many, running_cluster
from tests.kit.nodes import wait_for
from tests.kit.scenarios.outage import partitioned

FIELD = "FIELDS", 1, "f"
INCREMENT = "HINCRBY", "f", 1
CASES = {
    "increment": ([INCREMENT], (None, -2)),
    "fraction": ([("HINCRBYFLOAT", "f", "1.5")], (None, -2)),
    "assignment": ([("HSETEX", "KEEPTTL", *FIELD, 7)], (None, -2)),
    "renewed": ([INCREMENT, ("HEXPIRE", 5000, *FIELD)], (b"101", 1)),
    "persisted": ([("HINCRBYFLOAT", "f", "1.5"), ("HPERSIST", *FIELD)], (b"101.5", -1)),
}


def state(node, key):
    return node.call("HGET", key, "f"), min(1, node.call("HTTL", key, *FIELD)[0])


@pytest.mark.slow
def test_both_datacenters_end_with_the_writers_field(redis_8, monkeypatch):
    monkeypatch.setenv("PATH", str(Path(redis_8).parent), prepend=":")
    with running_cluster({"dc1": {"r1": "o"}, "dc2": {"r1": "o"}}, replication="log") as cluster:
        writer, other = cluster.nodes
        for key in CASES:
            writer.call("HSET", key, "f", 100, "g", 1)
        deadline_ms = int(time.time() * 1000) + 5000
        assert all(writer.call("HPEXPIREAT", key, deadline_ms, *FIELD) == [1] for key in CASES)
        wait_for(lambda: all(state(other, key) == (b"100", 1) for key in CASES), 30, "the deadlines")
        with partitioned(other, [writer]), writer.connect(30) as client:
            for key, (commands, _) in CASES.items():
                many(client, [("MULTI",), *((name, key, *words) for name, *words in commands), ("EXEC",)])
            writer.call("SET", "last", 1)
            wait_for(lambda: all(state(other, key) == (None, -2) for key in CASES), 30, "the expiry")
        wait_for(lambda: other.call("GET", "last"), 30, "the writes")
        expected = [result for _, result in CASES.values()]
        wait_for(lambda: all([state(one, key) for key in CASES] == expected for one in cluster.nodes), 30, "the values")


@pytest.mark.slow
def test_all_increments_count_at_a_datastore_without_field_deadlines(redis_8):
    def prepare(nodes):
        nodes[0].environ["PATH"] = str(Path(redis_8).parent)

    with running_cluster({"dc1": {"r1": "o"}, "dc2": {"r1": "o"}}, prepare=prepare, replication="log") as cluster:
        writer, other = cluster.nodes
        if not isinstance(other.call("HTTL", "h", *FIELD), Exception):
            pytest.skip("needs a datastore without field deadlines")
        writer.call("HSETEX", "expiring", "EX", 5000, *FIELD, 1)
        for _ in range(20):
            writer.call("HINCRBY", "h", "f", 1)
            other.call("HINCRBY", "h", "f", 100)
        wait_for(lambda: all(one.call("HGET", "h", "f") == b"2020" for one in cluster.nodes), 30, "the sum")


@pytest.mark.slow
def test_a_hash_that_exists_only_by_an_expired_field_does_not_replace_the_writers(redis_8, monkeypatch):
    monkeypatch.setenv("PATH", str(Path(redis_8).parent), prepend=":")
    with running_cluster({"dc1": {"r1": "o"}, "dc2": {"r1": "o"}}, replication="log", debug_dc_delay_ms=150) as cluster:
        writer, keys = cluster.nodes[0], [f"h{number}" for number in range(5)]
        with writer.connect(30) as client:
            for key in keys:
                many(client, [("HSETEX", key, "PX", 60, *FIELD, 1000), ("HINCRBY", key, "f", 1)])
                wait_for(lambda key=key: not client.call("EXISTS", key), 30, "the expiry", poll_s=0.01)
                client.call("HSET", key, "g", 7)
            client.call("SET", "last", 1)
        wait_for(lambda: cluster.nodes[1].call("GET", "last"), 30, "the writes")
        cluster.wait_equal()
        assert [writer.call("HKEYS", key) for key in keys] == [[b"g"]] * len(keys)


@pytest.mark.slow
def test_a_hash_keeps_its_deadline_if_its_only_field_has_expired_at_the_receiver(redis_8, monkeypatch):
    monkeypatch.setenv("PATH", str(Path(redis_8).parent), prepend=":")
    with running_cluster({"dc1": {"r1": "o"}, "dc2": {"r1": "o"}}, replication="log") as cluster:
        writer, other = cluster.nodes
        writer.call("HSET", "h", "f", 1)
        writer.call("EXPIRE", "h", 3600)
        wait_for(lambda: other.call("TTL", "h") > 0, 30, "the deadline")
        with partitioned(other, [writer]), writer.connect(30) as client:
            many(client, [("MULTI",), ("HPEXPIRE", "h", 200, *FIELD), ("HSET", "h", "g", 2), ("EXEC",)])
            wait_for(lambda: client.call("HKEYS", "h") == [b"g"], 30, "the expiry")
        wait_for(lambda: other.call("HKEYS", "h") == [b"g"] and other.call("TTL", "h") > 0, 30, "the whole hash")
