"""Requests through the replication log while no node fails."""

import contextlib
import json
import os
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from dynomite_mp.protocol.log.entries import RESERVED
from tests.e2e.log.stage import PATIENT, at_level, is_error, leader_first, log_stage, stored, total
from tests.kit.cluster import LEVELS, counters_of, many, rest, running_cluster
from tests.kit.load.bare_store import BareStore
from tests.kit.nodes import wait_for
from tests.kit.scenarios.encryption_key import make_key

SLOW_SCRIPT = """
local function now() local time = redis.call('TIME') return time[1] * 1e6 + time[2] end
redis.call('INCR', KEYS[1])
local ends = now() + 1e6
while now() < ends do for _ = 1, 1e5 do end end
return redis.call('INCR', KEYS[2])"""


@pytest.fixture(scope="module")
def running():
    with log_stage(io_workers=2, **PATIENT) as stage:
        yield stage.cluster


@pytest.fixture
def cluster(running):
    assert running.nodes[0].call("FLUSHALL") == b"OK"
    yield running
    running.wait_equal()


def replies_everywhere(cluster, times, *words):
    """Send the command so many times at each node, all nodes at once."""

    def ask(node):
        with node.connect(30) as client:
            return [client.call(*words) for _ in range(times)]

    with ThreadPoolExecutor(len(cluster.nodes)) as pool:
        return [reply for replies in pool.map(ask, cluster.nodes) for reply in replies]


def assert_each_is_given_once(cluster, times):
    count = times * len(cluster.nodes)
    assert sorted(replies_everywhere(cluster, times, "INCR", "n")) == list(range(1, count + 1))
    assert cluster.nodes[0].call("LPUSH", "jobs", *range(count)) == count
    assert sorted(map(int, replies_everywhere(cluster, times, "RPOP", "jobs"))) == list(range(count))
    cluster.wait_equal()


def test_several_io_workers_give_each_value_and_job_once(cluster):
    assert_each_is_given_once(cluster, 50)


def test_a_request_does_not_wait_behind_all_of_another_client_s_pipeline(cluster):
    """While the leader's datastore is stopped, a node reads only the first 128 commands of the pipeline."""
    leader = cluster.leader_of(b"n")
    with leader.connect(30) as bulk, leader.connect(30) as other, ThreadPoolExecutor(1) as pool:
        os.kill(pid := leader.pid_of("datastore"), signal.SIGSTOP)
        try:
            sending = pool.submit(lambda: [bulk.send("INCR", "n") for _ in range(10_000)])
            wait_for(lambda: counters_of(leader)["client_paused"], 30, "the pause of the pipeline")
            other.send("INCR", "n")
            wait_for(lambda: counters_of(leader)["client_requests_in_flight"] == 129, 30, "the other request")
        finally:
            os.kill(pid, signal.SIGCONT)
        assert other.reply() <= 129
        sending.result()
        assert [bulk.reply() for _ in range(10_000)][-1] == 10_001


@pytest.mark.parametrize("protocol", [2, 3])
def test_a_random_key_in_a_transaction_is_never_the_position(cluster, protocol):
    with cluster.nodes[0].connect(30) as client:
        client.call("HELLO", protocol)
        replies = many(client, [("MULTI",), ("RANDOMKEY",), ("SET", "k", 1), *[("RANDOMKEY",)] * 20, ("EXEC",)])
    assert replies[-1] == [None, b"OK", *[b"k"] * 20]


def test_encryption_changes_no_guarantee(tmp_path):
    with log_stage(secure_server_option="rack", pem_key_file=make_key(tmp_path), **PATIENT) as stage:
        assert_each_is_given_once(stage.cluster, 100)


@pytest.mark.parametrize("level", LEVELS)
def test_a_client_reads_its_own_writes_on_any_connection(cluster, level):
    for node in cluster.nodes:
        with contextlib.ExitStack() as stack:
            clients = [stack.enter_context(at_level(node, level)) for _ in range(4)]
            for number in range(20):
                writer, reader = clients[number % 4], clients[(number + 1) % 4]
                assert writer.call("SET", "k", number) == b"OK"
                assert reader.call("MGET", "k", "none") == [b"%d" % number, None]
                pipeline = [(b"SET", b"k", b"7"), (b"GET", b"k"), (b"INCR", b"k"), (b"STRLEN", b"k"), (b"GET", b"k")]
                assert many(reader, pipeline) == [b"OK", b"7", 8, 1, b"8"]


