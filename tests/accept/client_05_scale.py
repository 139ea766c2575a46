"""6, 12 and 24 nodes in three racks, with load in proportion: an operation costs all nodes together the same.

What the nodes take when idle is measured before and after, and subtracted. Clients are one process for each rack, with
four reads to a write; latency is that of the call. The largest cluster gets half of what the machine can do with it.
To wake a processor that sleeps costs more than a request, and small clusters would pay that more often; so the time
that is left is used up at the lowest priority.
"""

from __future__ import annotations

import contextlib
import multiprocessing
import os
import random
import statistics
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

import psutil

from dynomite_mp.client import DynoRedis
from tests.accept.cluster_parts import Cluster, running_cluster
from tests.accept.one_node import Findings, options
from tests.load.bare_store import die_with_parent

TOPIC = "client"
TITLE = "5: linear scale"
RACKS = ("r1", "r2", "r3")
SIZES = (24, 12, 6)
SPREAD, MEAN_S, P99_S = 0.1, 0.001, 0.006
KEYS, VALUE = 30_000, b"v" * 100


def use(host: str, rack: str, per_second: float, seconds: float) -> list[float]:
    """Latencies; as fast as it can at a rate of 0."""
    source, found = random.Random(rack), []
    with DynoRedis(host, rack=rack) as client:
        client.mget([f"k{number}" for number in range(200)])
        due_s = began_s = time.perf_counter()
        while (now_s := time.perf_counter()) < began_s + seconds:
            due_s += source.expovariate(per_second) if per_second else 0
            if due_s > now_s:
                time.sleep(due_s - now_s)
            key, sent_s = f"k{source.randrange(KEYS)}", time.perf_counter()
            client.set(key, VALUE) if source.random() < 0.2 else client.get(key)
            found.append(time.perf_counter() - sent_s)
    return found


def cpu_s(processes: Sequence[psutil.Process]) -> float:
    """To the nanosecond; the times of /proc/PID/stat are sampled."""
    total_ns = 0
    for process in processes:
        for thread in process.threads():
            with open(f"/proc/{process.pid}/task/{thread.id}/schedstat") as figures:
                total_ns += int(figures.read().split()[0])
    return total_ns / 1e9


def window(cluster: Cluster, per_second: float | None, seconds: float) -> tuple[float, float, list[float]]:
    """CPU of nodes and datastores, the time, and the latencies; None: without clients."""
    processes = [process for node in cluster.nodes for process in node.processes()]
    with multiprocessing.get_context("fork").Pool(len(RACKS)) as clients:
        before, began_s, found = cpu_s(processes), time.monotonic(), []
        if per_second is None:
            time.sleep(seconds)
        else:
            told = [(cluster.nodes[0].host, rack, per_second / len(RACKS), seconds) for rack in RACKS]
            found = [one for own in clients.starmap(use, told) for one in own]
        return cpu_s(processes) - before, time.monotonic() - began_s, sorted(found)


def spin(core: int) -> None:
    os.setsid()  # sessions share a processor evenly, whatever their processes' priorities
    with contextlib.suppress(FileNotFoundError):
        Path("/proc/self/autogroup").write_text("19")
    die_with_parent()
    os.sched_setaffinity(0, {core})
    os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
    while True:
        pass


@contextlib.contextmanager
def no_sleep() -> Iterator[None]:
    with multiprocessing.get_context("fork").Pool(len(os.sched_getaffinity(0))) as spinners:
        spinners.map_async(spin, os.sched_getaffinity(0), 1)
        yield


def main(argv: Sequence[str]) -> int:
    findings, seconds = Findings(), 2 if options(argv, TITLE).short else 5
    costs, each_per_second = {}, 0.0
    for size in SIZES:
        with running_cluster({"dc1": dict.fromkeys(RACKS, "o" * (size // 3))}) as cluster, no_sleep():
            _, took_s, all_of_it = window(cluster, 0, seconds)
            each_per_second = each_per_second or len(all_of_it) / seconds / 2 / size
            idle, found, times_s = [], [], []
            for _ in range(3):
                used_s, took_s, _ = window(cluster, None, seconds / 2)
                idle.append(used_s / took_s)
                used_s, took_s, latencies = window(cluster, each_per_second * size, seconds)
                found.append((used_s - idle[-1] * took_s) / len(latencies) * 1e6)
                times_s += latencies
        costs[size], mean_s, p99_s = (
            statistics.median(found),
            statistics.mean(times_s),
            sorted(times_s)[len(times_s) * 99 // 100],
        )
        line = f"{size} nodes, {len(times_s) / 3 / seconds:.0f} a second of {len(all_of_it) / seconds:.0f} possible: "
        line += f"{costs[size]:.1f} us of CPU each, idle {statistics.median(idle) / size:.2%} of a core a node; "
        findings.check(
            mean_s < MEAN_S and p99_s < P99_S, f"{line}mean {mean_s * 1000:.2f} ms, p99 {p99_s * 1000:.2f} ms"
        )
    middle = statistics.mean(costs.values())
    spread = max(abs(cost / middle - 1) for cost in costs.values())
    findings.check(spread <= SPREAD, f"CPU for an operation is within {spread:.1%} of its mean")
    return findings.code
