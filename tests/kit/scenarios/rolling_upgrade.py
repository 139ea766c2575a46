"""Replaces the nodes of a cluster one by one under load, and checks that no acknowledged write is lost or repeated.

Every node of the first datacenter has clients. They reconnect when their node is back, and a request without a reply
counts as unknown.
"""

import collections
import itertools
import re
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import hiredis

from tests.kit.cluster import Cluster, is_current
from tests.kit.load.memcache_client import Text
from tests.kit.nodes import Node, Resp, wait_for
from tests.kit.releases import is_ready
from tests.kit.scenarios import every_write
from tests.kit.scenarios.memcached_commands import store_of

SETTINGS = {"hash_tag": '"{}"', "datastore_persistence": "aof_everysec"}
MEMCACHED_SETTINGS = {"data_store": "memcache"}
SCRIPT = "return redis.call('INCR', KEYS[1])"
COUNTERS = ("incr", "eval", "{multi}a", "watch")
REST_S = 0.002

Problems = Iterator[str]


class Unknown(Exception):
    """The request may or may not have been executed."""


class Ledger:
    """Redis clients, which run while the `with` block does."""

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

    def resumed(self) -> "Ledger":
        """Let the clients go on in another `with` block."""
        self._stop.clear()
        return self

    def wait_for_more(self, rounds: int) -> None:
        wanted = len(self.appended) + rounds
        wait_for(lambda: len(self.appended) >= wanted, 60, f"{rounds} more rounds of requests")

    def connect(self, node: Node) -> Any:
        return node.connect(30)

    def wait_equal(self, cluster: Cluster) -> None:
        cluster.wait_equal()

    def _client(self, node: Node) -> None:
        while not self._stop.is_set():
            try:
                with self.connect(node) as client:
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
        key = f"mset:{name.decode()}"
        self.stored[key] = {None, name}
        self._call(client, "mset", ("MSET", key, name))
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

    def _lost_or_repeated(self, counters: Sequence[str], read: Callable[[str], Any], listed: list[bytes]) -> Problems:
        for key in counters:
            values, final = self.counted[key], int(read(key))
            if len(set(values)) < len(values):
                yield f"{key}: {len(values) - len(set(values))} values were given twice"
            if not len(values) <= final <= len(values) + self.unknown[key]:
                yield f"{key} is {final} after {len(values)} acknowledged and {self.unknown[key]} unknown increments"
        if wrong := [key for key, values in self.stored.items() if read(key) not in values]:
            yield f"{len(wrong)} keys are missing their last value, such as {wrong[0]}"
        if len(set(listed)) < len(listed) or not set(self.appended) <= set(listed):
            yield f"list: {len(set(self.appended) - set(listed))} lost, {len(listed) - len(set(listed))} repeated"

    def problems(self, client: Resp) -> Problems:
        yield from self._lost_or_repeated(COUNTERS, partial(client.call, "GET"), client.call("LRANGE", "list", 0, -1))
        if client.call("GET", "{multi}a") != client.call("GET", "{multi}b"):
            yield "a transaction was applied in part"
        seen = self.taken + client.call("LRANGE", "jobs", 0, -1)
        if len(set(seen)) < len(seen) or len(set(self.jobs) - set(seen)) > self.unknown["pop"]:
            yield f"jobs: {len(set(self.jobs) - set(seen))} lost, {len(seen) - len(set(seen))} given twice"


