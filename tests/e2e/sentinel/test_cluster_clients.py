"""What Redis Cluster clients see when a node cannot serve, or is missing keys."""

import contextlib
import os
import shutil
import signal
from pathlib import Path

import pytest
import redis

from dynomite_mp.client.hosts import Host, described
from tests.kit.cluster import LAYOUTS, primary_first, rest, running_cluster
from tests.kit.faults import both_ways, running_stage
from tests.kit.nodes import CLIENT_PORT, Resp, wait_for
from tests.kit.sentinel import passes

SETTINGS = {
    "hash": "redis_slot", "hash_tag": '"{}"', "cluster_mode": "slots", "replication": "log", "timeout": 1500,
    "read_consistency": "DC_QUORUM", "write_consistency": "DC_QUORUM",
}  # fmt: skip


@pytest.fixture(scope="module")
def shared_stage():
    with running_stage(LAYOUTS["1x3"], **SETTINGS) as made:
        yield made
        assert not [node.tail(40) for node in made.cluster.nodes if "Traceback" in node.log()]


@pytest.fixture
def stage(shared_stage):
    nodes = shared_stage.cluster.nodes
    wait_for(lambda: all(passes(node, "synced") and len(owners(node)) == 3 for node in nodes), 60, "three owners")
    return shared_stage


def owners(node):
    slots = node.call("CLUSTER", "SLOTS")
    return [owner[0].decode() for owner in slots[0][2:]] if isinstance(slots, list) else []


def client_of(node):
    client = redis.RedisCluster(node.host, CLIENT_PORT, socket_timeout=30, client_name=f"rack={node.conf['rack']}")
    assert client.get_node_from_key("k").host == node.host
    return client


def succeeds(request):
    with contextlib.suppress(redis.RedisError, redis.exceptions.RedisClusterException):
        request()
        return True
    return False


def test_a_client_leaves_a_partitioned_node(stage, block):
    if not stage.allows("partition"):
        pytest.skip("a partition needs root and nftables")
    victim, *others = stage.cluster.nodes
    with client_of(victim) as client, Resp(victim.host, CLIENT_PORT, 60, block.take()) as plain:
        stage.cuts.cut(both_ways([victim], others))
        try:
            wait_for(lambda: "CLUSTERDOWN" in str(victim.call("CLUSTER", "SLOTS")), 60, "the node to name no owners")
            assert b"cluster_state:fail" in victim.call("CLUSTER", "INFO")
            assert all(f" {node.host}:".encode() in victim.call("CLUSTER", "NODES") for node in others)
            wait_for(lambda: succeeds(lambda: client.set("k", 1)), 60, "a write")
            assert "nothing was executed" in str(plain.call("INCR", "n"))
        finally:
            stage.cuts.heal()


def hosts_file(node):
    return Path(node.conf["data_dir"]) / "cluster_hosts"


def stored_hosts(node):
    path = hosts_file(node)
    return path.read_text().split() if path.exists() else []


def is_closed(connection, *words):
    try:
        connection.call(*words)
    except ConnectionError:
        return True
    return False


@pytest.mark.parametrize("all_restart", [False, True])
def test_a_restarted_node_closes_a_client_that_has_not_asked_again_and_its_pub_sub(stage, block, all_restart):
    if not stage.allows("partition"):
        pytest.skip("a partition needs root and nftables")
    *others, victim = primary_first(stage.cluster.nodes)
    host = block.take()
    with Resp(others[0].host, CLIENT_PORT, 60, host) as asking:
        asking.call("CLUSTER", "SLOTS")
    restarted = stage.cluster.nodes if all_restart else [victim]
    if all_restart:
        wait_for(lambda: all(host in stored_hosts(node) for node in restarted), 30, "the host to be stored")
    for node in restarted:
        node.stop()
    if not all_restart:
        hosts_file(victim).unlink(missing_ok=True)  # so only its peers know the host
    for node in restarted:
        node.start(wait=False)
    for node in restarted:
        node.wait_ready(60)
    wait_for(lambda: passes(victim, "settled"), 60, "the node to settle")
    with contextlib.ExitStack() as stack:
        writer, publisher, subscriber = (stack.enter_context(Resp(victim.host, CLIENT_PORT, 60, host)) for _ in "abc")
        subscriber.call("SUBSCRIBE", "news")
        stage.cuts.cut(both_ways([victim], others))
        stack.callback(stage.cuts.heal)
        wait_for(lambda: is_closed(subscriber, "PING"), 30, "the subscription to end")
        assert is_closed(publisher, "PUBLISH", "news", "lost")
        wait_for(lambda: is_closed(writer, "INCR", "n"), 30, "the writer to be closed")


