"""A node returns after it has missed writes. Its clients read no old values, and all racks end with the same keys."""

import json
import os
import select
import shutil
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import psutil
import pytest

from tests.e2e.log.stage import PATIENT, leader_first
from tests.kit.cluster import LAYOUTS, Cluster, contents, is_in_sync, is_normal, make_nodes, many, running_cluster
from tests.kit.faults import signal_all
from tests.kit.nodes import Node, Nodes, seed_line, wait_for

KEYS = 300


@pytest.fixture(scope="module")
def shared() -> Iterator[Cluster]:
    with running_cluster(LAYOUTS["1x3"], **PATIENT) as running:
        yield running


@pytest.fixture
def cluster(shared: Cluster) -> Cluster:
    shared.wait_leading()
    return shared


def fill(cluster: Cluster) -> None:
    with cluster.nodes[0].connect(30) as client:
        many(client, [(b"SET", b"string%d" % number, b"v%d" % number) for number in range(KEYS)])
        many(client, [(b"RPUSH", b"list%d" % number, b"a", b"%d" % number) for number in range(KEYS)])
        many(client, [(b"HSET", b"hash%d" % number, b"f", b"%d" % number) for number in range(KEYS)])
        assert client.call("PEXPIREAT", "string1", 4102444800000) == 1
    cluster.wait_equal()


def read_strings(node: Node) -> None:
    with node.connect(30) as client:
        for number in range(KEYS):
            assert client.call("GET", f"string{number}") == b"v%d" % number


def kill_datastore(node: Node) -> None:
    killed = node.pid_of("datastore")
    os.kill(killed, signal.SIGKILL)
    wait_for(lambda: node.pid_of("datastore") not in (killed, 0), 30, "a new datastore")


def settle(cluster: Cluster) -> None:
    wait_for(lambda: all(map(is_normal, cluster.nodes)), 30, "all nodes to be NORMAL")
    cluster.wait_equal()


@contextmanager
def counting(node: Node) -> Iterator[None]:
    """Increment and read a counter through the node during the block. A lost or repeated write fails the test."""
    stop = threading.Event()

    def run() -> None:
        with node.connect(30) as client:
            count = int(client.call("GET", "count") or 0)
            while not stop.wait(0.002):
                count += 1
                assert (client.call("INCR", "count"), client.call("GET", "count")) == (count, b"%d" % count)

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(run)
        try:
            yield
        finally:
            stop.set()
        running.result()


@pytest.mark.parametrize("place", [0, 1], ids=["leader", "follower"])
def test_a_datastore_that_restarts_empty_is_filled_while_its_node_serves(cluster: Cluster, place: int) -> None:
    fill(cluster)
    node = leader_first(cluster)[place]
    with counting(node):
        kill_datastore(node)
        read_strings(node)
        wait_for(lambda: is_normal(node) and is_in_sync(node), 30, "the node to be in sync")
    settle(cluster)


def test_a_datastore_that_restarts_empty_is_filled_under_fanout() -> None:
    with running_cluster(LAYOUTS["1x3"], replication="fanout", **PATIENT) as cluster:
        fill(cluster)
        node = cluster.nodes[1]
        before = contents(node)
        kill_datastore(node)
        settle(cluster)
        assert contents(node) == before
        read_strings(node)


def test_a_node_with_a_new_data_directory_is_filled(cluster: Cluster) -> None:
    fill(cluster)
    node = cluster.nodes[2]
    node.stop()
    shutil.rmtree(Path(str(node.conf["data_dir"])))
    node.start()
    read_strings(node)
    settle(cluster)


def test_a_replacement_with_another_address_gets_the_writes_that_it_missed(nodes: Nodes) -> None:
    conf = {"datastore_persistence": "none", "enable_gossip": True, **PATIENT}
    cluster = Cluster(make_nodes(nodes, LAYOUTS["1x3"], **conf))
    cluster.start()
    cluster.wait_leading()
    fill(cluster)
    first, second, dead = cluster.nodes
    signal_all(dead.processes(), signal.SIGKILL)
    dead.wait()
    third = nodes.make(datacenter="dc1", rack="r3", tokens="0", dyn_seeds=[seed_line(first), seed_line(second)], **conf)
    with counting(first):
        third.start()
        wait_for(lambda: is_normal(third) and is_in_sync(third), 60, "the replacement to be in sync")
    read_strings(third)
    settle(Cluster([first, second, third]))


def test_a_repair_runs_after_the_replication_process_was_killed(cluster: Cluster) -> None:
    node = cluster.nodes[1]
    killed = node.pid_of("replication")
    os.kill(killed, signal.SIGKILL)
    wait_for(lambda: node.pid_of("replication") not in (killed, 0), 30, "a new replication process")

    def has_repaired() -> bool:
        row = json.loads(node.command("repair", "--conf", str(node.conf_path), "--json").stdout)
        return (row["state"], row["peers_done"]) == ("done", 2)

    wait_for(has_repaired, 30, "a repair with both other replicas")


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_a_client_is_disconnected_between_two_requests(cluster: Cluster, number: signal.Signals) -> None:
    """A node that is stopped, or loses its supervisor, answers every request that it has received."""
    victim = cluster.nodes[2]
    client, ends = victim.connect(30), select.poll()
    ends.register(client.sock, select.POLLRDHUP)
    acknowledged = 0
    while not ends.poll(0):
        if acknowledged == 100:
            os.kill(victim.pid, number)
        acknowledged += 1
        assert client.call("SET", "parting", acknowledged) == b"OK"
    client.close()
    assert acknowledged > 100
    wait_for(lambda: int(cluster.nodes[0].call("GET", "parting")) == acknowledged, 30, "the last write elsewhere")
    victim.wait()
    psutil.wait_procs(victim.processes(), timeout=15)
    victim.start()
    settle(cluster)
