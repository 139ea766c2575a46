"""The cluster fixture: starts a cluster, knows who owns a key, and compares what the replicas hold.

    with running_cluster({"dc1": {"r1": "oo", "r2": "oc"}}) as cluster:      o: a node of ours, c: one of C Dynomite
        cluster.owners(b"key")                                               one node per rack of every datacenter
        cluster.replica_problems()                                           nothing, when all replicas are equal

Owners come from the slow models, not from the code under test: murmur by tests.models.token_model, the circle of tokens
by tests.models.continuum_model.
"""

from __future__ import annotations

import contextlib
import http.client
import os
import shutil
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache, partial
from pathlib import Path
from typing import Any

import hiredis

from dynomite_mp.enums import Role
from dynomite_mp.ipc.bulletin import ReplicaRow
from dynomite_mp.ipc.slab import Slab
from dynomite_mp.metrics import health
from tests.kit.c_node import CNode
from tests.kit.load.memcache_client import Text
from tests.kit.load.replies import uncounted
from tests.kit.nodes import CLIENT_PORT, STATS_PORT, AddressBlock, Node, Nodes, Resp, wait_for
from tests.models import continuum_model, token_model

Layout = Mapping[str, Mapping[str, str]]
Address = tuple[str, int]
TOKENS = 2**32
LAYOUTS = {
    "1x3": {"dc1": {"r1": "o", "r2": "o", "r3": "o"}},
    "2x2": {"dc1": {"r1": "o", "r2": "o"}, "dc2": {"r1": "o", "r2": "o"}},
    "1x5": {"dc1": {"r1": "o", "r2": "o", "r3": "o", "r4": "o", "r5": "o"}},
    "1x2": {"dc1": {"r1": "o", "r2": "o"}},
    "2x3": {"dc1": {"r1": "o", "r2": "o", "r3": "o"}, "dc2": {"r1": "o", "r2": "o", "r3": "o"}},
    "2x2x2": {"dc1": {"r1": "oo", "r2": "oo"}, "dc2": {"r1": "oo", "r2": "oo"}},
    "3x2": {"dc1": {"r1": "oo", "r2": "oo", "r3": "oo"}},
    "2x1x2": {"dc1": {"r1": "oo"}, "dc2": {"r1": "oo"}},
}
"""Datacenters x racks x nodes in a rack; but 3x2 is three racks of two nodes in one datacenter."""
RESERVED, DATABASE_PREFIX = b"\xffdyno:", b"\xffdyno:db"
LEVELS = ("DC_ONE", "DC_QUORUM", "DC_SAFE_QUORUM", "DC_EACH_SAFE_QUORUM")
QUEUES = (
    "peer_in_queue", "peer_out_queue", "dnode_client_in_queue", "remote_peer_in_queue", "remote_peer_out_queue",
    "in_queue", "out_queue", "log_outbox_writes",
)  # fmt: skip
TTL_TOLERANCE_MS = 1500
MEMCACHED_TOLERANCE_MS = 4000  # a deadline is rounded to seconds when it is stored, copied and read
READ_WHOLE: dict[bytes, tuple[bytes, ...]] = {
    b"string": (b"GET",),
    b"list": (b"LRANGE", b"0", b"-1"),
    b"set": (b"SMEMBERS",),
    b"zset": (b"ZRANGE", b"0", b"-1", b"WITHSCORES"),
    b"hash": (b"HGETALL",),
    b"stream": (b"XRANGE", b"-", b"+"),
}

token_of = lru_cache(1 << 18)(token_model.murmur)  # slow, and asked for the same keys again and again


def is_normal(node: Node) -> bool:
    """Whether it has all that it missed, and serves reads."""
    return bool(node.status()["node_state"] == "NORMAL")


def roles(node: Node, of: Node | None = None) -> list[str]:
    """Return the role of each replica at `of` in the replication log, as `node` saw it up to a second ago."""
    address = (of or node).conf["dyn_listen"]
    return [row["role"] for row in node.status()["replicas"] if row["address"] == address]


