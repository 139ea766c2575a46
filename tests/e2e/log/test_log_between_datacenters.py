"""The replication log between two datacenters with different tokens, on real processes."""

import contextlib

import pytest

from tests.kit.cluster import is_normal, rest, running_cluster
from tests.kit.nodes import wait_for

LAYOUT = {"dc1": {"r1": "o", "r2": "o", "r3": "o"}, "dc2": {"r1": "oo"}}


@pytest.fixture(scope="module")
def cluster():
    with running_cluster(LAYOUT, replication="log", homes=["dc1 database 1"]) as running:
        yield running


def command(node, *words):
    return node.command(*words, "--conf", str(node.write_conf()))


def lag_rows(node):
    return [row for row in node.status()["datacenters"] if not row["is_local"]]


@contextlib.contextmanager
def partitioned(cluster):
    def order(verb):
        for node in cluster.nodes:
            for other in cluster.nodes:
                if other.conf["datacenter"] != node.conf["datacenter"]:
                    assert "OK" in rest(node, f"/peer/{verb}/{other.host}")

    order("down")
    wait_for(lambda: not any(row["nodes_connected"] for node in cluster.nodes for row in lag_rows(node)), 10)
    try:
        yield
    finally:
        order("up")


def test_writes_of_every_type_reach_the_other_datacenter(cluster):
    for number, node in enumerate(cluster.nodes):
        with node.connect() as client:
            for words in (
                ("SET", f"s{number}", "v", "EX", 600), ("INCR", f"n{number}"),
                ("MSET", f"a{number}", 1, f"b{number}", 2),
                ("RPUSH", f"l{number}", 1, 2, 3), ("LPOP", f"l{number}"), ("SADD", f"t{number}", 1, 2, 3),
                ("SPOP", f"t{number}"), ("ZADD", f"z{number}", 1, "m"), ("XADD", f"x{number}", "*", "f", "v"),
                ("HSET", f"h{number}", "f", "v"), ("EXPIRE", f"h{number}", 600), ("DEL", f"a{number}"),
                ("EVAL", "return redis.call('INCRBY', KEYS[1], 5)", 1, f"n{number}"),
                ("SELECT", 3), ("SET", f"k{number}", "v"), ("RENAME", f"k{number}", f"r{number}"),
            ):  # fmt: skip
                assert not isinstance(client.call(*words), Exception), words
    wait_for(lambda: all(node.call("GET", f"n{at}") == b"6" for at in range(5) for node in cluster.nodes), 10)
    cluster.wait_equal()
    cluster.wait_equal(database=3)


def test_both_sides_of_a_partition_are_merged_and_the_lag_is_shown(cluster):
    near, remote = cluster.nodes[0], cluster.nodes[-1]
    near.call("RPUSH", "jobs", "a", "b")
    wait_for(lambda: remote.call("LLEN", "jobs") == 2, 10, "the jobs")
    with partitioned(cluster):
        for node, name in ((near, "near"), (remote, "far")):
            assert (node.call("INCR", "count"), node.call("LPOP", "jobs")) == (1, b"a")
            node.call("RPUSH", "jobs", name)
            node.call("SET", "last", name)
            node.call("ZADD", "scores", len(name), "both", 1, name)
            node.call("APPEND", "text", name)
        wait_for(lambda: any(row["waiting"] for node in cluster.nodes[:3] for row in lag_rows(node)), 10, "a lag")
    wait_for(lambda: near.call("GET", "count") == remote.call("GET", "count") == b"2", 20, "both increments")
    cluster.wait_equal()
    assert sorted(near.call("LRANGE", "jobs", 0, -1)) == [b"b", b"far", b"near"]
    assert (near.call("GET", "last"), near.call("GET", "text")) == (b"far", b"far")
    assert (near.call("ZCARD", "scores"), near.call("ZSCORE", "scores", "both")) == (3, b"3")

    def conflicts():
        return {(row["key"], row["outcome"]) for node in cluster.nodes[3:] for row in node.status()["conflicts"]}

    wait_for(lambda: {("jobs", "popped twice"), ("count", "merged")} <= conflicts(), 10, "the conflicts in status")
    owner = cluster.owners(b"jobs", "dc2")[0]
    assert "give the queue a home" in command(owner, "status").stdout
    assert 'log_conflicts_total{kind="pop",outcome="popped twice"} 1' in rest(owner, "/metrics")


def test_the_other_datacenter_takes_over_for_a_node_and_fills_it_when_it_returns_empty(cluster):
    asked, absent = cluster.nodes[-2:]
    key = cluster.key_of(absent, "absent")
    assert asked.call("INCR", key) == 1
    wait_for(lambda: cluster.nodes[0].call("GET", key) == b"1", 10, "the first increment")
    absent.stop()
    assert (asked.call("INCR", key), asked.call("GET", key)) == (2, b"2")
    absent.start()
    wait_for(lambda: is_normal(absent), 30, "the node to be filled")
    assert asked.call("INCR", key) == 3
    cluster.wait_equal()


def test_no_entry_of_a_stream_vanishes_whether_it_is_added_directly_or_by_a_script(cluster):
    near, remote = cluster.nodes[0], cluster.nodes[-1]
    ids = [node.call("XADD", "direct", "*", "n", number) for number in range(5) for node in (near, remote)]
    assert [entry[0] for entry in remote.call("XRANGE", "direct", "-", "+")] == ids
    add = "return redis.call('XADD', KEYS[1], 'MAXLEN', '~', 1000, '*', 'n', ARGV[1])"
    with partitioned(cluster):
        assert "home datacenter" in str(remote.call("XADD", "direct", "*", "n", "refused"))
        for number in range(10):
            (near, remote)[number % 2].call("EVAL", add, 1, "scripted", number)
    wait_for(lambda: near.call("XLEN", "scripted") == remote.call("XLEN", "scripted") == 10, 20, "all entries")
    cluster.wait_equal()
    assert sorted(int(fields[1]) for _, fields in remote.call("XRANGE", "scripted", "-", "+")) == list(range(10))


def test_the_command_moves_a_home(cluster):
    def increment(node):
        with node.connect() as client:
            client.call("SELECT", 1)
            return client.call("INCR", "exact")

    near, remote = cluster.nodes[0], cluster.nodes[-1]
    assert [increment(node) for node in (near, remote, near)] == [1, 2, 3]
    assert command(remote, "home", "list").stdout.splitlines() == ["streams: dc1", "database 1: dc1"]
    assert "choose from" in command(remote, "home", "move", "database 2", "dc2").stderr
    assert "known are dc1, dc2" in command(remote, "home", "move", "database 1", "dc9").stderr
    assert command(remote, "home", "move", "database 1", "dc2").stdout == "database 1: dc2\n"
    with partitioned(cluster):
        assert increment(remote) == 4
    wait_for(lambda: not isinstance(increment(near), Exception), 20, "the partition to end")
    assert increment(remote) == 6


def test_a_repair_brings_a_key_that_one_datacenter_is_missing(cluster):
    near, remote = cluster.nodes[0], cluster.owners(b"damaged", "dc2")[0]
    near.call("HSET", "damaged", "f", "v")
    wait_for(lambda: remote.call("EXISTS", "damaged"), 10, "the key")
    with remote.store() as store:
        assert store.call("DEL", "damaged") == 1
    assert "1 differed, 1 mended" in command(near, "repair").stdout
    cluster.wait_equal()
    assert remote.call("HGET", "damaged", "f") == b"v"
