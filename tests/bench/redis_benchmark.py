"""One run of redis-benchmark, or of several at once, and the figures.

run(host, port, load, requests)       one generator
run_at(addresses, load, requests)     one for each command at each of load.places, as if they were one
"""

from __future__ import annotations

import csv
import io
import itertools
import resource
import shlex
import shutil
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass

from tests.bench import bullmq, celery_load

VALUE_BYTES = 32
KEYSPACE = 10_000
TLS_PORT_STEP = 250


@dataclass(frozen=True)
class Load:
    """One kind of load, a row of the benchmark's table."""

    name: str
    command: str  # a test of redis-benchmark, for `-t`
    clients: int  # at each place
    pipeline: int
    requests: int
    quick_requests: int
    lines: tuple[str, ...] = ()  # instead of `command`: what is sent, by clients of its own for each line
    places: int = 1  # how many nodes have clients at once
    keyspace: int = KEYSPACE  # how many values __rand_int__ has
    is_memcached: bool = False  # then memcached.py puts it on
    first_place: int = 0  # the node that gets the load; a cluster's first node is its leader
    is_tls: bool = False  # then it goes to the port TLS_PORT_STEP above the plain one


@dataclass(frozen=True)
class Figures:
    """What redis-benchmark printed, and the CPU it used itself."""

    requests_per_s: float
    average_ms: float
    p50_ms: float
    p99_ms: float
    generator_cpu_ns: int


def find_benchmark() -> str:
    path = shutil.which("redis-benchmark") or shutil.which("valkey-benchmark")
    if path is None:
        raise RuntimeError("redis-benchmark is not installed (apt-get install redis-tools)")
    return path


def _children_cpu_ns() -> int:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return int((usage.ru_utime + usage.ru_stime) * 1e9)


def run(host: str, port: int, load: Load, requests: int) -> Figures:
    """Put `requests` requests of `load` on host:port."""
    return run_at([(host, port)], load, requests)


def run_at(addresses: Sequence[tuple[str, int]], load: Load, requests: int) -> Figures:
    """Put `requests` requests on the first addresses, or again and again on the only one, all at the same time.

    The rate is over the time of the slowest generator, p99 that of the worst, p50 the mean of theirs.
    """
    lines = load.lines or ("",)
    share = requests // (load.places * len(lines))
    places = itertools.islice(itertools.cycle(addresses), load.first_place, load.first_place + load.places)
    commands = [command_of(host, port, load, share, line) for host, port in places for line in lines]
    before = _children_cpu_ns()
    running = [subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
               for command in commands]  # fmt: skip
    try:
        found = [figures_of(child) for child in running]
    finally:
        for child in running:
            child.kill()
            child.wait()
    rates, averages, p50s, p99s = zip(*found, strict=True)
    return Figures(
        min(rates) * len(found), sum(averages) / len(found), sum(p50s) / len(found), max(p99s),
        _children_cpu_ns() - before,
    )  # fmt: skip


def command_of(host: str, port: int, load: Load, requests: int, line: str) -> list[str]:
    """How one generator is called."""
    if line == bullmq.LINE:
        return bullmq.command_of(host, port, load.clients, requests)
    if line == celery_load.LINE:
        return celery_load.command_of(host, port, load.clients, requests)
    if " ; " in line:
        numbers = map(str, (port, load.clients, requests, load.keyspace))
        return [sys.executable, "-m", "tests.bench.transactions", host, *numbers, line]
    where = ["-p", str(port + TLS_PORT_STEP), "--tls", "--insecure"] if load.is_tls else ["-p", str(port)]
    return [
        find_benchmark(), "-h", host, *where, "-c", str(load.clients // max(1, len(load.lines))),
        "-P", str(load.pipeline), "-n", str(requests), "-d", str(VALUE_BYTES), "-r", str(load.keyspace), "--csv",
        *(shlex.split(line) if line else ["-t", load.command.lower()]),
    ]  # fmt: skip


def figures_of(child: subprocess.Popen[str]) -> tuple[float, float, float, float]:
    """Requests a second, and latencies in ms: average, median, p99."""
    output, errors = child.communicate(timeout=600)
    rows = [row for row in csv.reader(io.StringIO(output)) if len(row) == 8 and row[0] != "test"]
    if child.returncode != 0 or not rows:
        raise RuntimeError(f"{child.args}: exit {child.returncode}\n{output[-400:]}\n{errors[-400:]}")
    rps, average, _minimum, p50, _p95, p99 = (float(x) for x in rows[0][1:7])
    return rps, average, p50, p99
