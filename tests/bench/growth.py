"""Costs that must not grow with the load, each at a usual size and at ten times that, beside a bare Redis.

    make bench ARGS="--scenario growth"
    make bench ARGS="--scenario growth --loads FLUSHDB"

The cluster has three racks of one node, unless a row names another layout. "Wait" is the longest time that another
client of the same node waits for a GET while the command runs. CPU time is that of all nodes and datastores.
"""

from __future__ import annotations

import contextlib
import re
import resource
import selectors
import statistics
import tempfile
import threading
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import hiredis

from tests.kit.cluster import LAYOUTS, Layout, many, running_cluster
from tests.kit.load.bare_store import BareStore
from tests.kit.load.disk_store import running_store
from tests.kit.load.process_tree import cpu_ns, tree
from tests.kit.nodes import CLIENT_PORT, Resp, wait_for

PATIENCE_S = 300
JOBS, CHANGES, MSETS, CHECKPOINTS, FIELDS_CHANGED = 500, 100, 5, 3, 100
KEYS_AT_ONCE = 1000
CACHE_BYTES = 256 << 20


@dataclass(frozen=True)
class Server:
    host: str
    port: int
    pids: list[int]
    all_hosts: Sequence[str] = ()
    """The nodes of a cluster."""

    def connect(self) -> Resp:
        return Resp(self.host, self.port, PATIENCE_S)


Figures = dict[str, float]


@contextlib.contextmanager
def redis() -> Iterator[Server]:
    with BareStore(options=["--maxclients", "19500"]) as store:
        yield Server(store.host, store.port, [store.pid])


@contextlib.contextmanager
def cluster(layout: Layout) -> Iterator[Server]:
    with running_cluster(layout, replication="log") as running:
        running.wait_leading()
        pids = [pid for node in running.nodes for pid in tree(node.pid, with_datastores=True)]
        yield Server(
            running.leader_of(b"key", datacenter="dc1").host, CLIENT_PORT, pids, [one.host for one in running.nodes]
        )


@contextlib.contextmanager
def longest_wait(server: Server, figures: Figures) -> Iterator[None]:
    """Measure the block's duration and CPU time, and the longest wait of another client during it."""
    is_over, waits_s = threading.Event(), [0.0]

    def read(client: Resp) -> None:
        while not is_over.wait(0.002):
            began_s = time.monotonic()
            client.call("GET", "other")
            waits_s.append(time.monotonic() - began_s)

    with server.connect() as client:
        (reader := threading.Thread(target=read, args=(client,))).start()
        began_s, before_ns = time.monotonic(), cpu_ns(server.pids)
        try:
            yield
        finally:
            figures["time, ms"] = (time.monotonic() - began_s) * 1000
            figures["CPU, ms"] = (cpu_ns(server.pids) - before_ns) / 1e6
            is_over.set()
            reader.join()
    figures["wait, ms"] = max(waits_s) * 1000


def blocked_clients(server: Server, size: int) -> Figures:
    with contextlib.ExitStack() as stack, server.connect() as producer:
        workers = [stack.enter_context(server.connect()) for _ in range(size)]
        for worker in workers:
            worker.send("BLPOP", "jobs", 0)
        wait_for(lambda: b"blocked_clients:%d\r" % size in producer.call("INFO", "clients"), 120, "them", poll_s=0.5)
        with contextlib.closing(select_all(workers)) as served:
            before_ns = cpu_ns(server.pids)
            for job in range(JOBS):
                producer.call("RPUSH", "jobs", job)
                worker = next(served)
                assert worker.reply() == [b"jobs", b"%d" % job]
                worker.send("BLPOP", "jobs", 0)
            return {"CPU per job, ms": (cpu_ns(server.pids) - before_ns) / JOBS / 1e6}


def select_all(clients: Sequence[Resp]) -> Generator[Resp, None, None]:
    """Yield the clients that have a reply."""
    with selectors.DefaultSelector() as selector:
        for client in clients:
            selector.register(client.sock, selectors.EVENT_READ, client)
        while ready := selector.select(PATIENCE_S):
            yield ready[0][0].data


def users(server: Server, size: int) -> Figures:
    def setting(number: int) -> tuple[bytes, ...]:
        return b"ACL", b"SETUSER", b"user%d" % number, b"on", b">secret", b"~app%d:*" % number, b"+@read"

    with server.connect() as client:
        assert set(many(client, [setting(number) for number in range(size)])) == {b"OK"}
        before_ns = cpu_ns(server.pids)
        for number in range(size, size + CHANGES):
            client.call(*setting(number))
        return {"CPU per change, ms": (cpu_ns(server.pids) - before_ns) / CHANGES / 1e6}


def patterns(server: Server, size: int) -> Figures:
    asked, figures = hiredis.pack_command((b"PSUBSCRIBE", *(b"news.%d.*" % one for one in range(size)))), Figures()
    with server.connect() as client, longest_wait(server, figures):
        client.send_raw(asked)
        assert [client.reply() for _ in range(size)][-1][2] == size
    return figures


def mset(first: int, count: int) -> bytes:
    return hiredis.pack_command((b"MSET", *(word for at in range(first, first + count) for word in (f"key:{at}", at))))