class MemcachedLedger(Ledger):
    def __enter__(self) -> Ledger:
        with Text(self._nodes[0].host) as client:
            assert {client.set(b"incr", b"0"), client.set(b"cas", b"0"), client.set(b"list", b"")} == {b"STORED\r\n"}
        return super().__enter__()

    def connect(self, node: Node) -> Text:
        return Text(node.host)

    def wait_equal(self, cluster: Cluster) -> None:
        keys = [b"incr", b"cas", b"list", *(key.encode() for key in self.stored)]
        with Text(cluster.nodes[0].host) as client:
            wanted = {key: (value, cluster.owners(key)) for key, value in client.get(keys).items()}

        def is_equal(node: Node) -> bool:
            with store_of(node) as store:
                return store.get(keys) == {key: value for key, (value, owners) in wanted.items() if node in owners}

        wait_for(lambda: all(map(is_equal, cluster.nodes)), 30, "equal replicas", poll_s=0.2)

    def _ask(self, client: Text, subject: str, request: bytes, wanted: bytes) -> bytes:
        """Any reply that does not match `wanted` counts as an error."""
        began_s = time.monotonic()
        try:
            reply = client.call(request)
        except OSError:
            self.unknown[subject] += 1
            raise
        self.longest_s = max(self.longest_s, time.monotonic() - began_s)
        if not re.match(wanted, reply):
            self.unknown[subject] += 1
            self.errors.append(f"{time.strftime('%X')} {client.sock.getpeername()[0]} {subject}: {reply!r}")
            raise Unknown
        return reply

    def _round(self, client: Text, node: Node) -> None:
        name = b"%d" % next(self._names)
        for key in (f"set:{name.decode()}", f"last:{node.host}", f"deleted:{name.decode()}"):
            self.stored.setdefault(key, {None}).add(name)
            self._ask(client, "set", b"set %b 0 3600 %d\r\n%b" % (key.encode(), len(name), name), b"STORED")
            self.stored[key] = {name}
        self.stored[key].add(None)
        self._ask(client, "delete", b"delete " + key.encode(), b"DELETED")
        self.stored[key] = {None}
        self.counted["incr"].append(int(self._ask(client, "incr", b"incr incr 1", rb"\d")))
        *_, cas_id, seen, _ = self._ask(client, "gets", b"gets cas", b"VALUE").split()
        value = b"%d" % (int(seen) + 1)
        swap = b"cas cas 0 0 %d %b\r\n%b" % (len(value), cas_id, value)
        if self._ask(client, "cas", swap, b"STORED|EXISTS").startswith(b"STORED"):
            self.counted["cas"].append(int(value))
        self._ask(client, "list", b"append list 0 0 %d\r\n%b " % (len(name) + 1, name), b"STORED")
        self.appended.append(name)

    def problems(self, client: Text) -> Problems:
        def read(key: str) -> Any:
            return client.get([key.encode()]).get(key.encode())

        return self._lost_or_repeated(("incr", "cas"), read, read("list").split())


def upgrade(
    cluster: Cluster, replace: Callable[[Node], None], rounds: int, *, sends_every_write: bool = False
) -> tuple[Ledger, list[str]]:
    """`replace` prepares a stopped node for its next start. The clients do `rounds` between any two steps.

    With `sends_every_write`, each replaced node also coordinates every write command, while the cluster is mixed.
    """
    kind = MemcachedLedger if cluster.nodes[0].conf.get("data_store") == "memcache" else Ledger
    writes = every_write.effective_writes(cluster.nodes[0]) if sends_every_write else []
    problems: list[str] = []
    with kind([node for node in cluster.nodes if node.conf["datacenter"] == "dc1"]) as ledger:
        for node in cluster.nodes:
            ledger.wait_for_more(rounds)
            node.stop()
            ledger.wait_for_more(rounds)
            replace(node)
            node.start()
            wait_for(lambda node=node: is_ready(node), 60, f"{node} to catch up")
            if writes and node is not cluster.nodes[-1]:
                problems += every_write.problems(cluster, node, writes)
        wait_for(lambda: all(map(is_current, cluster.nodes)), 60, "the switch to the log")
        ledger.wait_for_more(rounds)
    if problems:
        return ledger, problems
    ledger.wait_equal(cluster)
    with ledger.connect(cluster.nodes[0]) as client:
        return ledger, list(ledger.problems(client))