def is_in_sync(node: Node) -> bool:
    """Tell whether the node sees an elected leader for every shard, and every other replica following it."""
    rows = node.status()["replicas"]
    return bool(rows) and all(row["role"] in ("leader", "follower") for row in rows)


def is_current(node: Node) -> bool:
    """As `is_in_sync`, while clients write: on a busy machine, a healthy follower often drops out for a moment."""
    rows = [ReplicaRow(**row) for row in node.status()["replicas"]]
    return any(row.role == "leader" for row in rows) and all(map(health.is_current, rows))


def has_met_datacenters(node: Node) -> bool:
    """Whether the other datacenters have confirmed the logs that it leads. Until then a first full sync may begin, and
    a datacenter that loses its source in that sync refuses requests."""
    status = node.status()
    is_delivered = not any(row["waiting"] for row in status["datacenters"])
    return is_delivered and {"leader"} <= {row["role"] for row in status["replicas"]} <= {"leader", "follower"}


def leads(node: Node) -> bool:
    return "leader" in roles(node)


class Cluster:
    """Running nodes, and what is known of them without asking them."""

    def __init__(self, nodes: Sequence[Node]) -> None:
        self.nodes = list(nodes)
        self.ours = [node for node in nodes if not isinstance(node, CNode)]
        self.of_c = [node for node in nodes if isinstance(node, CNode)]
        self.racks: dict[tuple[str, str], list[Node]] = {}
        for node in nodes:
            self.racks.setdefault(rack_of(node), []).append(node)

    # -- life --------------------------------------------------------------------------------------------------------

    def start(self) -> None:
        """All at once, then all connected and NORMAL: a node alone would be ready, but not its cluster."""
        for node in self.nodes:
            node.start(wait=False)
        for node in self.nodes:
            node.wait_ready()
        self.wait_connected()
        if len({datacenter for datacenter, _ in self.racks}) > 1:
            for node in (one for one in self.ours if one.has_log and "replicas" in one.status()):  # 0.2.0 has no log
                wait_for(partial(has_met_datacenters, node), 30, f"{node} to reach the other datacenters")
        for node in self.nodes:
            if not isinstance(node, CNode):
                wait_for(partial(is_normal, node), 30, f"{node} to be NORMAL")

    def wait_connected(self, timeout_s: float = 20.0, among: Iterable[Node] | None = None) -> None:
        """Until every node has its connections to every other one of `among`."""
        group = list(self.nodes if among is None else among)
        for node in group:
            others = {other.host for other in group if other is not node}
            if isinstance(node, CNode):
                node.wait_connected(others, timeout_s)
            else:
                self._wait_peers(node, group, timeout_s)

    def wait_leading(self) -> None:
        """Until all replicas in datacenters with several racks are in sync: that is a moment after the start."""
        datacenters = [datacenter for datacenter, _ in self.racks]
        nodes = [node for node in self.ours if datacenters.count(rack_of(node)[0]) > 1]
        wait_for(lambda: all(is_in_sync(one) if one.has_log else is_normal(one) for one in nodes), 30, "the leaders")

    def _wait_peers(self, node: Node, group: Sequence[Node], timeout_s: float) -> None:
        """Every io worker connects to the nodes of its datacenter, the replication process to all others."""
        near = setting(node, "local_peer_connections", 1) * setting(node, "io_workers", 1)
        remote = 1 if node.has_log else setting(node, "remote_peer_connections", 1)  # the log's own are not counted
        here = node.conf["datacenter"]
        wanted = sum(near if other.conf["datacenter"] == here else remote for other in group if other is not node)
        wait_for(lambda: counters_of(node)["peer_connections"] >= wanted, timeout_s, f"{wanted} peers of {node}")

    # -- who owns what -----------------------------------------------------------------------------------------------

    def owners(self, key: bytes, datacenter: str | None = None, database: int = 0) -> list[Node]:
        """The node of every rack that must hold the key, by the models."""
        token = token_model.of_database(database) if database else token_of(self._hashed_part(key))
        found = []
        for (its_datacenter, _), nodes in self.racks.items():
            if datacenter in (None, its_datacenter):
                place = continuum_model.owner([[int(str(node.conf["tokens"]))] for node in nodes], token)
                assert place is not None
                found.append(nodes[place])
        return found

    def _hashed_part(self, key: bytes) -> bytes:
        marks = str(self.nodes[0].conf.get("hash_tag") or "").strip("\"'").encode()
        if not marks:
            return key
        tag, closing, _ = key.partition(marks[:1])[2].partition(marks[1:])
        return tag if tag and closing else key

    def leader_of(self, key: bytes, database: int = 0, datacenter: str | None = None) -> Node:
        """Wait until the key's shard has one elected leader in the replication log, and return it."""
        owners = self.owners(key, datacenter, database)
        addresses = {node.conf["dyn_listen"] for node in owners}

        def has_won(node: Node) -> bool:
            rows = node.status()["replicas"] if node.states() == {"running"} else ()
            elsewhere = {row["shard"] for row in rows if row["address"] not in addresses}
            own = (row for row in rows if row["address"] == node.conf["dyn_listen"] and row["shard"] not in elsewhere)
            return any(row["role"] == "leader" for row in own)

        def only_leader() -> Node | None:
            leaders = list(filter(has_won, owners))
            return leaders[0] if len(leaders) == 1 else None

        leader = wait_for(only_leader, 30, f"one leader of {key!r}")
        assert leader is not None
        return leader

    def key_of(self, node: Node, prefix: str = "key") -> bytes:
        """A key that this node owns in its rack."""
        return next(key for key in _keys(prefix) if node in self.owners(key))

    # -- what is in them ---------------------------------------------------------------------------------------------

    def wait_quiet(self, timeout_s: float = 30.0) -> float:
        """Until no node of ours has anything queued for another, twice in a row; how long it took."""
        started = time.monotonic()
        for _ in range(2):  # gauges are written once a second
            turns = {node: counters_of(node)["heartbeats"] for node in self.ours}
            wait_for(
                lambda turns=turns: all(
                    counters_of(node)["heartbeats"] > turn and not queued(node) for node, turn in turns.items()
                ),
                timeout_s, "empty queues", poll_s=0.1,
            )  # fmt: skip
        return time.monotonic() - started

    def wait_equal(self, database: int = 0, timeout_s: float = 30.0) -> None:
        """Twice in a row, because replicas can be equal by chance while writes are on their way."""
        problems = ["the datastores cannot be read"]

        def is_equal() -> bool:
            problems[:] = self.replica_problems(database=database) or self.replica_problems(database=database)
            return not problems

        with contextlib.suppress(AssertionError):  # what differs says more
            wait_for(is_equal, timeout_s, poll_s=0.1)
        assert not problems, problems[:5]

    def replica_problems(self, only_prefix: bytes = b"", database: int = 0) -> list[str]:
        """Every key that is not equal on all of its owners, or is on a node that does not own it; but for those that
        have expired while the datastores were read, one after the other."""
        held = {node.host: contents(node, only_prefix, database) for node in self.nodes}
        problems, read_ms = [], time.time() * 1000
        tolerance_ms = MEMCACHED_TOLERANCE_MS if is_memcached(self.nodes[0]) else TTL_TOLERANCE_MS
        due = {key for one in held.values() for key, (_, at_ms) in one.items() if at_ms == -2 or 0 < at_ms < read_ms}
        for key in sorted({key for content in held.values() for key in content} - due):
            owners = {node.host for node in self.owners(key, database=database)}
            holders = {host for host, content in held.items() if key in content}
            if holders != owners:
                problems.append(f"{key!r} is on {sorted(holders)}, its owners are {sorted(owners)}")
                continue
            first, *others = (held[host][key] for host in sorted(holders))
            if not all(same_value(first, other, tolerance_ms) for other in others):
                values = {host: short(held[host][key]) for host in sorted(holders)}
                problems.append(f"{key!r} differs: {values}")
        return problems

    def keys_held(self, only_prefix: bytes = b"") -> int:
        """Copies of keys in all datastores together."""
        return sum(len(contents(node, only_prefix)) for node in self.nodes)


