"""Broadcasts, and the log between datacenters, need nothing of the replication process."""

import contextlib
import signal
from pathlib import Path

import psutil

from tests.kit.cluster import running_cluster
from tests.kit.faults import signal_all
from tests.kit.nodes import wait_for

SUBSCRIBERS = 8  # at each node, so that both of its io workers have some


def test_publish_reaches_every_io_worker_while_the_replication_processes_are_paused():
    layout = {"dc1": {"r1": "o", "r2": "o"}, "dc2": {"r1": "o"}}
    with running_cluster(layout, io_workers=2, peer_silence_ms=4000) as cluster, contextlib.ExitStack() as stack:
        clients = [stack.enter_context(node.connect(30)) for node in cluster.nodes for _ in range(SUBSCRIBERS)]
        for client in clients:
            client.call("SUBSCRIBE", "channel")
        paused = [psutil.Process(node.pid_of("replication")) for node in cluster.nodes]
        signal_all(paused, signal.SIGSTOP)
        stack.callback(signal_all, paused, signal.SIGCONT)
        publisher = stack.enter_context(cluster.nodes[0].connect(30))
        wait_for(lambda: publisher.call("PUBSUB", "NUMSUB", "channel")[1] == 2 * SUBSCRIBERS, 30, "its datacenter")
        for number in range(20):
            assert publisher.call("PUBLISH", "channel", number) > 0
        for client in clients:
            assert [int(client.reply()[2]) for _ in range(20)] == list(range(20))
        assert not any(Path(str(node.conf["data_dir"]), "hints").exists() for node in cluster.nodes), "no fan-out"
