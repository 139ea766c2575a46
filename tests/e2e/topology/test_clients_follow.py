"""What clients see of a move: scans, functions, the Python client, Redis Cluster clients, and the local cluster."""

import subprocess
import sys

import pytest
import redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry

from dynomite_mp.client import DynoRedis
from dynomite_mp.local_cluster.cluster import LocalCluster
from dynomite_mp.local_cluster.layout import Layout
from tests.kit.load.memcache_client import Text
from tests.kit.nodes import CLIENT_PORT, REPO, Resp, wait_for
from tests.kit.scenarios.moves import change, fill, start_waiting, started

LIBRARY = "#!lua name=shop\nredis.register_function('bump', function(keys) return redis.call('INCR', keys[1]) end)"


def test_a_scan_misses_no_key_across_a_switch_and_lists_no_leftover(nodes):
    first, _ = started(nodes, {"dc1": {"r1": 1, "r2": 1}})
    values = fill(first, 400)
    (new,) = start_waiting(nodes, first, [("dc1", "r1")])
    cursor, seen = first.call("scan", 0, "count", 50)
    change(first, add=[new])
    with first.store() as store:
        store.call("mset", *(word for number in range(40) for word in (f"leftover:{number}", 1)))
    wait_for(lambda: first.call("dbsize") == len(values) + 40, 30)  # the replication process has the new map
    while cursor != b"0":
        cursor, keys = first.call("scan", cursor, "count", 50)
        seen += keys
    assert set(seen) >= values.keys()
    listed = [key for key in {*seen, *first.call("keys", "*")} if key.startswith(b"leftover")]
    assert 0 < len(listed) < 40
    assert first.call("exists", *listed) == len(listed)


@pytest.mark.parametrize("racks", [1, pytest.param(2, marks=pytest.mark.slow)])
def test_the_python_client_gets_no_error_from_a_removed_node(nodes, racks):
    first, second, *_ = started(nodes, {"dc1": {f"r{rack}": 2 for rack in range(racks)}})
    wait_for(lambda: first.call("dyno", "topology").count(b'"NORMAL"') == 2 * racks, 30)
    with DynoRedis.from_url(f"dyno://{first.host}/?rack=r0&dc=dc1") as client:
        assert [client.incr(f"counter:{number}") for number in range(50)] == [1] * 50
        change(first, remove=[second])
        assert [client.incr(f"counter:{number}") for number in range(50)] == [2] * 50
    wait_for(lambda: second.call("dyno", "topology").count(b'"client_port"') == 2 * racks - 1, 30)
    with DynoRedis.from_url(f"dyno://{second.host}/?rack=r0&dc=dc1") as client:  # the removed node is its seed
        assert [client.incr(f"counter:{number}") for number in range(50)] == [3] * 50


def test_the_python_client_gets_no_error_when_every_node_that_it_knows_is_replaced(nodes):
    (old,) = started(nodes, {"dc1": {"r1": 1}})
    url = f"dyno://{old.host}/"
    options = {"retry": Retry(ConstantBackoff(0.1), 300), "refresh_s": 3600}
    with DynoRedis.from_url(url, **options) as single, DynoRedis.from_url(url, **options) as batched:
        assert (single.incr("n"), batched.incr("n")) == (1, 2)
        (new,) = start_waiting(nodes, old, [("dc1", "r1")])
        change(old, add=[new])
        change(new, remove=[old])
        wait_for(lambda: "not a member" in str(old.call("get", "n")) and new.call("get", "n") == b"2", 60)
        assert single.incr("n") == 3
        assert batched.pipeline(transaction=False).incr("n").get("n").execute() == [4, b"4"]


