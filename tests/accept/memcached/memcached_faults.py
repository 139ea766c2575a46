"""Three racks of two nodes under load; one node, worker or memcached after the other fails.

Each client has keys of its own and knows what they may hold. No value is ever wrong, and none is missed. set, get and
delete get no error; a command whose leader is lost may have an unknown outcome. FULL_S after a node is back, its
memcached has every acknowledged item, if only the node had died; else within 30 s. --minutes adds faults at random.
"""

from __future__ import annotations

import argparse
import contextlib
import functools
import itertools
import os
import random
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence

from tests.kit.cluster import Cluster, is_normal, running_cluster
from tests.kit.faults import (
    Cuts,
    HintDisks,
    Stage,
    Strike,
    kill_supervisor,
    kill_worker,
    partition_link,
    partition_node,
    signal_all,
    terminate_node,
)
from tests.kit.freezing import freeze
from tests.kit.load.memcache_client import BareMemcached, Text
from tests.kit.nodes import Node, wait_for
from tests.kit.one_node import Findings
from tests.kit.scenarios.full_load import CLOCK_OFFSET_MS_MOST
from tests.kit.scenarios.memcached_commands import add_replication_option

TOPIC = "memcached"
TITLE = "no error, no wrong value and no miss while parts fail"
LAYOUT = {"dc1": {"r1": "oo", "r2": "oo", "r3": "oo"}}
CLIENTS, KEYS, COUNTERS = 3, 600, 12
FULL_S, AWAY_S, LOAD_S = 3.0, 1.5, 0.7

Stores = dict[Node, BareMemcached]


class Client(threading.Thread):
    """`may` has for each key what it may hold; None: nothing."""

    def __init__(self, node: Node, number: int) -> None:
        super().__init__(daemon=True)
        self._text, self._rng, self._values = Text(node.host), random.Random(number), itertools.count(10**6)
        self._keys = [b"c%d:%d" % (number, place) for place in range(KEYS)]
        self.may: dict[bytes, set[bytes | None]] = {key: {None} for key in self._keys}
        self.turn, self.is_over = threading.Lock(), False
        self.counts: Counter[str] = Counter()
        self.wrong: list[str] = []

    def run(self) -> None:
        steps = [self._set] * 8 + [self._get] * 8 + [self._remove, self._count, self._count, self._swap]
        with self._text:
            while not self.is_over:
                with self.turn:
                    self._rng.choice(steps)(self._rng.choice(self._keys))
                    self.counts["requests"] += 1
                time.sleep(0)

    def _wrote(self, key: bytes, reply: bytes, values: set[bytes | None], what: str) -> None:
        if reply.startswith(b"SERVER_ERROR"):
            self.counts[what] += 1
            values = values | self.may[key]
        self.may[key] = values

    def _saw(self, key: bytes, value: bytes | None) -> None:
        if value not in self.may[key]:
            self.wrong.append(f"{key!r}: {value!r}, not one of {self.may[key]}")

    def _set(self, key: bytes) -> None:
        value = b"%d" % (next(self._values) * 1000)
        self._wrote(key, self._text.set(key, value, 7, 9000), {value}, "errors")

    def _remove(self, key: bytes) -> None:
        self._wrote(key, self._text.call(b"delete " + key), {None}, "errors")

    def _get(self, key: bytes) -> None:
        keys = [key, *self._rng.sample(self._keys, 3)]
        found = self._text.get(keys)
        for one in keys:
            self._saw(one, found.get(one))

    def _count(self, _key: bytes) -> None:
        key = self._rng.choice(self._keys[:COUNTERS])
        reply = self._text.call(b"incr %b 1" % key)
        after = {old and b"%d" % (int(old) + 1) for old in self.may[key]}
        self._wrote(key, reply, after, "unknown")
        if not reply.startswith(b"SERVER_ERROR"):
            self._saw(key, value := None if reply == b"NOT_FOUND\r\n" else reply[:-2])
            self.may[key] = {value}

    def _swap(self, key: bytes) -> None:
        words, value = self._text.call(b"gets " + key).split(), b"%d" % (next(self._values) * 1000)
        self._saw(key, words[5] if len(words) > 1 else None)
        if len(words) > 1:
            reply = self._text.call(b"cas %b 7 0 %d %b\r\n%b" % (key, len(value), words[4], value))
            if reply != b"EXISTS\r\n":  # else the lead has changed
                self._wrote(key, reply, {value}, "unknown")


def kill_node(node: Node, _store: BareMemcached) -> Iterator[None]:
    signal_all(node.processes(), signal.SIGKILL)
    node.wait()
    yield
    node.start(timeout_s=60)


def kill_memcached(_node: Node, store: BareMemcached) -> Iterator[None]:
    store.kill()
    yield
    store.start()


def kill_both(node: Node, store: BareMemcached) -> Iterator[None]:
    for _ in zip(kill_memcached(node, store), kill_node(node, store), strict=True):
        yield


def stop_node(node: Node, _store: BareMemcached) -> Iterator[None]:
    signal_all(processes := node.processes(), signal.SIGSTOP)
    yield
    signal_all(processes, signal.SIGCONT)


def stop_memcached(_node: Node, store: BareMemcached) -> Iterator[None]:
    freeze(store.pid)
    yield
    os.kill(store.pid, signal.SIGCONT)