def rack_of(node: Node) -> tuple[str, str]:
    return str(node.conf["datacenter"]), str(node.conf["rack"])


def target(node: Node) -> Address:
    return node.host, CLIENT_PORT


def targets(nodes: Iterable[Node]) -> list[Address]:
    return [target(node) for node in nodes]


def setting(node: Node, key: str, default: int) -> int:
    """A number of its configuration."""
    return int(str(node.conf.get(key, default)))


def _keys(prefix: str) -> Iterator[bytes]:
    number = 0
    while True:
        yield b"%s:%d" % (prefix.encode(), number)
        number += 1


def counters_of(node: Node) -> dict[str, int]:
    """Its counters, all processes together, and when the last of those that have queues wrote its gauges."""
    slab = Slab.open(node.slab_name)
    heartbeats = [process.heartbeat_ns for process in slab.processes() if process.role in (Role.IO, Role.REPLICATION)]
    return {**slab.totals(), "heartbeats": min(heartbeats, default=0)}


def primary_first(nodes: Sequence[Node]) -> list[Node]:
    """Nodes of a datacenter whose racks have one node each: the one that leads, then the others."""

    def executed() -> list[int]:
        return [counters_of(node).get("lead_executed", 0) for node in nodes]

    def found() -> list[Node]:
        if nodes[0].has_log:
            leaders = list(filter(leads, nodes))
            return sorted(nodes, key=lambda node: node not in leaders) if len(leaders) == 1 else []
        before = executed()
        nodes[0].call("GETDEL", "no such key")
        has_led = [after > count for after, count in zip(executed(), before, strict=True)]
        return sorted(nodes, key=lambda node: not has_led[nodes.index(node)]) if any(has_led) else []

    return wait_for(found, 30, "a node that leads")


