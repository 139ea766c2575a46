"""A node that is told to stop still gets the leader's replies for its clients."""

import os
import signal

import pytest

from tests.kit.cluster import LAYOUTS, counters_of, running_cluster
from tests.kit.nodes import wait_for


@pytest.mark.parametrize("io_workers", [1, 2])
def test_a_slow_request_gets_its_reply(io_workers: int) -> None:
    with running_cluster(LAYOUTS["1x3"], peer_silence_ms=5000, timeout=30_000, io_workers=io_workers) as cluster:
        cluster.wait_leading()
        leader = cluster.leader_of(b"k")
        node = next(one for one in cluster.nodes if one is not leader)
        with node.connect(40) as client, node.connect(40) as idle:
            assert (client.call("INCR", "k"), idle.call("PING")) == (1, b"PONG")
            os.kill(pid := leader.pid_of("datastore"), signal.SIGSTOP)
            before = counters_of(node)["client_write_requests"]
            client.send("INCR", "k")
            wait_for(lambda: counters_of(node)["client_write_requests"] > before, 30, "the request")
            node.signal(signal.SIGTERM)
            assert idle.at_eof()  # the drain has reached its last step for clients
            os.kill(pid, signal.SIGCONT)
            assert client.reply() == 2
        assert node.wait() == 0
