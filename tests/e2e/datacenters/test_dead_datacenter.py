"""Writes go on for long while the other datacenter is dead: they are answered, and what is kept for it is bounded."""

import signal
from collections.abc import Iterator

import pytest

from tests.e2e.log.stage import PATIENT
from tests.kit.cluster import Cluster, many, running_cluster
from tests.kit.faults import signal_all
from tests.kit.load import process_tree
from tests.kit.nodes import Node, Resp
from tests.kit.one_node import MB, own_pids
from tests.kit.scenarios.dead_datacenter import LAYOUT, here, there

VALUE = b"v" * 4096
BATCH = 100


@pytest.fixture(params=[signal.SIGKILL, signal.SIGSTOP], ids=["killed", "stopped"])
def cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """Two racks here; of the datacenter there every process has been sent a signal."""
    with running_cluster(LAYOUT, **PATIENT) as running:
        running.wait_leading()
        processes = [process for node in there(running) for process in node.processes()]
        signal_all(processes, request.param)
        yield running
        signal_all(processes, signal.SIGCONT)


def write(node: Node, count: int) -> None:
    """Every write is answered OK. INCR waits for the leader, so the outbox never holds more than one batch."""
    with Resp(node.host, timeout_s=30.0) as client:
        for start in range(0, count, BATCH):
            for number in range(start, start + BATCH):
                client.send(b"SET", b"key:%d" % (number % BATCH), VALUE)
            for _ in range(BATCH):
                assert client.reply() == b"OK"
            assert isinstance(client.call("INCR", "batches"), int)


def test_it_costs_the_other_one_no_memory(cluster: Cluster) -> None:
    node = here(cluster)[0]
    write(node, 1500)  # fills the buffers
    before = process_tree.pss_bytes(own_pids(node))
    write(node, 5000)
    grown = process_tree.pss_bytes(own_pids(node)) - before
    assert grown < 6 * MB, f"{5000 * len(VALUE)} bytes written, grown by {grown}"


def test_a_datacenter_whose_racks_are_all_empty_is_filled_from_another() -> None:
    """Its counters too, of which the other one's queue brings only the last increments."""
    with running_cluster({"dc1": {"r1": "o", "r2": "o"}, "dc2": {"r1": "o"}}) as cluster:
        *lost, other = cluster.nodes
        with other.connect() as client:
            many(client, [(b"INCR", b"k%d" % number) for number in range(100)])
            cluster.wait_equal()
            for node in lost:
                node.stop()
            assert many(client, [(b"INCR", b"k%d" % number) for number in range(60)]) == [2] * 60
        for node in lost:
            node.start(wait=False)
        for node in lost:
            node.wait_ready()
        cluster.wait_equal()
        assert lost[0].call("MGET", "k0", "k99") == [b"2", b"1"]
