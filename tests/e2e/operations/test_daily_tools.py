"""SLOWLOG, redis-cli and the timeline, on one cluster with several shards."""

import hashlib
import json
import random
import select
import shutil
import subprocess

import pytest

from tests.kit.admin_port import document
from tests.kit.cluster import LAYOUTS, many, running_cluster
from tests.kit.faults import FAULTS, running_stage
from tests.kit.nodes import CLIENT_PORT, wait_for

SLOW = b"local t = redis.call('time') repeat local n = redis.call('time') until (n[1]-t[1])*1e6 + n[2]-t[2] > 60000"
LINES = ["slowlog-log-slower-than 50000", "hash-max-listpack-entries 77", "notify-keyspace-events Ex"]


def with_slots(nodes):
    for node in nodes:
        node.conf["tokens"] = str(int(node.conf["tokens"]) >> 18)
    for node in nodes:
        others = (one.conf for one in nodes if one is not node)
        node.conf["dyn_seeds"] = [f"{one['dyn_listen']}:{one['rack']}:dc1:{one['tokens']}" for one in others]


@pytest.fixture(scope="module")
def shared_stage():
    conf = {
        "hash": "redis_slot", "hash_tag": '"{}"', "cluster_mode": "slots", "datastore_maxmemory_bytes": "1gb",
        "datastore_config": LINES, "replication": "log",
    }  # fmt: skip
    with running_stage(LAYOUTS["3x2"], prepare=with_slots, **conf) as made:
        yield made
        assert not [node.tail(40) for node in made.cluster.nodes if "Traceback" in node.log()]


@pytest.fixture
def stage(shared_stage):
    shared_stage.cluster.wait_leading()
    return shared_stage


def test_the_datastore_gets_its_lines_and_status_names_its_socket(stage):
    node = stage.cluster.nodes[0]
    with node.store() as store:
        found = store.call("CONFIG", "GET", "hash-max-listpack-entries") + store.call("CONFIG", "GET", "maxmemory")
    assert found[1::2] == [b"77", b"%d" % 2**30]
    assert f"datastore socket {node.runtime_dir}/datastore.sock" in node.command("status", "-c", node.conf_path).stdout


def test_the_lines_turn_on_keyspace_notifications(stage):
    first, *_, last = stage.cluster.nodes
    with last.connect(30) as subscriber:
        subscriber.call("SUBSCRIBE", "__keyevent@0__:expired")

        def has_message():
            first.call("SET", "session", "", "PX", 50)
            return select.select([subscriber.sock], [], [], 1)[0]

        wait_for(has_message, 30)
        assert subscriber.reply() == [b"message", b"__keyevent@0__:expired", b"session"]


def test_the_slow_log_of_any_node_has_the_command_and_its_client(stage):
    first, *_, last = stage.cluster.nodes
    name = hashlib.sha1(SLOW).hexdigest().encode()
    sent = [[b"EVAL", SLOW, b"1", b"one", b"argument"], [b"EVALSHA", name, b"1", b"two"], [b"EVAL", SLOW, b"1", b"3"]]
    with first.connect(30) as client:
        assert many(client, [("CLIENT", "SETNAME", "shop"), ("SLOWLOG", "RESET")]) == [b"OK", b"OK"]
        for words in (*sent[:2], ["SELECT", 1], ["MULTI"], ["GET", "quick"], sent[2], ["EXEC"]):
            client.call(*words)
        sender = [f"{client.sock.getsockname()[0]}:{client.sock.getsockname()[1]}".encode(), b"shop"]

    def scripts_at(node):
        return sorted(entry[3:] for entry in node.call("SLOWLOG", "GET", -1) if entry[3][0].startswith(b"EVAL"))

    for node in (first, last):
        wait_for(lambda node=node: scripts_at(node) == sorted([words, *sender] for words in sent), 30, "the scripts")
    assert last.call("SLOWLOG", "LEN") >= 3 and len(last.call("SLOWLOG", "GET", 1)) == 1
    assert last.call("SLOWLOG", "RESET") == b"OK"
    wait_for(lambda: not scripts_at(first), 30, "the logs of all nodes to be reset")


def test_the_slow_log_has_the_clients_words_for_a_script_in_a_pipeline_or_transaction(stage):
    node, guarded = stage.cluster.nodes[0], SLOW + b" if ARGV[1] then redis.call('keys', '*') end"
    key = b"piped"
    with node.connect(30) as client:
        plain, other = (client.call("SCRIPT", "LOAD", text) for text in (SLOW, guarded))
        assert client.call("SLOWLOG", "RESET") == b"OK"
        sent = [(b"EVALSHA", plain, b"1", key), (b"EVALSHA", other, b"1", key), (b"EVALSHA", plain, b"1", key, b"x")]
        many(client, [*sent[:2], ("GET", key), ("MULTI",), sent[2], ("EXEC",)])

    def scripts():
        return sorted(tuple(entry[3]) for entry in node.call("SLOWLOG", "GET", -1) if entry[3][0].startswith(b"EVAL"))

    wait_for(lambda: scripts() == sorted(sent), 30, "the scripts")


