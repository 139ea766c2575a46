"""6, 12 and 24 nodes in three racks, with load in proportion: an operation costs all nodes together the same.

All three clusters run, and get their load in turn; what they take when idle is subtracted. Clients are one process a
rack, with four reads to a write; latency is that of the call. The largest cluster gets half of what it can take.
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
from dataclasses import dataclass, field
from pathlib import Path

import psutil

from dynomite_mp.client import DynoRedis
from tests.kit.cluster import Cluster, running_cluster
from tests.kit.load.bare_store import die_with_parent
from tests.kit.one_node import Findings, options

TOPIC = "client"
TITLE = "linear scale"
ALONE = True
RACKS = ("r1", "r2", "r3")
SIZES = (24, 12, 6)
WINDOW_S = 2.5
IDLE_SHARE = 0.015  # of a core, for a node with its datastore
SPREAD, MEAN_S, P99_S = 0.15, 0.001, 0.006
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


def window(cluster: Cluster, per_second: float, seconds: float) -> list[float]:
    with multiprocessing.get_context("fork").Pool(len(RACKS)) as clients:
        told = [(cluster.nodes[0].host, rack, per_second / len(RACKS), seconds) for rack in RACKS]
        return [one for own in clients.starmap(use, told) for one in own]


@dataclass
class Scale:
    """What one cluster has taken: each window in which another has the load is an idle one."""

    cluster: Cluster
    idle_shares: list[float] = field(default_factory=list)
    loads: list[tuple[float, float, int]] = field(default_factory=list)
    """CPU, time and operations."""
    latencies_s: list[float] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.processes = [process for node in self.cluster.nodes for process in node.processes()]

    @property
    def costs_us(self) -> list[float]:
        idle = statistics.median(self.idle_shares)
        return [(used_s - idle * took_s) / count * 1e6 for used_s, took_s, count in self.loads]


def measure(scales: Sequence[Scale], loaded: Scale, per_second: float) -> None:
    before, began_s = [cpu_s(scale.processes) for scale in scales], time.monotonic()
    found = window(loaded.cluster, per_second, WINDOW_S)
    took_s = time.monotonic() - began_s
    for scale, used_s in [(scale, cpu_s(scale.processes) - was) for scale, was in zip(scales, before, strict=True)]:
        if scale is loaded:
            scale.loads.append((used_s, took_s, len(found)))
            scale.latencies_s += found
        else:
            scale.idle_shares.append(used_s / took_s)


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
    findings = Findings()
    sizes, rounds = (SIZES[1:], 1) if options(argv, TITLE).short else (SIZES, 11)
    with contextlib.ExitStack() as stack:
        layouts = {size: {"dc1": dict.fromkeys(RACKS, "o" * (size // 3))} for size in sizes}
        scales = {size: Scale(stack.enter_context(running_cluster(layout))) for size, layout in layouts.items()}
        stack.enter_context(no_sleep())
        most = len(window(scales[max(sizes)].cluster, 0, 2 * WINDOW_S)) / (2 * WINDOW_S)
        print(f"{max(sizes)} nodes take {most:.0f} operations a second at most")
        for _ in range(rounds):
            for size, scale in scales.items():
                measure(list(scales.values()), scale, most / 2 * size / max(sizes))
    costs = {size: statistics.median(scale.costs_us) for size, scale in scales.items()}
    for size, scale in scales.items():
        times_s, idle = sorted(scale.latencies_s), statistics.median(scale.idle_shares) / size
        mean_s, p99_s = statistics.mean(times_s), times_s[len(times_s) * 99 // 100]
        line = f"{size} nodes, {len(times_s) / rounds / WINDOW_S:.0f} a second: {costs[size]:.1f} us of CPU each, "
        line += f"mean {mean_s * 1000:.2f} ms, p99 {p99_s * 1000:.2f} ms"
        findings.goal(mean_s < MEAN_S and p99_s < P99_S, line)
        findings.goal(idle <= IDLE_SHARE, f"{size} nodes: an idle node uses {idle:.2%} of a core")
    spread = max(costs.values()) / min(costs.values()) - 1
    findings.goal(spread <= SPREAD, f"the most CPU for an operation is {spread:.1%} above the least")
    return findings.code
