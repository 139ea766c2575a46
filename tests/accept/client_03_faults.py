"""Nodes, a rack and a datacenter are killed under as much load as the client makes; a batch, a drain and a quota."""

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

from dynomite_mp.client import DynoConnectError, ThrottledError, UnknownOutcomeError
from dynomite_mp.client.interceptors.limits import Quota
from tests.accept.chaos_faults import signal_all
from tests.accept.cluster_parts import Cluster, figures, is_normal, running_cluster
from tests.accept.one_node import Findings, options
from tests.accept.programs import LAYOUTS
from tests.e2e.harness import CLIENT_PORT, Node, wait_for
from tests.load.either_client import KINDS, opened

TOPIC = "client"
TITLE = "3: failures reach no application; batches, drains and quotas"
USERS, KEYS = 8, 5
NAMES = itertools.count()
ANYWHERE = {"other_datacenters": "always"}
OF_ONE_NODE = [(1, "killed", {}), (1, "ended", {}), (1, "stopped", {"socket_timeout": 1})]
OUTAGES = {
    "2x3x2": (
        LAYOUTS["2x3x2"],
        [*OF_ONE_NODE, (1, "killed", {"consistency": "DC_QUORUM"}), (2, "killed", {}), (6, "killed", ANYWHERE)],
    ),
    "2x1x2": ({"dc1": {"r1": "oo"}, "dc2": {"r1": "oo"}}, [*OF_ONE_NODE, (2, "killed", ANYWHERE)]),
}
"""How many of the first nodes, what is done to them, and the client's settings."""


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


BREAKS = {
    "killed": kill,
    "ended": lambda nodes: [node.stop() for node in nodes],
    "stopped": lambda nodes: signal_all([process for node in nodes for process in node.processes()], signal.SIGSTOP),
}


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


def outage(cluster: Cluster, client: Any, victims: Sequence[Node], how: str, rounds: int) -> tuple[bool, str]:
    """At DC_ONE a killed node takes with it what it has answered and not yet passed on; that is shown, not judged."""
    with load(client) as books:
        books.wait(rounds)
        BREAKS[how](victims)
        books.wait(rounds)
        back_s = restart(cluster, client, victims)
        books.wait(rounds)
    cluster.wait_equal(timeout_s=60)
    doubled, missing = books.counted(client)
    line = f"{3 * books.done} operations, {len(books.errors)} errors{[str(one) for one in books.errors[:1]] or ''}; "
    line += (
        f"increments: {doubled} doubled, {missing} missing, {books.unknown.total()} unknown, {books.refused} refused"
    )
    return not (books.errors or doubled), f"{line}; back after {back_s:.2f} s"


def batch_with_a_death(cluster: Cluster, kind: str, count: int) -> tuple[bool, str]:
    victim, sent = cluster.nodes[0], collections.Counter[str]()
    keys = [f"b{next(NAMES)}" for _ in range(count)]
    is_armed = [False]

    async def killing(call: Any, proceed: Any) -> Any:
        if is_armed[0] and call.host.host == victim.host and sent[victim.host] >= count // 5:
            is_armed[0] = False
            signal_all(victim.processes(), signal.SIGSTOP)  # so that it dies with this part unanswered
            threading.Timer(0.1, kill, [[victim]]).start()
        sent[call.host.host] += len(call.commands)
        return await proceed()

    with opened(kind, f"dyno://{victim.host}", attempt_interceptors=[killing], batch_commands=count // 10) as client:
        client.mset({key: key for key in keys})
        cluster.wait_equal()
        sent.clear()
        is_armed[0], pipeline = True, client.pipeline()
        for place, key in enumerate(keys):
            pipeline.get(key) if place % 2 else pipeline.set(key, place)
        is_right = pipeline.execute() == [key.encode() if place % 2 else True for place, key in enumerate(keys)]
        retried, once_more = client.stats()["pool"]["Retried"], sent.total() - count
        neighbours = sum(cluster.nodes[1] in cluster.owners(key.encode()) for key in keys)
        is_right = is_right and client.mget(keys[::2]) == [b"%d" % place for place in range(0, count, 2)]
        is_good = is_right and 0 < retried == once_more <= count // 5 and sent[cluster.nodes[1].host] >= neighbours
    victim.wait()
    victim.start()
    cluster.wait_connected(60)
    wait_for(partial(is_normal, victim), 60)
    return is_good, f"{count} commands, results right: {is_right}; {retried} were sent again, in parts of {count // 10}"


def counted(nodes: Sequence[Node], name: str) -> int:
    return sum(figures(node)[name] for node in nodes)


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


def throttled(cluster: Cluster, kind: str, per_second: int, seconds: float) -> tuple[bool, str]:
    with opened(kind, f"dyno://{cluster.nodes[0].host}", interceptors=[Quota(per_second)]) as client:
        client.topology()
        before, began_s, refused = counted(cluster.nodes, "client_read_requests"), time.monotonic(), 0
        for number in range(int(10 * per_second * seconds)):
            time.sleep(max(0.0, began_s + number / (10 * per_second) - time.monotonic()))
            try:
                client.get(f"q{number}")
            except ThrottledError:
                refused += 1
        took_s = time.monotonic() - began_s
        share = (counted(cluster.nodes, "client_read_requests") - before) / took_s / per_second
    line = f"{10 * seconds / took_s:.1f} x the limit asked, {refused} refused; the servers have seen {share:.3f} x"
    return took_s < 1.05 * seconds and 0.9 < share <= 1.05, line


def main(argv: Sequence[str]) -> int:
    findings, rounds = Findings(), 200 if options(argv, TITLE).short else 2000
    for name, (layout, outages) in OUTAGES.items():
        with running_cluster(layout) as cluster:
            for kind in KINDS:
                for count, how, settings in outages:
                    with opened(kind, f"dyno://{cluster.nodes[0].host}", **settings) as client:
                        is_good, line = outage(cluster, client, cluster.nodes[:count], how, rounds)
                    findings.check(is_good, f"{name}, {kind}, {count} nodes {how} {settings or ''}: {line}")
    with running_cluster(LAYOUTS["2x3x2"]) as cluster:
        for kind in KINDS:
            with opened(kind, f"dyno://{cluster.nodes[0].host}") as client:
                found = {"drain": drained(cluster, client, rounds)}
            found["batch"] = batch_with_a_death(cluster, kind, 10_000)
            found["quota"] = throttled(cluster, kind, 40, 5)
            for name, (is_good, line) in found.items():
                findings.check(is_good, f"{kind}, {name}: {line}")
    return findings.code
