"""The client at real nodes: short forms of tests/accept/client, its recipes, and the examples of its manual."""

import gc
import re
from pathlib import Path

import pytest
import redis

from dynomite_mp.client import DynoRedis
from dynomite_mp.client.recipes.counter import ShardedCounter
from dynomite_mp.client.recipes.expiring_hash import ExpiringHash
from dynomite_mp.client.recipes.job_queue import JobQueue
from dynomite_mp.client.recipes.lock import QuorumLock, voters_of
from tests.kit.cluster import running_cluster
from tests.kit.load.bare_store import BareStore
from tests.kit.load.either_client import KINDS, opened
from tests.kit.nodes import CLIENT_PORT, STATS_PORT, wait_for
from tests.kit.scenarios import client_faults, client_program, client_routing

LAYOUT = {"dc1": {"r1": "oo", "r2": "o"}}
PAGES = sorted((Path(__file__).parents[3] / "docs" / "client").glob("*.md"))


@pytest.fixture(scope="module")
def cluster():
    with client_routing.with_slots(LAYOUT) as running:
        yield running


def test_an_application_changes_only_its_import(cluster):
    assert [node.call("FLUSHALL") for node in cluster.nodes] == [b"OK"] * 3  # the program counts the keys
    with BareStore() as bare:
        for kind, database in zip(KINDS, (0, 1), strict=True):
            assert not client_program.differences(kind, bare, f"dyno://{cluster.nodes[0].host}/{database}")


def test_requests_go_to_their_owners(cluster):
    host = cluster.nodes[0].host

    def hops(client, is_split=True):
        with client:
            return client_routing.hops(cluster, lambda: client_routing.mixed(client, 400, is_split))

    assert hops(redis.Redis(host, CLIENT_PORT))[0] > 50
    assert hops(DynoRedis(cluster.nodes[2].host, rack="r1")) == (0, {"r1"})
    assert hops(redis.RedisCluster(host, CLIENT_PORT), False) == (0, {"r1"})
    assert hops(redis.RedisCluster(host, CLIENT_PORT, client_name="rack=r2"), False) == (0, {"r2"})


def test_what_clients_of_redis_cluster_ask(cluster):
    first, second, other = cluster.nodes
    with redis.RedisCluster(first.host, CLIENT_PORT, dynamic_startup_nodes=False) as client:
        keys = {b"{foo}%d" % number for number in range(3)} | {b"slot%d" % number for number in range(20)}
        assert all(client.set(key, 1) for key in keys)
        assert sorted(client.scan_iter("*slot*")) == sorted(key for key in keys if b"slot" in key)
        assert (client.cluster_keyslot("foo"), client.cluster_countkeysinslot(12182)) == (12182, 3)
    ids = [node.call("CLUSTER", "MYID") for node in cluster.nodes]
    ranges = [(one[0], one[1], [owner[2] for owner in one[2:]]) for one in first.call("CLUSTER", "SLOTS")]
    assert ranges == [(0, 0, ids[::2]), (1, 8192, ids[1:]), (8193, 16383, ids[::2])]
    assert [shard[1] for shard in second.call("CLUSTER", "SHARDS")] == [[0, 0, 8193, 16383], [1, 8192]]
    with other.connect(30) as client:
        assert re.search(rb"(?m)^%b \S+ myself,slave %b " % (ids[2], ids[0]), client.call("CLUSTER", "NODES"))
        assert client.call("CLIENT", "SETNAME", "rack=r2") == b"OK"
        listed = client.call("CLUSTER", "NODES")
    assert re.search(rb"(?m)^%b \S+ myself,master - .* 0-0 1-8192 8193-16383$" % ids[2], listed)
    assert b"cluster_size:2" in first.call("CLUSTER", "INFO") and b"cluster_enabled:1" in first.call("INFO")


