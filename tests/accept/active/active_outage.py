"""Cuts one of three datacenters off while both sides write, and measures what the outage and the healing cost.

Nine of ten writes overwrite one of 1,000 values of 1 kB, and the tenth increments one of 100 counters. Each size of
outage gets a new cluster. A client at each node sends a write every 10 ms while the datacenters heal.
"""

import argparse
import random
import threading
import time
from collections.abc import Sequence
from typing import NamedTuple

import psutil

from tests.kit.cluster import many, running_cluster
from tests.kit.nodes import Node, wait_for
from tests.kit.one_node import Findings
from tests.kit.scenarios.outage import partitioned

TOPIC = "active"
TITLE = "healing needs the same memory after a long outage as after a short one, and delays no client"
SHORT = "--outage-megabytes 80 160"
ALONE = True
LAYOUT = {name: {"r1": "o"} for name in ("dc1", "dc2", "dc3")}
KEYS, COUNTERS, VALUE_BYTES, PIPELINE = 1000, 100, 1000, 100
MEMORY_SHARE, WAIT_LIMIT_S, PATIENCE_S = 1.2, 0.1, 1800


class Result(NamedTuple):
    peak_mib: float
    wait_s: float
    healing_s: float
    problems: list[str]


def load(nodes: Sequence[Node], megabytes: int) -> int:
    """Return the number of increments."""
    rng, rounds = random.Random(0), megabytes * 1_000_000 // (len(nodes) * PIPELINE * VALUE_BYTES)
    clients = [node.connect(60) for node in nodes]
    for _ in range(rounds):
        for client in clients:
            writes = [(b"SET", b"k%d" % rng.randrange(KEYS), rng.randbytes(VALUE_BYTES)) for _ in range(PIPELINE)]
            writes += [(b"INCR", b"n%d" % rng.randrange(COUNTERS)) for _ in range(PIPELINE // 9)]
            assert not any(isinstance(reply, Exception) for reply in many(client, writes))
    for client in clients:
        client.close()
    return rounds * len(nodes) * (PIPELINE // 9)


def probe(node: Node, is_over: threading.Event, waits: list[float]) -> None:
    with node.connect(60) as client:
        while not is_over.wait(0.01):
            began_s = time.monotonic()
            client.call("INCR", f"probe:{node.host}")
            waits.append(time.monotonic() - began_s)


def peak_mib(node: Node) -> float:
    with open(f"/proc/{node.pid_of('io[0]')}/status") as status:
        return next(int(line.split()[1]) for line in status if line.startswith("VmHWM")) / 1024


def measure(megabytes: int) -> Result:
    with running_cluster(LAYOUT, replication="log", anti_entropy_interval_ms=0) as cluster:
        *others, absent = cluster.nodes
        with partitioned(absent, others):
            increments = load([others[0], absent], megabytes)
        is_over, waits, began_s = threading.Event(), list[float](), time.monotonic()
        probes = [threading.Thread(target=probe, args=(node, is_over, waits)) for node in cluster.nodes]
        for thread in probes:
            thread.start()

        def counted(node: Node) -> int:
            return sum(int(value or 0) for value in node.call("MGET", *(f"n{number}" for number in range(COUNTERS))))

        try:
            wait_for(lambda: all(counted(one) == increments for one in cluster.nodes), PATIENCE_S, poll_s=0.5)
        finally:
            is_over.set()
            for thread in probes:
                thread.join()
        healing_s = time.monotonic() - began_s
        cluster.wait_equal(timeout_s=60)
        defects = [f"{node} has logged a defect" for node in cluster.nodes if "Traceback" in node.log()]
        return Result(max(map(peak_mib, cluster.nodes)), max(waits), healing_s, defects)


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog=TOPIC, description=TITLE)
    parser.add_argument("--outage-megabytes", type=int, nargs="+", default=[100, 1000], help="of both sides together")
    options, findings, peaks = parser.parse_known_args(argv)[0], Findings(), []
    for megabytes in options.outage_megabytes:
        result = measure(megabytes)
        peaks.append(result.peak_mib)
        text = f"{megabytes} MB: equal after {result.healing_s:.0f} s {result.problems or ''}"
        findings.check(not result.problems, text)
        load_text = f"load average {psutil.getloadavg()[0]:.1f}"
        findings.goal(result.wait_s <= WAIT_LIMIT_S, f"the longest wait was {result.wait_s:.3f} s ({load_text})")
    shown = " and ".join(f"{peak:.0f}" for peak in peaks)
    findings.goal(max(peaks) <= MEMORY_SHARE * min(peaks), f"the largest io worker has peaked at {shown} MiB")
    return findings.code