def queued(node: Node) -> int:
    """The log always has heartbeats on their way to a distant datacenter, so its backlog counts in their place."""
    now, status = counters_of(node), node.status()
    remote = [row["waiting"] for row in status["datacenters"] if not row["is_local"] and status["replication"] == "log"]
    return sum(now.get(name, 0) for name in QUEUES if not (remote and name == "peer_out_queue")) + sum(remote)


# ---- what a datastore holds ------------------------------------------------------------------------------------------


def is_user_key(key: bytes) -> bool:
    """False for what a node stores for itself, which may differ between replicas."""
    return not key.startswith(RESERVED) or key.startswith(DATABASE_PREFIX)


def is_memcached(node: Node) -> bool:
    return node.conf.get("data_store") == "memcache"


def contents(node: Node, only_prefix: bytes = b"", database: int = 0) -> dict[bytes, tuple[Any, int]]:
    """Every key of a node's own datastore: its value in a form that compares, and when it expires (-1: never)."""
    if is_memcached(node):
        with Text(node.runtime_dir / "datastore.sock") as cache:
            listed = (key for key in cache.listed() if key.startswith(only_prefix) and is_user_key(key))
            return {key: item for key in listed if (item := cache.item(key))}
    with node.store() as store:
        raw(store, b"SELECT", b"%d" % database)
        keys = [key for key in raw(store, b"KEYS", b"*") if key.startswith(only_prefix) and is_user_key(key)]
        kinds = many(store, [(b"TYPE", key) for key in keys])
        kept = [(key, kind) for key, kind in zip(keys, kinds, strict=True) if kind in READ_WHOLE]
        values = many(store, [(READ_WHOLE[kind][0], key, *READ_WHOLE[kind][1:]) for key, kind in kept])
        expiries = many(store, [(b"PEXPIRETIME", key) for key, _ in kept])
    return {
        key: ((kind, canonical(kind, value, b":hll:" in key)), expiry)
        for (key, kind), value, expiry in zip(kept, values, expiries, strict=True)
    }


def raw(store: Resp, *words: bytes) -> Any:
    return many(store, [words])[0]