def python_clients_hosts(node):
    return sorted(host.address for host in described(node.call("DYNO", "TOPOLOGY"), Host(node.host)).hosts)


def test_every_node_names_the_advertised_addresses():
    def advertise(nodes):
        for number, node in enumerate(nodes):
            node.conf["client_advertise"] = f"node{number}.example:700{number}"

    with running_cluster(LAYOUTS["1x2"], prepare=advertise, **SETTINGS) as cluster:
        expected = [[b"node0.example", 7000], [b"node1.example", 7001]]
        addresses = ["node0.example:7000", "node1.example:7001"]
        for node in cluster.nodes:
            wait_for(lambda at=node: sorted(owners(at)) == ["node0.example", "node1.example"], 60, "both hosts")
            assert sorted(owner[:2] for owner in node.call("CLUSTER", "SLOTS")[0][2:]) == expected
            assert node.call("CLUSTER", "NODES").count(b".example:700") == 2
            assert node.host not in str(node.call("CLUSTER", "SHARDS"))
            wait_for(lambda at=node: python_clients_hosts(at) == addresses, 60, "both")


def test_a_client_leaves_a_node_in_standby(stage):
    node = primary_first(stage.cluster.nodes)[-1]
    with client_of(node) as client:
        rest(node, "/state/standby")
        try:
            wait_for(lambda: node.host not in owners(node), 60, "the node to leave itself out")
            wait_for(lambda: succeeds(lambda: client.dbsize(target_nodes=client.PRIMARIES)), 60, "a count")
        finally:
            rest(node, "/state/normal")


def test_a_node_that_is_behind_is_no_primary_and_lists_no_keys(stage):
    leader, _, node = primary_first(stage.cluster.nodes)
    with node.store() as store:
        store.call("CONFIG", "SET", "min-replicas-to-write", 1)  # it still answers reads
        try:
            wait_for(lambda: leader.call("SET", "missed", 1) == b"OK", 60, "a write")
            wait_for(lambda: node.host not in owners(node) + owners(leader), 60, "the node to be left out")
            wait_for(lambda: "catching up" in str(node.call("DBSIZE")), 60, "a refusal")
            for line in ("KEYS *", "SCAN 0", "CLUSTER COUNTKEYSINSLOT 1"):
                assert "catching up" in str(node.call(*line.split()))
        finally:
            store.call("CONFIG", "SET", "min-replicas-to-write", 0)
    wait_for(lambda: node.call("KEYS", "missed") == [b"missed"], 60, "the node to catch up")


def test_a_node_that_starts_empty_never_counts_too_few_keys(stage):
    leader, _, node = primary_first(stage.cluster.nodes)
    assert leader.call("MSET", *(f"{{a}}{number}" for number in range(2000))) == b"OK"
    count = leader.call("DBSIZE")
    node.stop()
    shutil.rmtree(node.conf["data_dir"])
    node.start(wait=False)
    wait_for(node.accepts, 60, "its port")
    with node.connect(60) as client:
        (counted,) = wait_for(lambda: [one for one in [client.call("DBSIZE")] if isinstance(one, int)], 60, "a count")
    node.wait_ready(60)
    assert counted == count


def test_a_node_whose_datastore_hangs_is_no_primary(stage):
    leader, _, node = primary_first(stage.cluster.nodes)
    pid = stage.pid_of(node, "datastore")
    os.kill(pid, signal.SIGSTOP)
    try:
        leader.call("SET", "k", 2)
        wait_for(lambda: node.host not in owners(node) + owners(leader), 60, "the node to be left out")
    finally:
        os.kill(pid, signal.SIGCONT)