Fault = Callable[[Node, BareMemcached], Iterator[None]]
OF_STORES: Sequence[Fault] = (kill_memcached, stop_memcached)
FAULTS: Sequence[Fault] = (kill_node, kill_both, stop_node, *OF_STORES)


def of_chaos(stage: Stage, rng: random.Random) -> list[Fault]:
    """Those of its faults that ask nothing of the datastore."""

    def fault_of(act: Callable[[Stage, Node, random.Random], Strike]) -> Fault:
        @functools.wraps(act)
        def fault(node: Node, _store: BareMemcached) -> Iterator[None]:
            strike = act(stage, node, rng)
            yield
            strike.heal()
            node.wait_ready(60)

        return fault

    cuts = (partition_node, partition_link) if stage.cuts.is_usable else ()
    return list(map(fault_of, (terminate_node, kill_supervisor, kill_worker, *cuts)))


@contextlib.contextmanager
def cluster_with_stores(layout: dict[str, dict[str, str]], **conf: object) -> Iterator[tuple[Cluster, Stores]]:
    with contextlib.ExitStack() as stack:
        stores: Stores = {}

        def prepare(nodes: list[Node]) -> None:
            for node in nodes:
                stores[node] = stack.enter_context(BareMemcached(node.host))
                node.conf["servers"] = [stores[node].server]

        yield stack.enter_context(running_cluster(layout, prepare=prepare, data_store="memcache", **conf)), stores


def missing(cluster: Cluster, stores: Stores, clients: Sequence[Client]) -> list[str]:
    may = {key: values for client in clients for key, values in client.may.items()}
    found = []
    for node, store in stores.items():
        keys = [key for key in may if node in cluster.owners(key)]
        with store.connect() as text:
            held = text.get(keys)
        unlike = (key for key in keys if held.get(key) not in may[key])
        found += [f"{node} has {key!r}: {held.get(key)!r}, not {may[key]}" for key in unlike]
    return found


def strike(cluster: Cluster, stores: Stores, clients: Sequence[Client], fault: Fault, node: Node) -> tuple[bool, str]:
    time.sleep(LOAD_S)
    for _ in fault(node, stores[node]):
        time.sleep(AWAY_S)
    back_s = time.monotonic()
    time.sleep(LOAD_S)
    with contextlib.ExitStack() as stack:
        for client in clients:
            stack.enter_context(client.turn)
        with contextlib.suppress(AssertionError):
            wait_for(lambda: not missing(cluster, stores, clients), 30, poll_s=0.1)
        took_s, lacks = time.monotonic() - back_s, missing(cluster, stores, clients)
        counts, wrong = sum((one.counts for one in clients), Counter()), [it for one in clients for it in one.wrong]
        for client in clients:
            client.counts.clear(), client.wrong.clear()
    wait_for(lambda: all(map(is_normal, cluster.nodes)), 60, "all nodes to be NORMAL")
    line = f"{fault.__name__} {node.conf['rack']} {node.host}: {dict(counts)}, {len(wrong)} wrong or missed, "
    line += f"{len(lacks)} lacking after {took_s:.1f} s" + "".join(f"\n    {one}" for one in (*wrong[:4], *lacks[:4]))
    is_late = fault is kill_node and took_s > FULL_S
    return all(map(Client.is_alive, clients)) and not (counts["errors"] or wrong or lacks or is_late), line


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="memcached_faults", description=TITLE)
    parser.add_argument("--short", action="store_true", help="the local owner's node, and its memcached")
    parser.add_argument("--minutes", type=float, default=0.0)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--only", default="", help="of the faults at random, those whose names begin so")
    add_replication_option(parser)
    options, findings = parser.parse_args(argv), Findings()
    for replication in options.replication:
        print(f"replication: {replication}")
        run(options, replication, findings)
    return findings.code


def run(options: argparse.Namespace, replication: str, findings: Findings) -> None:
    rng, end_s = random.Random(options.seed), time.monotonic() + options.minutes * 60

    def at_random() -> Iterator[tuple[Fault, Node]]:
        faults = [*FAULTS, *of_chaos(Stage(cluster, cuts, HintDisks(), restart_offset_ms=CLOCK_OFFSET_MS_MOST), rng)]
        faults = [fault for fault in faults if fault.__name__.startswith(options.only)]
        while time.monotonic() < end_s:
            fault = rng.choice(faults)
            yield fault, rng.choice(cluster.nodes[fault not in OF_STORES :])

    with cluster_with_stores(LAYOUT, replication=replication) as (cluster, stores):
        asked, owner, replica = cluster.nodes[:3]
        plan = [(kill_node, owner), (kill_memcached, owner), (kill_node, replica), (kill_memcached, replica)]
        plan += [(kill_both, replica)]
        clients = [Client(asked, number) for number in range(CLIENTS)]
        for client in clients:
            client.start()
        cuts = Cuts()
        try:
            for fault, node in itertools.chain(plan[:2] if options.short else plan, at_random()):
                findings.check(*strike(cluster, stores, clients, fault, node))
        finally:
            cuts.remove()
            for client in clients:
                client.is_over = True
                client.join()
        findings.check(not any("Traceback" in node.log() for node in cluster.nodes), "no defect in the nodes' logs")