def many(store: Resp, commands: Sequence[tuple[bytes, ...]]) -> list[Any]:
    """A pipeline; statuses as bytes."""
    replies: list[Any] = []
    for start in range(0, len(commands), 200):
        part = commands[start : start + 200]
        store.send_raw(b"".join(map(hiredis.pack_command, part)))
        replies.extend(store.reply() for _ in part)
    return [reply.encode() if isinstance(reply, str) else reply for reply in replies]


def canonical(kind: bytes, value: Any, was_hyperloglog: bool = False) -> Any:
    """A form that compares; `was_hyperloglog`: it may have been one, before a SETBIT took the mark from its head."""
    if kind == b"string":
        return value[:8] + value[16:] if was_hyperloglog and len(value) > 16 else uncounted(value)
    if kind == b"set":
        return tuple(sorted(value))
    if kind == b"hash":
        return tuple(sorted(zip(value[::2], value[1::2], strict=True)))
    if kind == b"zset" and isinstance(value, list):  # a score has more than one text
        value = [float(part) if place % 2 else part for place, part in enumerate(value)]
    return repr(value) if isinstance(value, list) else value


def same_value(left: tuple[Any, int], right: tuple[Any, int], tolerance_ms: int = TTL_TOLERANCE_MS) -> bool:
    if left[0] != right[0]:
        return False
    if min(left[1], right[1]) < 0:
        return left[1] == right[1]
    return abs(left[1] - right[1]) <= tolerance_ms


def short(value: object) -> str:
    text = repr(value)
    return text if len(text) < 120 else text[:100] + f"...({len(text)})"


# ---- settings at run time --------------------------------------------------------------------------------------------


def rest(node: Node, path: str) -> str:
    """GET of a REST path; its body."""
    connection = http.client.HTTPConnection(node.host, STATS_PORT, timeout=5)
    try:
        connection.request("GET", path)
        return connection.getresponse().read().decode(errors="replace")
    finally:
        connection.close()


def set_level(nodes: Iterable[Node], level: str) -> None:
    """Read and write consistency of connections made from now on."""
    for node in nodes:
        for access in ("read", "write"):
            rest(node, f"/set_consistency/{access}/{level.lower()}")
        if not isinstance(node, CNode):
            wait_for(lambda node=node: has_level(node, level), 5, f"{level} at {node}")


def has_level(node: Node, level: str) -> bool:
    return rest(node, "/get_consistency").upper().split().count(level) == 2


# ---- starting --------------------------------------------------------------------------------------------------------


def make_nodes(nodes: Nodes, layout: Layout, **conf: Any) -> list[Node]:
    """Nodes of both kinds that know each other as seeds; none runs yet."""
    classes = {
        datacenter: {rack: [{"o": Node, "c": CNode}[kind] for kind in kinds] for rack, kinds in racks.items()}
        for datacenter, racks in layout.items()
    }
    return nodes.cluster(classes, **conf)


def keep_logs(nodes: Nodes) -> None:
    """Their logs by host, where DYNOMITE_MP_KEEP_LOGS says: rare failures are read afterwards."""
    kept = os.environ.get("DYNOMITE_MP_KEEP_LOGS")
    if kept:
        Path(kept).mkdir(parents=True, exist_ok=True)
        for node in nodes.made:
            if node.log_path.exists():
                shutil.copy(node.log_path, Path(kept) / f"{node.host}.log")


@contextlib.contextmanager
def running_cluster(
    layout: Layout, *, prepare: Callable[[list[Node]], None] | None = None, **conf: Any
) -> Iterator[Cluster]:
    """A started cluster whose nodes are connected; everything is gone afterwards. `prepare` sees them before."""
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="dmp-accept-")))
        block = stack.enter_context(AddressBlock.acquire())
        nodes = Nodes(block, directory)
        stack.callback(keep_logs, nodes)
        stack.callback(nodes.destroy)
        conf.setdefault("datastore_persistence", "none")
        made = make_nodes(nodes, layout, **conf)
        if prepare is not None:
            prepare(made)
        cluster = Cluster(made)
        cluster.start()
        try:
            yield cluster
        except AssertionError as error:
            for node in cluster.ours:
                error.add_note(node.tail(12))
            raise
