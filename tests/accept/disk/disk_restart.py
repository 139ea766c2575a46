"""A node that has missed 6,000 writes is back as soon with a million keys as with 24,000.

From the start of its supervisor until it serves reads and its own store has them all. It was ended in order, or killed
when its engine had all that it was filled with.
"""

from __future__ import annotations

import contextlib
import signal
import statistics
import time
from collections.abc import Sequence

from tests.kit.cluster import Cluster, is_normal, many, running_cluster
from tests.kit.faults import signal_all
from tests.kit.load.disk_store import Engines, checkpoint, chosen_engines
from tests.kit.nodes import wait_for
from tests.kit.one_node import Findings

TOPIC = "disk"
TITLE = "a restart does not take longer with more keys"
SHORT = "--short --engines lmdb"
ALONE = True
LAYOUT = {"dc1": {"a": "o", "b": "o", "c": "o"}}
MISSED, FEW, MANY, ROUNDS, TIMES = 6000, 24_000, 1_000_000, 5, 1.5


def fill(cluster: Cluster, keys: int) -> None:
    for node in cluster.nodes:
        with node.store() as store:
            store.sock.settimeout(60)
            for first in range(0, keys, 1000):
                pairs = (word for n in range(first, first + 1000) for word in (b"key:%d" % n, b"%0100d" % n))
                assert store.call(b"MSET", *pairs) == b"OK"
            checkpoint(store)


def back_s(cluster: Cluster, turn: int, keys: int) -> float:
    *_, victim = cluster.nodes
    if turn % 2:
        signal_all(victim.processes(), signal.SIGKILL)
        victim.wait()
    else:
        victim.stop()
    names, value = [b"key:%d" % n for n in range(0, keys, keys // MISSED)][:MISSED], b"turn %d" % turn
    with cluster.nodes[0].connect(30) as client:
        assert set(many(client, [(b"SET", name, value) for name in names])) == {b"OK"}
    began_s = time.monotonic()
    victim.start(timeout_s=60)
    wait_for(lambda: is_normal(victim), 120)
    with victim.store() as store:
        wait_for(lambda: set(store.call("MGET", *names)) == {value}, 120, "the missed writes")
    return time.monotonic() - began_s


def main(argv: Sequence[str]) -> int:
    (names, is_short), findings = chosen_engines(argv, TITLE), Findings()
    sizes, rounds = ((FEW, MANY // 10), 2) if is_short else ((FEW, MANY), ROUNDS)
    for name in names:
        with contextlib.ExitStack() as stack:
            clusters = []
            for keys in sizes:
                engines = stack.enter_context(contextlib.closing(Engines()))
                clusters.append(stack.enter_context(running_cluster(LAYOUT, prepare=engines.giving([name]))))
                fill(clusters[-1], keys)
            times = [
                [back_s(one, turn, keys) for one, keys in zip(clusters, sizes, strict=True)] for turn in range(rounds)
            ]
        few_s, many_s = map(statistics.median, zip(*times, strict=True))
        line = f"{name}: {few_s:.2f} s with {sizes[0]} keys, {many_s:.2f} s with {sizes[1]}: {many_s / few_s:.2f} x"
        findings.goal(many_s <= TIMES * few_s, line)
    return findings.code
