"""A load through the client library while nodes are killed, drained and restarted."""

from __future__ import annotations

import collections
import contextlib
import itertools
import signal
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import redis

from dynomite_mp.client import DynoConnectError, UnknownOutcomeError
from tests.kit.cluster import Cluster, counters_of, is_normal
from tests.kit.faults import signal_all
from tests.kit.nodes import CLIENT_PORT, Node, wait_for

USERS, KEYS = 8, 5
NAMES = itertools.count()


@dataclass
class Books:
    """Each user has counters of its own."""

    done: int = 0
    errors: list[Exception] = field(default_factory=list)
    """Of what may be repeated."""
    acknowledged: collections.Counter[str] = field(default_factory=collections.Counter)
    unknown: collections.Counter[str] = field(default_factory=collections.Counter)
    refused: int = 0

    def wait(self, rounds: int) -> None:
        wanted = self.done + rounds
        wait_for(lambda: self.done >= wanted, 60, "the load to go on")

    def counted(self, client: Any) -> tuple[int, int]:
        """Increments that are doubled, and those that are missing."""
        found = {key: int(client.get(key) or 0) - count for key, count in self.acknowledged.items()}
        doubled = sum(max(more - self.unknown[key], 0) for key, more in found.items())
        return doubled, sum(max(-more, 0) for more in found.values())


@contextlib.contextmanager
def load(client: Any) -> Iterator[Books]:
    books, ends = Books(), threading.Event()

    def use(user: int) -> None:
        for number in itertools.takewhile(lambda _: not ends.is_set(), itertools.count()):
            key, counter = f"v{user}:{number % KEYS}", f"n{user}:{number % KEYS}"
            for harmless in (partial(client.set, key, number), partial(client.mget, [key, "a", "b", "c"])):
                try:
                    harmless()
                except redis.RedisError as problem:
                    books.errors.append(problem)
            try:
                client.incr(counter)
                books.acknowledged[counter] += 1
            except UnknownOutcomeError:
                books.unknown[counter] += 1
            except DynoConnectError:
                books.refused += 1
            books.done += 1

    with ThreadPoolExecutor(USERS) as threads:
        users = [threads.submit(use, next(NAMES)) for _ in range(USERS)]
        try:
            yield books
        finally:
            ends.set()
    for user in users:
        user.result()


def kill(nodes: Sequence[Node]) -> None:
    signal_all([process for node in nodes for process in node.processes()], signal.SIGKILL)
    for node in nodes:
        node.wait()


def successes(client: Any, node: Node) -> int:
    return int(client.stats()["hosts"][f"{node.host}:{CLIENT_PORT}"]["success"])


def restart(cluster: Cluster, client: Any, nodes: Sequence[Node]) -> float:
    """How long after the first of them takes connections the client uses it."""
    before = successes(client, nodes[0])
    for node in nodes:
        signal_all(node.processes(), signal.SIGCONT) if node.process.poll() is None else node.start(wait=False)
    wait_for(nodes[0].accepts, 60)
    began_s = time.monotonic()
    wait_for(lambda: successes(client, nodes[0]) > before, 60, "the client's return")
    seconds = time.monotonic() - began_s
    cluster.wait_connected(60)
    for node in nodes:
        wait_for(partial(is_normal, node), 120, f"{node} to be NORMAL")
    return seconds


def counted(nodes: Sequence[Node], name: str) -> int:
    return sum(counters_of(node)[name] for node in nodes)


def drained(cluster: Cluster, client: Any, rounds: int) -> tuple[bool, str]:
    """A node counts the requests of its peers with those of clients, so it is judged by its connections."""
    node = cluster.nodes[0]
    with load(client) as books:
        books.wait(rounds)
        is_idle, before = client.drain(node.host), counted([node], "client_connections_total")
        own = client.stats()["hosts"][f"{node.host}:{CLIENT_PORT}"]
        books.wait(rounds)
        more = own["busy"] + own["idle"] + counted([node], "client_connections_total") - before
        wait_for(lambda: not counted([node], "client_connections"), 10, "the node to have no clients")
        client.undrain(node.host)
        books.wait(rounds)
    errors = len(books.errors) + books.unknown.total() + books.refused
    is_good = is_idle and not errors and not more and counted([node], "client_connections_total") > before
    return is_good, f"{3 * books.done} operations, {errors} errors, {more} connections to it while it was drained"