def test_the_slow_log_leaves_out_the_writes_that_followers_apply(stage):
    """With a threshold of one microsecond, the followers' SREM is slow too."""
    node = stage.cluster.nodes[0]

    def names_after_a_pop():
        with node.connect(30) as client:
            many(client, [("SELECT", 1), ("SADD", "set", *range(500)), ("WAIT", 2, 10_000), ("SLOWLOG", "RESET")])
            many(client, [("SPOP", "set", 400), ("WAIT", 2, 10_000)])
            return {entry[3][0].upper() for entry in client.call("SLOWLOG", "GET", -1)} & {b"SPOP", b"SREM"}

    def set_threshold(threshold_us):
        for one in stage.cluster.nodes:
            with one.store() as store:
                assert store.call("CONFIG", "SET", "slowlog-log-slower-than", threshold_us) == b"OK"

    set_threshold(1)
    try:
        wait_for(lambda: names_after_a_pop() == {b"SPOP"}, 30, "only the client's command", poll_s=0.3)
    finally:
        set_threshold(50_000)


def test_two_shards_have_half_of_the_slots_each(stage):
    (datacenter,) = document(stage.cluster.nodes[0], "/health/cluster")["datacenters"]
    assert [shard["share"] for shard in datacenter["shards"]] == [0.5, 0.5]


@pytest.mark.skipif(not shutil.which("redis-cli"), reason="needs redis-cli")
def test_redis_cli_finds_the_cluster_in_order(stage):
    command = ["redis-cli", "--cluster", "check", f"{stage.cluster.nodes[-1].host}:{CLIENT_PORT}"]

    def is_in_order():
        done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
        return not done.returncode and "All nodes agree" in done.stdout and "All 16384 slots covered" in done.stdout

    wait_for(is_in_order, 30, poll_s=1)


def test_the_timeline_has_a_failover_and_outlives_the_restart(stage):
    nodes = stage.cluster.nodes
    leaders = {row["address"] for row in nodes[0].status()["replicas"] if row["role"] == "leader"}
    victim = next(node for node in nodes if node.conf["dyn_listen"] in leaders)
    witness, address = stage.others(victim)[0], victim.conf["dyn_listen"]

    def events(since_s=0.0):
        return [(one["node"], one["text"]) for one in document(witness, "/history")["events"] if one["at_s"] > since_s]

    def executed(addresses):
        reports = {one["address"]: one["report"] for one in document(witness, "/health/cluster")["nodes"]}
        return sum(reports[one]["executed"] for one in addresses if reports[one])

    assert all(witness.call("INCR", f"counter{number}") for number in range(50))
    wait_for(lambda: executed(leaders) >= 50, 30, "the leaders to count what they execute")
    everyone = [node.conf["dyn_listen"] for node in nodes]
    before = executed(everyone)
    assert all(witness.call("GET", f"counter{number}") for number in range(50))
    wait_for(lambda: executed(everyone) >= before + 50, 30, "direct reads to be counted too")
    wait_for(lambda: any(node == address and "become the leader" in text for node, text in events()), 30, poll_s=0.3)
    since_s = document(witness, "/history")["time_s"]
    strike = FAULTS["kill-node"](stage, victim, random.Random(0))
    try:
        wait_for(lambda: {(address, "is down"), (address, "is unreachable")} & set(events(since_s)), 30, poll_s=0.3)
        wait_for(lambda: any("become the leader" in text for _, text in events(since_s)), 30, poll_s=0.3)
        assert address in document(witness, "/history")["nodes_missing"]
    finally:
        strike.heal()
        victim.wait_ready(60)
    wait_for(lambda: sum(node == address and "has started" in text for node, text in events()) == 2, 30, poll_s=0.3)
    printed = json.loads(witness.command("events", witness.host, "--json", "--last", "500").stdout)
    assert any(one["node"] == address and "has started" in one["text"] for one in printed)
    wait_for(lambda: sum(one["requests"] for one in document(witness, "/history")["traffic"]) >= 50, 30, poll_s=0.5)


def test_a_threshold_of_0_in_datastore_config_logs_only_the_commands_of_clients():
    with running_cluster(LAYOUTS["1x2"], io_workers=2, datastore_config=["slowlog-log-slower-than 0"]) as cluster:
        node = cluster.nodes[1]

        def is_logged():
            node.call("SLOWLOG", "RESET")
            sent = [[b"INCR", b"key%d" % number] for number in range(8)]  # new connections reach both io workers
            for words in sent:
                node.call(*words)
            return [entry[3] for entry in node.call("SLOWLOG", "GET", -1) if entry[3][0] != b"SLOWLOG"] == sent[::-1]

        wait_for(is_logged, 20, "the log of the node", poll_s=0.5)
