"""A node is killed with acknowledged writes that another datacenter is missing. They arrive after its restart."""

import signal

import pytest

from tests.e2e.log.stage import PATIENT, stored
from tests.kit.cluster import running_cluster
from tests.kit.faults import signal_all
from tests.kit.nodes import wait_for

WRITES = 100
LARGE = b"x" * 3_000_000  # larger than a record of a ring, and than a write in the outbox


@pytest.mark.parametrize("replication", ["log", "fanout"])
def test_writes_that_wait_for_another_datacenter_survive_a_kill(replication: str) -> None:
    layout = {"dc1": {"r": "o"}, "dc2": {"z": "o"}}
    with running_cluster(layout, replication=replication, datastore_persistence="aof_everysec", **PATIENT) as cluster:
        here, there = cluster.nodes
        there.stop()
        with here.connect(30) as client:
            assert client.call("SET", "large", LARGE) == b"OK"
            assert [client.call("INCR", "count") for _ in range(WRITES)] == list(range(1, WRITES + 1))
        signal_all(here.processes(), signal.SIGKILL)
        here.wait()
        for node in cluster.nodes:
            node.start(wait=False)
        for node in cluster.nodes:
            node.wait_ready()
        expected = [b"%d" % WRITES, LARGE]
        wait_for(lambda: stored(there, "MGET", "count", "large") == expected, 30, "the writes in the other datacenter")
        assert here.call("INCR", "count") == WRITES + 1
        cluster.wait_equal()
