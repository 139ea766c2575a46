"""A datastore that comes back empty gets its keys by a full sync, at KEYS_PER_S or more.

    keys of 100 bytes in three racks --> one datastore is killed, and keeps nothing --> NORMAL, with all keys

The script prints how long two bare servers need for the same keys with REPLICAOF. A client that reads and writes
through another node sees little of the sync: its rack has a processor of its own. The other processor may share a core
with that one, which slows every program by a third; so it is kept busy in calm windows too.
"""

from __future__ import annotations

import argparse
import contextlib
import functools
import multiprocessing
import os
import signal
import statistics
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psutil

from dynomite_mp.membership.continuum import Continuum
from dynomite_mp.membership.token import hash_key
from tests.kit.cluster import RESERVED, Cluster, is_normal, running_cluster
from tests.kit.load.bare_store import BareStore, own_address
from tests.kit.nodes import Node, Resp, wait_for
from tests.kit.one_node import Findings, pss_mb

TOPIC = "sync"
TITLE = "millions of keys into an empty datastore"
SHORT = "--short --layout same"
ALONE = True
LAYOUTS = {
    "same": {"dc1": {"r1": "o", "r2": "o", "r3": "o"}},
    "spread": {"dc1": {"r1": "o", "r2": "oo", "r3": "oo"}},
}
KEYS = (1_000_000, 10_000_000)
PART = 100_000
CALM_S, POLL_S = 8.0, 0.5
ROUNDS = 7
CALLS = 1.5  # times the p99 that another client has without a sync
KEYS_PER_S = 100_000
PUT = """for _, number in ipairs(ARGV) do
    redis.call('SET', 'fill:' .. number, string.rep('x', 92) .. string.format('%08d', number))
end"""
FILL = """for number = tonumber(ARGV[1]), tonumber(ARGV[2]) - 1 do
    redis.call('SET', 'fill:' .. number, string.rep('x', 92) .. string.format('%08d', number))
end"""


def fill(store: Resp, keys: int) -> None:
    for first in range(0, keys, PART):
        reply = store.call("EVAL", FILL, 0, first, min(keys, first + PART))
        assert reply is None, reply


def fill_rack(nodes: Sequence[Node], keys: int) -> None:
    """Each with its own keys."""
    if len(nodes) == 1:
        with nodes[0].store() as store:
            fill(store, keys)
        return
    circle = Continuum([[int(node.conf["tokens"])] for node in nodes])
    with contextlib.ExitStack() as stack:
        stores = [stack.enter_context(node.store()) for node in nodes]
        for first in range(0, keys, PART):
            numbers: list[list[int]] = [[] for _ in nodes]
            for number in range(first, min(keys, first + PART)):
                numbers[circle.owner(hash_key("murmur", b"fill:%d" % number))].append(number)
            for store, own in zip(stores, numbers, strict=True):
                assert store.call("EVAL", PUT, 0, *own) is None


def replicaof_s(keys: int) -> float:
    """How long a bare server needs to get all keys of another one."""
    options = ("--repl-diskless-sync-delay", "0")
    host = own_address()
    with (
        BareStore(host, options=options) as source,
        BareStore(host, options=options) as copy,
        Resp(source.host, source.port, timeout_s=600) as store,
        Resp(copy.host, copy.port, timeout_s=600) as empty,
    ):
        fill(store, keys)
        began_s = time.monotonic()
        empty.call("REPLICAOF", source.host, source.port)
        wait_for(lambda: b"master_link_status:up" in empty.call("INFO", "replication"), 600, "the copy")
        took_s = time.monotonic() - began_s
        assert empty.call("DBSIZE") == keys
    return took_s


class Client:
    """Asks another node, one call after the other; a process of its own, which waits for nothing else."""

    def __init__(self, node: Node) -> None:
        context = multiprocessing.get_context("fork")
        self._over = context.Event()
        self._ours, theirs = context.Pipe()
        self._process = context.Process(target=self._run, args=(node, theirs), daemon=True)
        self.waited_s: list[float] = []

    def __enter__(self) -> Client:
        self._process.start()
        return self

    def __exit__(self, *_exc: object) -> None:
        self._over.set()
        self.waited_s = self._ours.recv()
        self._process.join()

    def _run(self, node: Node, results: Any) -> None:
        os.sched_setaffinity(0, processors()[0])
        waited_s: list[float] = []
        with node.connect(timeout_s=30) as client:
            while not self._over.is_set():
                began_s = time.monotonic()
                number = len(waited_s)
                client.call(*(("SET", f"other:{number % 1000}", number) if number % 2 else ("GET", f"fill:{number}")))
                waited_s.append(time.monotonic() - began_s)
                time.sleep(0.0005)
        results.send(waited_s)

    def p99_ms(self) -> float:
        return 1000 * sorted(self.waited_s)[int(0.99 * len(self.waited_s))]