def large_mset(server: Server, size: int) -> Figures:
    rounds = [Figures() for _ in range(MSETS)]
    for number, figures in enumerate(rounds):
        asked = mset(number * size, size)
        with server.connect() as client, longest_wait(server, figures):
            client.send_raw(asked)
            assert (reply := client.reply()) == b"OK", reply
    return {what: statistics.median(figures[what] for figures in rounds) for what in rounds[0]}


def flush(server: Server, size: int) -> Figures:
    figures = Figures()
    with server.connect() as client:
        for first in range(0, size, KEYS_AT_ONCE):
            client.send_raw(mset(first, KEYS_AT_ONCE))
            assert client.reply() == b"OK"
        wait_for_keys(server, size)
        before_ns = cpu_ns(server.pids)
        with longest_wait(server, figures):
            assert client.call("FLUSHDB") == b"OK"
        assert client.call("DBSIZE") == 0
    wait_for_keys(server, 0)
    return figures | {"CPU, ms": (cpu_ns(server.pids) - before_ns) / 1e6}  # with that of the other datacenter


def wait_for_keys(server: Server, count: int) -> None:
    """Wait until every node counts so many keys. Another datacenter gets the writes later."""
    for host in server.all_hosts:
        with Resp(host, server.port, PATIENCE_S) as client:
            wait_for(lambda: client.call("DBSIZE") == count, PATIENCE_S, f"{count} keys at {host}", poll_s=0.2)


def large_hash(size: int) -> Figures:
    """Change some fields of a hash in a disk store that has just started, and write them to LMDB.

    RocksDB would add the cost of its compactions, which depends on the whole data set.
    """
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        store = stack.enter_context(running_store("lmdb", folder, cache_bytes=CACHE_BYTES))
        with store.connect() as client:
            for first in range(0, size, KEYS_AT_ONCE):
                fields = range(first, first + KEYS_AT_ONCE)
                client.call("HSET", "hash", *(word for at in fields for word in (f"field:{at}", f"value:{at}")))
        store.checkpoint()
        store.end()
        assert store.start().child is not None
        pids = tree(store.child.pid, with_datastores=True)
        before_ns, before_bytes, began_s = cpu_ns(pids), written_bytes(pids[0]), time.monotonic()
        assert store.call("HSET", "hash", "field:0", "new") == 0
        first_ms = (time.monotonic() - began_s) * 1000
        for turn in range(CHECKPOINTS):
            with store.connect() as client:
                many(client, [(b"HSET", b"hash", b"field:%d" % at, b"%d" % turn) for at in range(FIELDS_CHANGED)])
            store.checkpoint()
        return {
            "first write, ms": first_ms,
            "CPU per checkpoint, ms": (cpu_ns(pids) - before_ns) / CHECKPOINTS / 1e6,
            "written per checkpoint, KB": (written_bytes(pids[0]) - before_bytes) / CHECKPOINTS / 1000,
        }


def written_bytes(pid: int) -> int:
    return int(re.findall(r"wchar: (\d+)", Path(f"/proc/{pid}/io").read_text())[0])


class Row(NamedTuple):
    measure: Callable[[Server, int], Figures]
    sizes: tuple[int, ...]
    layout: Layout = LAYOUTS["1x3"]


ROWS = {
    "clients blocked on one list": Row(blocked_clients, (200, 1900, 19_000)),
    "ACL SETUSER with users": Row(users, (1500, 15_000)),
    "PSUBSCRIBE of patterns": Row(patterns, (12_000, 120_000)),
    "MSET of keys": Row(large_mset, (10_000, 100_000)),
    "FLUSHDB of keys": Row(flush, (100_000, 1_000_000)),
    "FLUSHDB, unequal tokens": Row(flush, (100_000, 1_000_000), {"dc1": {"r1": "o", "r2": "o", "r3": "oo"}}),
    "FLUSHDB, two datacenters": Row(flush, (100_000, 1_000_000), LAYOUTS["2x2"]),
}
REDIS_SIZES_MOST: dict[object, int] = {patterns: 12_000}  # Redis 7.0 takes quadratic time
HASH_ROW, HASH_SIZES = "HSET on disk, in a hash of fields", (100_000, 1_000_000)


def run(pattern: str) -> int:
    """Print the rows whose names match."""
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    print(f"{'':<36}{'size':>10}  {'':<28}{'dynomite-mp':>12}{'Redis':>10}")
    for name, (measure, sizes, layout) in ROWS.items():
        for size in sizes if re.search(pattern, name) else ():
            with cluster(layout) as server:
                ours = measure(server, size)
            with redis() as server:
                theirs = measure(server, size) if size <= REDIS_SIZES_MOST.get(measure, size) else {}
            for what, figure in ours.items():
                shown = f"{theirs[what]:.2f}" if theirs else ""
                print(f"{name:<36}{size:>10,}  {what:<28}{figure:>12.2f}{shown:>10}", flush=True)
    for size in HASH_SIZES if re.search(pattern, HASH_ROW) else ():
        for what, figure in large_hash(size).items():
            print(f"{HASH_ROW:<36}{size:>10,}  {what:<28}{figure:>12.2f}", flush=True)
    return 0