def test_recipes(cluster):
    with DynoRedis(cluster.nodes[0].host, decode_responses=True) as client:
        counter, fields, jobs = ShardedCounter(client, "hits"), ExpiringHash(client, "h"), JobQueue(client, "q", 600)
        for amount in range(30):
            counter.add(amount)
        wait_for(lambda: counter.value() == 435)
        assert fields.set("stays", "a", 600) and fields.set("goes", "b", 0)
        assert (fields.items(), fields.get("goes"), 590 < fields.ttl_s("stays") <= 600) == ({"stays": "a"}, None, True)
        assert fields.delete("stays") and fields.ttl_s("stays") is None
        assert jobs.push("later", "x", delay_s=600) and jobs.push("now", "y") and not jobs.push("now", "z")
        assert (jobs.pop(5), jobs.pop(5), jobs.ack("now"), jobs.ack("now")) == ([("now", "y")], [], True, False)
        hasty = JobQueue(client, "q", 0)
        assert hasty.push("twice", "z") and hasty.pop() == hasty.pop() == [("twice", "z")] and jobs.size() == 2
        assert [voter.get_connection_kwargs()["port"] for voter in voters_of(client, "lock")] == [22122] * 2


def test_a_lock_needs_most_datastores_and_is_not_extended_late():
    now = [0.0]
    with BareStore() as first, BareStore() as second, BareStore() as third:
        voters = [redis.Redis(one.host, one.port, retry=None) for one in (first, second, third)]
        lock, rival = (QuorumLock(voters, "lock", 100, lambda: now[0]) for _ in range(2))
        third.stop()
        assert lock.acquire() and not rival.acquire() and not rival.extend()
        now[0] = 90
        assert lock.extend() and lock.valid_s == pytest.approx(99, abs=0.01)
        now[0] = 190
        assert not lock.extend() and rival.acquire()
        rival.release()
        second.stop()
        assert not lock.acquire() and not voters[0].exists("lock")


def test_the_examples_of_the_manual_run(cluster):
    blocks = [(page, text) for page in PAGES for text in re.findall(r"(?s)```python\n(.*?)```", page.read_text())]
    assert len(blocks) > 5
    for page, text in blocks:
        if page.stem != "memcached":
            exec(re.sub(r"node\d", cluster.nodes[0].host, text), {})


def test_a_node_is_drained_and_killed(cluster):
    def has_no_clients():
        gc.collect()  # the examples of the manual close nothing
        return not client_faults.counted(cluster.nodes[:1], "client_connections")

    wait_for(has_no_clients, 30)
    with opened("asyncio", f"dyno://{cluster.nodes[0].host}") as client:
        is_good, line = client_faults.drained(cluster, client, 50)
        assert is_good, line
        with client_faults.load(client) as books:
            books.wait(50)
            client_routing.left_out_after_s(cluster)
            books.wait(50)
            client_faults.restart(cluster, client, cluster.nodes[1:2])
        assert not books.errors and not books.counted(client)[0]


def test_memcached():
    page = next(page for page in PAGES if page.stem == "memcached")
    with running_cluster(LAYOUT, data_store="memcache") as cluster:
        host, keys = cluster.nodes[0].host, [b"k%d" % number for number in range(20)]
        for text in re.findall(r"(?s)```python\n(.*?)```", page.read_text()):
            exec(re.sub(r"node\d", host, text), {})
        with (
            opened("sync", f"dyno://{host}", "DynoMemcache", admin_port=STATS_PORT) as sync,
            opened("asyncio", f"dyno://{host}", "DynoMemcache", admin_port=STATS_PORT) as other,
        ):

            def use(value):
                assert sync.set_many(dict.fromkeys(keys, value)) == []
                assert other.multi_get(b"none", *keys) == (None, *[value] * 20)
                assert all(other.set(key, b"1") for key in keys) and sync.get_many(keys) == dict.fromkeys(keys, b"1")
                assert [sync.incr(key, 1) for key in keys] + [other.incr(key) for key in keys] == [2] * 20 + [3] * 20

            assert client_routing.hops(cluster, lambda: use(b"first")) == (0, {"r1"})
            client_faults.kill(cluster.nodes[:1])
            use(b"second")
            assert sync.stats()["pool"]["NumFailover"] and other.stats()["pool"]["NumFailover"]


def test_with_slots_a_key_with_an_empty_tag_is_the_same_through_every_node(cluster):
    counts = [node.call("INCR", "f({})") for node in cluster.nodes]
    assert counts == list(range(1, len(cluster.nodes) + 1))
    assert {node.call("GET", "f({})") for node in cluster.nodes} == {b"%d" % counts[-1]}