def processors() -> tuple[list[int], list[int]]:
    """For the client and its rack, and for all others."""
    first, *rest = sorted(os.sched_getaffinity(0))
    return [first], rest or [first]


@contextlib.contextmanager
def busy_processor() -> Iterator[None]:
    """The one that clients do not have, with work that concerns nobody."""
    process = multiprocessing.get_context("fork").Process(target=_work, daemon=True)
    process.start()
    try:
        yield
    finally:
        process.kill()
        process.join()


def _work() -> None:
    os.sched_setaffinity(0, processors()[1])
    while True:
        sum(range(1000))


def apart(nodes: Collection[Node], others: Iterable[Node]) -> None:
    for node in (*nodes, *others):
        assert node.process is not None
        supervisor = psutil.Process(node.process.pid)
        for process in (supervisor, *supervisor.children(recursive=True)):
            process.cpu_affinity(processors()[node not in nodes])


def unnoticed(call: Callable[..., Any], *args: Any, **named: Any) -> None:
    """In a thread that leaves the client's processor alone: to ask takes as long as ten of its calls."""
    with ThreadPoolExecutor(1, initializer=functools.partial(os.sched_setaffinity, 0, processors()[1])) as pool:
        pool.submit(call, *args, **named).result()


def lose_and_fill(victim: Node) -> tuple[float, float]:
    """How long it took until the node was whole again, and the most memory of its processes meanwhile, in MB."""
    most_mb = 0.0

    def is_back() -> bool:
        nonlocal most_mb
        most_mb = max(most_mb, pss_mb(victim))
        return is_normal(victim)

    began_s = time.monotonic()
    os.kill(victim.pid_of("datastore"), signal.SIGKILL)
    unnoticed(wait_for, lambda: not is_normal(victim), 30, "the loss to be noticed", poll_s=0.01)
    unnoticed(wait_for, is_back, 1200, "all keys", poll_s=POLL_S)
    return time.monotonic() - began_s, most_mb


def measure(cluster: Cluster, keys: int, findings: Findings) -> None:
    alone_s = replicaof_s(keys)
    victim = cluster.nodes[0]
    for nodes in cluster.racks.values():
        fill_rack(nodes, keys)
    before_mb = pss_mb(victim)
    took_s, most_mb = lose_and_fill(victim)
    with victim.store() as store:
        count = store.call("DBSIZE") - len(store.call("KEYS", RESERVED + b"*"))
    print(f"{keys} keys: REPLICAOF alone {alone_s:.1f} s; {before_mb:.0f} MB before, {most_mb:.0f} MB at most")
    findings.check(count == keys, f"{count} of {keys} keys are there")
    text = f"{took_s:.1f} s, {took_s / alone_s:.1f} times as long as REPLICAOF, {keys / took_s:.0f} keys a second"
    findings.goal(took_s <= keys / KEYS_PER_S, text)


def measure_others(cluster: Cluster, findings: Findings, rounds: int, calm_s: float) -> None:
    """A client of the last rack: the first one is filled, from the one between them. On a machine that others share,
    the slowest hundredth takes up to three times as long in one calm window as in the next: so medians are compared,
    of calm and busy windows in turn."""
    *others, elsewhere = cluster.racks.values()
    apart(elsewhere, (node for nodes in others for node in nodes))
    calm_ms, busy_ms = [], []
    for _ in range(rounds):
        with busy_processor(), Client(elsewhere[0]) as calm:
            time.sleep(calm_s)
        calm_ms.append(calm.p99_ms())
        with Client(elsewhere[0]) as busy:
            lose_and_fill(cluster.nodes[0])
        busy_ms.append(busy.p99_ms())
    before, beside = statistics.median(calm_ms), statistics.median(busy_ms)
    spans = " and ".join(f"{min(found):.2f} to {max(found):.2f}" for found in (calm_ms, busy_ms))
    text = f"p99 of another client {beside:.2f} ms, {beside / before:.1f} times that of before (windows {spans} ms)"
    findings.goal(beside <= CALLS * before, text)


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="sync_full", description=TITLE)
    parser.add_argument("--short", action="store_true", help="100,000 keys")
    parser.add_argument("--layout", choices=list(LAYOUTS), help="default: both")
    parser.add_argument("--keys", default=",".join(map(str, KEYS)), metavar="KEYS[,KEYS]")
    options = parser.parse_args(list(argv))
    findings = Findings()
    for layout in [options.layout] if options.layout else LAYOUTS:
        with running_cluster(LAYOUTS[layout], datastore_persistence="none") as cluster:
            for keys in [100_000] if options.short else sorted(map(int, options.keys.split(","))):
                measure(cluster, keys, findings)
            measure_others(cluster, findings, *((1, 2.0) if options.short else (ROUNDS, CALM_S)))
    return findings.code
