"""CPU a request of a node with its store, MariaDB included, beside that of a node with a Redis that keeps nothing.

16 requests a pipeline, values of 100 bytes, interleaved, medians. A run of writes is over when the engine has them all.
What is judged is 200,000 keys with the default memory, which holds them; the same with the least memory is printed too.
"""

from __future__ import annotations

import contextlib
import statistics
import tempfile
from collections.abc import Sequence
from pathlib import Path

from tests.bench import redis_benchmark
from tests.bench.redis_benchmark import Load
from tests.kit.load.disk_store import Engines, checkpoint, chosen_engines
from tests.kit.load.process_tree import cpu_ns, tree
from tests.kit.nodes import CLIENT_PORT, AddressBlock, Node, Nodes
from tests.kit.one_node import Findings

TOPIC = "disk"
TITLE = "CPU of node and store beside node and Redis"
ALONE = True
GOALS = {"lmdb": 2.0, "leveldb": 3.0, "rocksdb": 3.0, "mysql": 6.0}
KEYS, LEAST_BYTES = 200_000, 16 << 20
LINES = {
    "SET": f"SET key:__rand_int__ {'v' * 100}",
    "GET": "GET key:__rand_int__",
    "HSET": "HSET hash:__rand_int__ field:__rand_int__ value",
}


def cost_us(node: Node, others: Sequence[int], name: str, requests: int) -> float:
    pids = [*tree(node.pid, with_datastores=True), *(others if node.conf.get("datastore_engine") == "mysql" else ())]
    load = Load(name, "", 50, 16, requests, requests, lines=(LINES[name],), keyspace=300 if name == "HSET" else KEYS)
    before = cpu_ns(pids)
    redis_benchmark.run(node.host, CLIENT_PORT, load, requests)
    if "datastore_engine" in node.conf and name != "GET":
        with node.store() as store:
            checkpoint(store)
    return (cpu_ns(pids) - before) / requests / 1000


def compare(engines: Sequence[str], names: Sequence[str], rounds: int, requests: int, **conf: int) -> dict:
    """By engine and load: its cost, and that as a multiple of Redis'."""
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        stack.callback((given := Engines()).close)
        stack.callback((nodes := Nodes(stack.enter_context(AddressBlock.acquire()), folder)).destroy)
        running = {"redis": nodes.start(datastore_persistence="none")}
        for engine in engines:
            given.give(node := nodes.make(**conf), [engine])
            running[engine] = node.start()
        others = [given.mariadb.pid] if given.mariadb else []
        costs = {(engine, name): [] for engine in running for name in names}
        for node in running.values():
            cost_us(node, others, "SET", 3 * KEYS)
        for _ in range(rounds):
            for name in names:
                for engine, node in running.items():
                    costs[engine, name].append(cost_us(node, others, name, requests))
    return {
        (engine, name): (
            statistics.median(own),
            statistics.median(ours / theirs for ours, theirs in zip(own, costs["redis", name], strict=True)),
        )
        for (engine, name), own in costs.items()
    }


def main(argv: Sequence[str]) -> int:
    (engines, is_short), findings = chosen_engines(argv, TITLE), Findings()
    rounds = 1 if is_short else 5
    for (engine, name), (cost, times) in compare(engines, ("SET", "GET"), rounds, 600_000).items():
        line = f"{engine} {name}: {cost:.2f} us, {times:.2f} x"
        if engine in GOALS:
            findings.goal(times <= GOALS[engine], f"{line} (at most {GOALS[engine]:g})")
        else:
            print(f"     {line}")
    if not is_short:
        for (engine, name), (cost, times) in compare(
            engines, LINES, 3, 200_000, datastore_cache_bytes=LEAST_BYTES
        ).items():
            print(f"     {engine} {name} with {LEAST_BYTES >> 20} MiB: {cost:.2f} us, {times:.2f} x")
    return findings.code