@pytest.mark.slow
def test_a_script_of_one_second_is_answered_and_causes_no_election():
    with log_stage() as stage:
        cluster = stage.cluster
        _, first, second = leader_first(cluster)
        elections = total(cluster, "log_elections")
        with first.connect(30) as slow, second.connect(30) as other:
            slow.send("EVAL", SLOW_SCRIPT, 2, "a", "b")
            while (values := other.call("MGET", "a", "b")) != [b"1", b"1"]:
                assert values == [None, None]
                assert isinstance(other.call("INCR", "n"), int)
            assert slow.reply() == 1
        assert total(cluster, "log_elections") == elections
        cluster.wait_equal()


@pytest.mark.slow
@pytest.mark.alone
def test_a_transaction_of_100000_writes_is_answered_and_is_atomic_in_every_rack():
    count = 100_000
    with log_stage() as stage, ThreadPoolExecutor(1) as pool:
        cluster = stage.cluster
        _, first, second = leader_first(cluster)
        with first.connect(60) as client, second.connect(60) as bystander:
            many(client, [(b"MULTI",), *[(b"INCR", b"n")] * count])
            executed = pool.submit(client.call, "EXEC")
            while not executed.done():
                assert {stored(node, "GET", "n") for node in cluster.nodes} <= {None, b"%d" % count}
                assert isinstance(reply := bystander.call("INCR", "other"), int), reply
            assert executed.result() == list(range(1, count + 1))
        cluster.wait_equal()


def test_a_write_succeeds_after_the_datastores_have_closed_all_connections(cluster):
    for number in range(1, 4):
        for node in cluster.nodes:
            assert stored(node, "CLIENT", "KILL", "TYPE", "normal") > 0
        node = cluster.nodes[number % 3]
        assert node.call("INCR", "n") == number
        assert node.call("GET", "n") == b"%d" % number
    assert total(cluster, "log_full_syncs") == 0


def test_blocked_clients_at_all_nodes_get_one_job_each(cluster):
    with contextlib.ExitStack() as stack:
        waiters = [stack.enter_context(node.connect(30)) for node in cluster.nodes * 2]
        for waiter in waiters:
            waiter.send("BRPOP", "other", "jobs", 0)
        for number in range(len(waiters)):
            assert isinstance(cluster.nodes[number % 3].call("LPUSH", "jobs", number), int)
        assert sorted(int(waiter.reply()[1]) for waiter in waiters) == list(range(len(waiters)))
        waiters[0].send("XREAD", "BLOCK", 0, "STREAMS", "stream", "0")
        assert cluster.nodes[1].call("XADD", "stream", "1-1", "a", "b") == b"1-1"
        assert waiters[0].reply() == [[b"stream", [[b"1-1", [b"a", b"b"]]]]]
        assert waiters[1].call("BLPOP", "jobs", "0.05") is None


def listed(node):
    """Return what the node's commands about all keys say: their number, and every key that any of them names."""
    with node.connect() as client:
        keys, cursor = set(client.call("KEYS", "*")), b""
        while cursor != b"0":
            cursor, page = client.call("SCAN", cursor or 0)
            keys.update(page)
        keys.update(filter(None, (client.call("RANDOMKEY") for _ in range(10))))
        info = client.call("INFO", "keyspace")
        size = client.call("DBSIZE")
    assert (b"db0:keys=%d," % size in info) if size else (b"db0" not in info), info
    return size, keys


def test_commands_about_all_keys_hide_the_stored_position(cluster):
    assert [key for key in stored(cluster.nodes[0], "KEYS", "*") if key.startswith(RESERVED)]
    assert [listed(node) for node in cluster.nodes] == [(0, set())] * 3
    assert cluster.nodes[0].call("INCR", "k") == 1
    cluster.wait_equal()
    assert [listed(node) for node in cluster.nodes] == [(1, {b"k"})] * 3


@pytest.mark.slow
def test_slots_mode_hides_the_stored_position():
    with log_stage("3x2", cluster_mode="slots", hash="redis_slot", hash_tag='"{}"', **PATIENT) as stage:
        for node in stage.cluster.nodes:
            assert listed(node) == (0, set())
            with node.store() as store:
                (position,) = store.call("KEYS", "*")
            slot = node.call("CLUSTER", "KEYSLOT", position)
            assert node.call("CLUSTER", "COUNTKEYSINSLOT", slot) == 0
            assert node.call("CLUSTER", "GETKEYSINSLOT", slot, 10) == []


def test_clients_cannot_change_the_stored_position(cluster):
    node = cluster.nodes[1]
    (position,) = stored(node, "KEYS", "*")
    for words in (("SET", position, "x"), ("DEL", position), ("MSET", position, "x"), ("EXPIRE", position, 1)):
        assert is_error(node.call(*words), "position of the replication log"), words
    assert node.call("INCR", "k") == 1
    assert total(cluster, "log_full_syncs") == 0


