"""Measures the CPU time of three nodes for the writes of one client, beside release 0.2.0, which had no log.

The client waits for each reply, and uses each node in turn. The memcached processes are not counted.
"""

import argparse
import contextlib
from collections.abc import Sequence

from tests.kit.cluster import LAYOUTS, Cluster, running_cluster
from tests.kit.load import process_tree
from tests.kit.load.memcache_client import Text
from tests.kit.one_node import Findings
from tests.kit.releases import LAST_WITH_FANOUT, earlier_cluster

TOPIC = "memcached"
TITLE = "a lone client's writes cost no more CPU than with release 0.2.0"
ALONE = True
CONF = {"data_store": "memcache", "peer_silence_ms": 5000}
WRITES = {
    "set": (b"set key:%d 0 600 32\r\n" + b"v" * 32, b"STORED"),
    "add": (b"add new:%d 0 600 32\r\n" + b"v" * 32, b"STORED"),
    "incr": (b"ma count N0 O%d", b"HD"),
    "delete": (b"delete key:%d", b"DELETED"),
}


def cpu_us(cluster: Cluster, count: int) -> dict[str, float]:
    """Return the CPU time for one write of each kind."""
    processes = [one for node in cluster.nodes for one in node.processes()]
    pids, found = [one.pid for one in processes if one.name() != "memcached"], {}
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(Text(node.host)) for node in cluster.nodes]
        for name, (text, wanted) in WRITES.items():
            before_ns = process_tree.cpu_ns(pids)
            for number in range(count):
                reply = clients[number * len(clients) // count].call(text % number)
                assert reply.startswith(wanted), (text, reply)
            assert all(client.call(b"incr none 1") == b"NOT_FOUND\r\n" for client in clients)  # behind the outboxes
            found[name] = (process_tree.cpu_ns(pids) - before_ns) / count / 1000
    return found


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="memcached_lone_client", description=TITLE)
    parser.add_argument("--short", action="store_true", help="3,000 writes of each kind instead of 15,000")
    count, findings = 3000 if parser.parse_args(argv).short else 15_000, Findings()
    with earlier_cluster(LAST_WITH_FANOUT, LAYOUTS["1x3"], is_optimised=True, **CONF) as cluster:
        before = cpu_us(cluster, count)
    with running_cluster(LAYOUTS["1x3"], **CONF) as cluster:
        cluster.wait_leading()
        now = cpu_us(cluster, count)
    for name in WRITES:
        line = f"{name}: {now[name]:.0f} µs, {now[name] / before[name]:.1f} times the {before[name]:.0f} µs of 0.2.0"
        findings.goal(now[name] <= before[name], line)
    return findings.code
