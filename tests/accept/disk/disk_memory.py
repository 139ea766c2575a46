"""Four times as much data as a node may have memory, the system's cache of its files included: no error, no process
is killed, and a tenth that is read again and again comes at least half as fast as from a node that holds no more.

The limit is that of a cgroup below the one that this script is in, so it needs root. It holds all processes of the
node, and MariaDB. The short form has a quarter of the data.
"""

from __future__ import annotations

import collections
import contextlib
import os
import random
import re
import statistics
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.bench import redis_benchmark
from tests.bench.redis_benchmark import Load
from tests.kit.cluster import many
from tests.kit.load.disk_store import Engines, chosen_engines, figure_of
from tests.kit.nodes import CLIENT_PORT, AddressBlock, Node, Nodes, wait_for
from tests.kit.one_node import SKIPPED, Findings

TOPIC = "disk"
TITLE = "data four times the memory limit"
SHORT = "--short --engines lmdb"
MIB = 1 << 20
LIMIT_BYTES, CACHE_BYTES, VALUE_BYTES = 400 * MIB, 176 * MIB, 4000
WITH_MARIADB = 1.5  # times as much of each
CGROUPS = Path("/sys/fs/cgroup")
ROUNDS, READS = 5, 100_000


class Limit:
    """Of memory, by either version of cgroups."""

    def __init__(self, limit_bytes: int) -> None:
        self.most_bytes = limit_bytes
        own = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
        self._is_old = "memory" in own
        self._own = CGROUPS / "memory" / own["memory"][1:] if self._is_old else CGROUPS / own[""][1:]
        self._folder = self._own / f"dynomite-mp-{os.getpid()}"
        self._folder.mkdir()
        try:
            (self._folder / ("memory.limit_in_bytes" if self._is_old else "memory.max")).write_text(str(limit_bytes))
        except OSError:
            self._folder.rmdir()
            raise

    @contextlib.contextmanager
    def for_children(self) -> Iterator[None]:
        (self._folder / "cgroup.procs").write_text(str(os.getpid()))
        try:
            yield
        finally:
            (self._own / "cgroup.procs").write_text(str(os.getpid()))

    def figure(self, old: str, new: str, pattern: str = r"(\d+)") -> int:
        return int(re.findall(pattern, (self._folder / (old if self._is_old else new)).read_text())[0])

    def remove(self) -> None:
        wait_for(lambda: self._folder.rmdir() is None, 30, "an empty cgroup")


def key_of(number: int) -> bytes:
    return b"key:%012d" % number  # as redis-benchmark makes them


def value_of(number: int) -> bytes:
    return random.Random(number).randbytes(VALUE_BYTES)


def fill(node: Node, keys: int) -> int:
    """Errors."""
    with node.connect(60) as client:
        parts = (
            [(b"SET", key_of(n), value_of(n)) for n in range(at, min(keys, at + 200))] for at in range(0, keys, 200)
        )
        errors = collections.Counter(str(reply) for part in parts for reply in many(client, part) if reply != b"OK")
    if errors:
        print(errors.most_common(3), node.tail())
    return errors.total()


def wrong_of(node: Node, numbers: Sequence[int]) -> int:
    with node.connect(60) as client:
        parts = (numbers[at : at + 200] for at in range(0, len(numbers), 200))
        return sum(
            reply != value_of(number)
            for part in parts
            for number, reply in zip(part, many(client, [(b"GET", key_of(n)) for n in part]), strict=True)
        )


def measure(
    engine: str, limit: Limit, nodes: Nodes, stack: contextlib.ExitStack, findings: Findings, *, is_short: bool
) -> None:
    keys = (1 if is_short else 4) * limit.most_bytes // VALUE_BYTES
    hot = keys // 10
    large, small = (nodes.make(datastore_cache_bytes=CACHE_BYTES * limit.most_bytes // LIMIT_BYTES) for _ in range(2))
    for node in (large, small):
        stack.callback((engines := Engines("--innodb-buffer-pool-size=32M")).close)
        with limit.for_children() if node is large else contextlib.nullcontext():
            engines.give(node, [engine])
            node.start(timeout_s=60)
    stack.callback(nodes.destroy)
    errors = fill(large, keys) + fill(small, hot)
    errors += wrong_of(large, random.Random(1).sample(range(keys), 2000 if is_short else 20_000))
    for node in (large, small):
        with node.store() as store:
            wait_for(lambda store=store: figure_of(store, "disk_unstored_bytes") == "0", 120, poll_s=0.5)
    errors += sum(wrong_of(large, range(hot)) for _ in range(3))
    load = Load("GET", "get", 16, 16, READS, READS, keyspace=hot)
    rates = [
        [redis_benchmark.run(node.host, CLIENT_PORT, load, READS).requests_per_s for node in (large, small)]
        for _ in range(ROUNDS)
    ]
    share = statistics.median(ours / theirs for ours, theirs in rates)
    kills = limit.figure("memory.oom_control", "memory.events", r"oom_kill (\d+)")
    peak = limit.figure("memory.max_usage_in_bytes", "memory.peak")
    own = limit.figure("memory.stat", "memory.stat", r"(?m)^(?:rss|anon) (\d+)")
    findings.check(
        not errors and not kills and large.call("DBSIZE") == keys and peak <= limit.most_bytes and share >= 0.5,
        f"{engine}: {keys * VALUE_BYTES // MIB} MiB in {limit.most_bytes // MIB}: {errors} errors, {kills} killed, "
        f"{peak // MIB} MiB with cached files, {own // MIB} without; the hot tenth {rates[-1][0]:.0f}/s, {share:.2f} x",
    )


def main(argv: Sequence[str]) -> int:
    (engines, is_short), findings = chosen_engines(argv, TITLE), Findings()
    for engine in engines:
        with contextlib.ExitStack() as stack:
            try:
                stack.callback((limit := Limit(int(LIMIT_BYTES * (WITH_MARIADB if engine == "mysql" else 1)))).remove)
            except OSError as problem:
                print(f"no cgroup can be made here: {problem}")
                return SKIPPED
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            stack.callback((nodes := Nodes(stack.enter_context(AddressBlock.acquire()), folder)).destroy)
            measure(engine, limit, nodes, stack, findings, is_short=is_short)
    return findings.code
