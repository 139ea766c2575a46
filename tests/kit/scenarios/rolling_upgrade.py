"""Replaces the nodes of a cluster one by one under load, and checks that no acknowledged write is lost or repeated.

Every node of the first datacenter has clients. They reconnect when their node is back, and a request without a reply
counts as unknown.
"""

import collections
import itertools
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import hiredis

from tests.kit.admin_port import get
from tests.kit.cluster import Cluster, is_in_sync
from tests.kit.nodes import Node, Resp, wait_for

SETTINGS = {"hash_tag": '"{}"', "datastore_persistence": "aof_everysec"}
SCRIPT = "return redis.call('INCR', KEYS[1])"
COUNTERS = ("incr", "eval", "{multi}a", "watch")
REST_S = 0.002


class Unknown(Exception):
    """The request may or may not have been executed."""


class Ledger:
    """The clients run while the `with` block does."""

    def __init__(self, nodes: list[Node]) -> None:
        self._nodes = nodes
        self._stop = threading.Event()
        self._pool = ThreadPoolExecutor(len(nodes))
        self._names = itertools.count()
        self.counted: dict[str, list[int]] = collections.defaultdict(list)
        self.unknown: collections.Counter[str] = collections.Counter()
        self.errors: list[str] = []
        self.stored: dict[str, set[bytes]] = {}  # the values that each key may have
        self.appended: list[bytes] = []
        self.jobs: list[bytes] = []
        self.taken: list[bytes] = []
        self.longest_s = 0.0

    def __enter__(self) -> "Ledger":
        self._running = [self._pool.submit(self._client, node) for node in self._nodes]
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        for client in self._running:
            client.result()

    def wait_for_more(self, rounds: int) -> None:
        wanted = len(self.jobs) + rounds
        wait_for(lambda: len(self.jobs) >= wanted, 60, f"{rounds} more rounds of requests")

    def _client(self, node: Node) -> None:
        while not self._stop.is_set():
            try:
                with node.connect(30) as client:
                    while not self._stop.wait(REST_S):
                        self._round(client, node)
            except (OSError, Unknown):
                time.sleep(0.05)

    def _call(self, client: Resp, subject: str, *commands: tuple[Any, ...]) -> Any:
        began_s = time.monotonic()
        try:
            client.send_raw(b"".join(map(hiredis.pack_command, commands)))
            *_, reply = (client.reply() for _ in commands)
        except OSError:
            self.unknown[subject] += 1
            raise
        self.longest_s = max(self.longest_s, time.monotonic() - began_s)
        if isinstance(reply, hiredis.ReplyError):
            self.unknown[subject] += 1
            self.errors.append(f"{time.strftime('%X')} {client.sock.getpeername()[0]} {subject}: {reply}")
            raise Unknown
        return reply

    def _round(self, client: Resp, node: Node) -> None:
        name = b"%d" % next(self._names)
        for key in (f"set:{name.decode()}", f"last:{node.host}"):
            self.stored.setdefault(key, {None}).add(name)
            self._call(client, "set", ("SET", key, name))
            self.stored[key] = {name}
        self.counted["incr"].append(self._call(client, "incr", ("INCR", "incr")))
        self.counted["eval"].append(self._call(client, "eval", ("EVAL", SCRIPT, 1, "eval")))
        multi = ("MULTI",), ("INCR", "{multi}a"), ("INCR", "{multi}b"), ("EXEC",)
        self.counted["{multi}a"].append(self._call(client, "{multi}a", *multi)[0])
        seen = int(self._call(client, "get", ("WATCH", "watch"), ("GET", "watch")) or 0)
        if self._call(client, "watch", ("MULTI",), ("SET", "watch", seen + 1), ("EXEC",)):
            self.counted["watch"].append(seen + 1)
        self._call(client, "list", ("RPUSH", "list", name))
        self.appended.append(name)
        self._call(client, "push", ("RPUSH", "jobs", name))
        self.jobs.append(name)
        if job := self._call(client, "pop", ("BLPOP", "jobs", 0.05)):
            self.taken.append(job[1])

    def problems(self, client: Resp) -> Iterator[str]:
        for key in COUNTERS:
            values, final = self.counted[key], int(client.call("GET", key))
            if len(set(values)) < len(values):
                yield f"{key}: {len(values) - len(set(values))} values were given twice"
            if not len(values) <= final <= len(values) + self.unknown[key]:
                yield f"{key} is {final} after {len(values)} acknowledged and {self.unknown[key]} unknown increments"
        if client.call("GET", "{multi}a") != client.call("GET", "{multi}b"):
            yield "a transaction was applied in part"
        if wrong := [key for key, values in self.stored.items() if client.call("GET", key) not in values]:
            yield f"{len(wrong)} keys lack their last value, such as {wrong[0]}"
        listed = client.call("LRANGE", "list", 0, -1)
        if len(set(listed)) < len(listed) or not set(self.appended) <= set(listed):
            yield f"list: {len(set(self.appended) - set(listed))} lost, {len(listed) - len(set(listed))} repeated"
        seen = self.taken + client.call("LRANGE", "jobs", 0, -1)
        if len(set(seen)) < len(seen) or len(set(self.jobs) - set(seen)) > self.unknown["pop"]:
            yield f"jobs: {len(set(self.jobs) - set(seen))} lost, {len(seen) - len(set(seen))} given twice"


def is_ready(node: Node) -> bool:
    try:
        return get(node, "/health/ready")[0] == 200 and "NORMAL" in get(node, "/state/get_state")[1]
    except OSError:
        return False


def upgrade(cluster: Cluster, replace: Callable[[Node], None], rounds: int) -> tuple[Ledger, list[str]]:
    """`replace` prepares a stopped node for its next start. The clients do `rounds` between any two steps."""
    with Ledger([node for node in cluster.nodes if node.conf["datacenter"] == "dc1"]) as ledger:
        for node in cluster.nodes:
            ledger.wait_for_more(rounds)
            node.stop()
            ledger.wait_for_more(rounds)
            replace(node)
            node.start()
            wait_for(lambda node=node: is_ready(node), 60, f"{node} to catch up")
        wait_for(lambda: all(map(is_in_sync, cluster.nodes)), 60, "the switch to the log")
        ledger.wait_for_more(rounds)
    cluster.wait_equal()
    with cluster.nodes[0].connect(30) as client:
        return ledger, list(ledger.problems(client))