def test_a_removed_node_redirects_cluster_clients_and_closes_those_that_wait(nodes):
    first, second = started(nodes, {"dc1": {"r1": 2}}, hash="redis_slot", cluster_mode="slots")
    values = fill(first, 100)
    with (
        redis.RedisCluster(second.host, CLIENT_PORT) as cluster,
        DynoRedis.from_url(f"dyno://{first.host}/?rack=r1&dc=dc1") as own,
        second.connect(30) as subscriber,
        second.connect(30) as blocked,
        second.connect(30) as waiting,
    ):
        assert {key: own.get(key) for key in values} == {key: cluster.get(key) for key in values} == values
        assert subscriber.call("subscribe", "news") == [b"subscribe", b"news", 1]
        blocked.send("blpop", "jobs", 0)
        waiting.send("wait", 5, 0)
        change(first, remove=[second])
        assert waiting.reply() == 0
        assert subscriber.at_eof()
        assert blocked.at_eof()
        assert {key: own.get(key) for key in values} == {key: cluster.get(key) for key in values} == values
    assert str(second.call("get", "foo")) == f"MOVED 12182 {first.host}:{CLIENT_PORT}"
    assert str(second.call("publish", "news", 1)).startswith("MOVED")
    assert all("not a member" in str(second.call(*line.split())) for line in ("subscribe news", "dbsize", "keys *"))
    with redis.RedisCluster(second.host, CLIENT_PORT) as seeded:
        assert [node.host for node in seeded.get_nodes()] == [first.host]


def test_a_removed_node_confirms_no_change_and_closes_a_client_that_wants_no_replies(nodes):
    first, second = started(nodes, {"dc1": {"r1": 2}})
    with second.connect(30) as silent, second.connect(30) as queued:
        silent.send("client", "reply", "off")
        assert [queued.call("multi"), queued.call("publish", "channel", "text")] == [b"OK", b"QUEUED"]
        change(first, remove=[second])
        assert "EXECABORT" in str(queued.call("exec"))
        silent.send("set", "k", "v")
        assert silent.at_eof()
    changes = [("function", "load", LIBRARY), ("function", "flush"), ("script", "load", "return 1"), ("swapdb", 1, 2)]
    waits = [("monitor",), ("client", "tracking", "on", "bcast")]
    for words in (*changes, *waits, ("acl", "setuser", "app", "on"), ("acl", "deluser", "app")):
        assert "not a member" in str(second.call(*words)), words


def test_a_removed_cache_refuses_a_flush_and_closes_a_client_that_wants_no_replies(nodes):
    first, second = started(nodes, {"dc1": {"r1": 2}}, data_store="memcache")
    with Text(second.host) as silent:
        assert silent.call(b"version").startswith(b"VERSION")
        change(first, remove=[second])
        silent.sock.sendall(b"set k 0 0 1 noreply\r\nv\r\n")
        assert silent.file.read(1) == b""
    with Text(second.host) as client:
        assert b"not a member" in client.call(b"flush_all")


@pytest.mark.slow
def test_functions_and_cluster_clients_follow(nodes):
    (first,) = started(nodes, {"dc1": {"r1": 1}}, hash="redis_slot", cluster_mode="slots")
    assert first.call("function", "load", LIBRARY) == b"shop"
    values = fill(first, 200)
    with redis.RedisCluster(first.host, CLIENT_PORT) as before:
        (new,) = start_waiting(nodes, first, [("dc1", "r1")])
        change(first, add=[new])
        assert {key: before.get(key) for key in values} == values
    with redis.RedisCluster(first.host, CLIENT_PORT) as after:
        assert {node.host for node in after.get_primaries()} == {first.host, new.host}
        assert after.dbsize(target_nodes=after.PRIMARIES) == len(values)
    wait_for(lambda: new.call("fcall", "bump", 1, "visits") == 1, 30)


@pytest.mark.slow
def test_a_local_cluster_is_resized_and_keeps_its_keys_across_a_restart(tmp_path):
    def resize(*arguments):
        words = [sys.executable, "-m", "dynomite_mp", "cluster", "resize", "--directory", str(tmp_path), *arguments]
        done = subprocess.run(words, cwd=REPO, capture_output=True, text=True, timeout=120, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def has_keys(cluster):
        with Resp(cluster.nodes[-1].host, timeout_s=30) as client:
            return client.call("mget", *keys) == keys and client.call("dbsize") == len(keys)

    keys = [b"key:%d" % number for number in range(100)]
    with LocalCluster.create(Layout.even(1, 2, 1), tmp_path) as made:
        made.up()
        try:
            with Resp(made.nodes[0].host, timeout_s=30) as client:
                assert client.call("mset", *(key for key in keys for _ in "kv")) == b"OK"
            assert "the cluster has 4 nodes" in resize("--nodes", "2")
            assert "the cluster has 3 nodes" in resize("--layout", "dc1=2,1")
            assert has_keys(LocalCluster.open(tmp_path))
        finally:
            LocalCluster.open(tmp_path).down()
    with LocalCluster.open(tmp_path) as again:
        again.up()
        wait_for(lambda: has_keys(again), 30)
