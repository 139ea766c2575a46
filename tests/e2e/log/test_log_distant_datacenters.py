"""Clients in two distant datacenters that use the same keys, where Redis' own behaviour or the connections matter.

tests/unit/cluster/log/test_log_active_active.py has the cases that the simulator can show.
"""

import contextlib
import hashlib
import signal

import pytest

from tests.kit.cluster import running_cluster
from tests.kit.faults import signal_all
from tests.kit.nodes import wait_for

from .stage import PATIENT, at_level, is_error

LAYOUT = {"dc1": {"r1": "o"}, "dc2": {"r1": "o"}}
DELAY_MS = 200
LIBRARY = "#!lua name=library\nredis.register_function('one', function() return 1 end)"


@pytest.fixture(scope="module")
def cluster():
    with running_cluster(LAYOUT, replication="log", debug_dc_delay_ms=DELAY_MS, **PATIENT) as running:
        yield running
        assert not [node.tail(40) for node in running.nodes if "Traceback" in node.log()]


@pytest.fixture
def clients(cluster):
    with cluster.nodes[0].connect(30) as one, cluster.nodes[1].connect(30) as other:
        yield one, other


@contextlib.contextmanager
def paused(node):
    processes = node.processes()
    signal_all(processes, signal.SIGSTOP)
    try:
        yield
    finally:
        signal_all(processes, signal.SIGCONT)


def test_local_commands_are_answered_while_the_other_datacenter_is_paused(cluster, clients):
    near, far = clients
    script = b"return 'loaded'"
    name = hashlib.sha1(script, usedforsecurity=False).hexdigest().encode()
    with cluster.nodes[1].connect(30) as subscriber:
        subscriber.call("SUBSCRIBE", "news")
        with paused(cluster.nodes[1]):
            assert near.call("PUBLISH", "news", "first") == 0
            assert near.call("SCRIPT", "LOAD", script) == name
            assert near.call("FUNCTION", "LOAD", "REPLACE", LIBRARY) == b"library"
            assert is_error(near.call("EVALSHA", "0" * 40, 0), "NOSCRIPT")
        assert subscriber.reply() == [b"message", b"news", b"first"]
        wait_for(lambda: far.call("EVALSHA", name, 0) == b"loaded", 10, "the script in dc2")
        wait_for(lambda: far.call("FCALL", "one", 0) == 1, 10, "the function in dc2")


@pytest.mark.parametrize(("level", "count"), [("DC_ONE", 0), ("DC_QUORUM", 0), ("DC_EACH_SAFE_QUORUM", 1)])
def test_only_a_global_level_counts_the_subscribers_of_other_datacenters(cluster, level, count):
    with cluster.nodes[1].connect(30) as subscriber, at_level(cluster.nodes[0], level) as client:
        subscriber.call("SUBSCRIBE", level)
        wait_for(lambda: client.call("PUBSUB", "NUMSUB", level) == [level.encode(), count], 10, "the count")
        assert client.call("PUBLISH", level, "message") == count
        assert subscriber.reply() == [b"message", level.encode(), b"message"]