def test_tracking_and_keyspace_events_hide_the_stored_position(cluster):
    writer, node, _ = cluster.nodes
    with node.connect(30) as tracker, node.connect(30) as subscriber:
        tracker.call("HELLO", 3)
        assert tracker.call("CLIENT", "TRACKING", "ON", "BCAST") == b"OK"
        assert node.call("CONFIG", "SET", "notify-keyspace-events", "KEA") == b"OK"
        assert subscriber.call("PSUBSCRIBE", "__key*")[2] == 1
        for key in ("first", "second", "last"):
            assert writer.call("INCR", key) == 1
        for client in (tracker, subscriber):
            while "b'last'" not in (message := repr(client.reply())):
                assert "dyno:log" not in message
            assert "dyno:log" not in message
        assert node.call("CONFIG", "SET", "notify-keyspace-events", "") == b"OK"


def test_status_and_metrics_show_the_leader_the_epoch_and_the_lag(cluster):
    leader, follower, _ = leader_first(cluster)
    cluster.wait_leading()
    rows = {row["address"]: row for row in follower.status()["replicas"]}
    own = rows[leader.conf["dyn_listen"]]
    assert sorted(row["role"] for row in rows.values()) == ["follower", "follower", "leader"]
    assert own["role"] == "leader" and {row["epoch"] for row in rows.values()} == {own["epoch"]} != {0}
    text = follower.command("status", "--conf", str(follower.conf_path)).stdout
    assert "entries behind" in text and own["shard"] in text
    lines = [line for line in rest(follower, "/metrics").splitlines() if own["address"] in line]
    metrics = {line.partition("{")[0].partition("_log_")[2]: float(line.split()[-1]) for line in lines}
    assert (metrics["leader"], metrics["epoch"]) == (1, own["epoch"])
    assert (metrics["lag_entries"], metrics["lag_seconds"]) == (0, 0)


@pytest.mark.parametrize("place", [pytest.param(0, marks=pytest.mark.slow), 1], ids=["leader", "follower"])
def test_repair_finds_nothing_until_a_datastore_is_changed_behind_its_node(cluster, place):
    def repair(node):
        row = json.loads(node.command("repair", "--conf", str(node.conf_path), "--json", timeout_s=60).stdout)
        return row["keys_differing"], row["keys_mended"]

    changed, node = (leader_first(cluster)[at] for at in (place, 2))
    with node.connect() as client:
        many(client, [(b"RPUSH", b"k%d" % number, b"a") for number in range(50)])
    cluster.wait_equal()
    cluster.wait_leading()
    assert repair(changed) == (0, 0)
    for words in (("DEL", "k1"), ("RPUSH", "k2", "b"), ("SET", "extra", "x")):
        stored(changed, *words)
    assert repair(node) == (3, 3)
    wait_for(lambda: not cluster.replica_problems())
    assert changed.call("LRANGE", "k2", 0, -1) == [b"a"]


@pytest.mark.parametrize("place", range(2), ids=["leader", "follower"])
def test_many_clients_share_entries_and_each_keeps_its_order(cluster, place):
    node, rounds = leader_first(cluster)[place], 20
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(node.connect(30)) for _ in range(40)]
        counts = []
        for number in range(rounds):
            for own, client in enumerate(clients):
                client.send("SET", own, number)
                for words in (("INCR", own), ("INCR", "n"), ("SET", f"last:{own}", number), ("GET", own)):
                    client.send(*words)
            for client in clients:
                replies = [client.reply() for _ in range(5)]
                counts.append(replies.pop(2))
                assert replies == [b"OK", number + 1, b"OK", b"%d" % (number + 1)]
        assert sorted(counts) == list(range(1, rounds * len(clients) + 1))


def test_debug_finds_a_key_of_the_clients_database_at_every_node():
    options = ("--enable-debug-command", "yes")
    with BareStore(options=options) as first, BareStore(options=options) as second:

        def prepare(nodes):
            for node, store in zip(nodes, (first, second), strict=True):
                node.conf["servers"] = [f"{store.host}:{store.port}:1"]

        with running_cluster({"dc1": {"r1": "o", "r2": "o"}}, prepare=prepare, admin_commands="true") as own:
            own.wait_leading()
            for node in own.nodes:
                with node.connect(30) as client:
                    assert [client.call("SELECT", 1), client.call("RPUSH", node.host, "a")] == [b"OK", 1]
                    assert client.call("DEBUG", "OBJECT", node.host).startswith(b"Value at")
