"""CPU time per request of one node on RocksDB beside Apache Kvrocks, with data several times the size of their caches.

    make bench ARGS="--scenario kvrocks"        with `kvrocks` on PATH, or KVROCKS_BIN naming it

Both get a cache of 16 MiB and compress with LZ4. The load has 50 connections, pipelines of 16 and values of 100 bytes,
on 500,000 strings and on 5,000 hashes of 100 fields. A run ends when the server has become idle, so that it includes
checkpoints and compactions. The figures include the node and its datastore. They are means of interleaved rounds,
which together make as many requests as there are values: a median would leave out the rare large compactions.
"""

from __future__ import annotations

import contextlib
import os
import random
import re
import shutil
import statistics
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import hiredis

from tests.bench.growth import Server
from tests.kit.load.bare_store import Child, free_port, own_address, wait_for_ping
from tests.kit.load.disk_store import Engines
from tests.kit.load.process_tree import cpu_ns, tree
from tests.kit.nodes import CLIENT_PORT, AddressBlock, Nodes

CACHE_MIB, KEYS, FIELDS = 16, 500_000, 100
CONNECTIONS, PIPELINE, REQUESTS, ROUNDS = 50, 16, 50_000, 10
IDLE_S, IDLE_SHARE = 0.3, 0.05
GOALS = {"SET": 1.0, "GET": 1.0, "HSET": 1.5, "HGET": 1.5}


@contextlib.contextmanager
def node(directory: Path) -> Iterator[Server]:
    with AddressBlock.acquire() as block, contextlib.ExitStack() as stack:
        stack.callback((nodes := Nodes(block, directory)).destroy)
        Engines().give(made := nodes.make(datastore_cache_bytes=CACHE_MIB << 20), ["rocksdb"])
        yield Server(made.start().host, CLIENT_PORT, tree(made.pid, with_datastores=True))


@contextlib.contextmanager
def kvrocks(binary: str, directory: Path) -> Iterator[Server]:
    host = own_address()
    port = free_port(host, 26666)
    settings = {
        "bind": host, "port": port, "dir": directory / "kvrocks", "workers": 1, "rocksdb.compression": "lz4",
        "rocksdb.block_cache_size": CACHE_MIB, "rocksdb.write_buffer_size": CACHE_MIB // 4,
    }  # fmt: skip
    (conf := directory / "kvrocks.conf").write_text("".join(f"{name} {value}\n" for name, value in settings.items()))
    child = Child([binary, "-c", str(conf)], directory / "kvrocks.log")
    try:
        wait_for_ping(host, port, child=child.process)
        yield Server(host, port, [child.pid])
    finally:
        child.stop()


def fill(servers: list[Server], rng: random.Random, *, has_hashes: bool) -> None:
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(server.connect()) for server in servers]
        for number in range(KEYS // FIELDS):
            names = (f"field:{at}" if has_hashes else f"key:{number * FIELDS + at}" for at in range(FIELDS))
            head = ("HMSET", f"hash:{number}") if has_hashes else ("MSET",)
            asked = hiredis.pack_command((*head, *(word for name in names for word in (name, rng.randbytes(50).hex()))))
            for client in clients:
                client.send_raw(asked)
            assert [client.reply() for client in clients] == [b"OK"] * len(clients)
    for server in servers:
        cpu_when_idle_ns(server)


def pipelines(name: str, numbers: list[int], rng: random.Random) -> list[bytes]:
    def command(number: int) -> bytes:
        key = (f"hash:{number // FIELDS}", f"field:{number % FIELDS}") if name[0] == "H" else (f"key:{number}",)
        return hiredis.pack_command((name, *key, *([rng.randbytes(50).hex()] if name.endswith("SET") else ())))

    return [b"".join(map(command, numbers[at : at + PIPELINE])) for at in range(0, len(numbers), PIPELINE)]


def cost_us(server: Server, asked: list[bytes]) -> float:
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(server.connect()) for _ in range(CONNECTIONS)]
        before_ns = cpu_ns(server.pids)
        for first in range(0, len(asked), CONNECTIONS):
            turn = list(zip(clients, asked[first : first + CONNECTIONS], strict=False))
            for client, pipeline in turn:
                client.send_raw(pipeline)
            for reply in (client.reply() for client, _ in turn for _ in range(PIPELINE)):
                assert isinstance(reply, bytes | int), reply
    return (cpu_when_idle_ns(server) - before_ns) / len(asked) / PIPELINE / 1000


def cpu_when_idle_ns(server: Server) -> int:
    while True:
        used_ns = cpu_ns(server.pids)
        time.sleep(IDLE_S)
        if cpu_ns(server.pids) - used_ns < IDLE_SHARE * IDLE_S * 1e9:
            return used_ns


def run(pattern: str) -> int:
    """Print the rows whose commands match."""
    binary, rng = os.environ.get("KVROCKS_BIN") or shutil.which("kvrocks"), random.Random(0)
    if binary is None:
        print("kvrocks is not on PATH, and KVROCKS_BIN does not name it; conda-forge has a build")
        return 1
    names = [name for name in GOALS if re.search(pattern, name)]
    with tempfile.TemporaryDirectory() as folder, node(Path(folder)) as ours, kvrocks(binary, Path(folder)) as theirs:
        for has_hashes in {name[0] == "H" for name in names}:
            fill([ours, theirs], rng, has_hashes=has_hashes)
        print(f"{'':<6}{'dynomite-mp, us':>16}{'Kvrocks, us':>14}{'ratio':>8}{'goal':>6}")
        for name in names:
            loads = (pipelines(name, rng.choices(range(KEYS), k=REQUESTS), rng) for _ in range(ROUNDS))
            rounds = [(cost_us(ours, asked), cost_us(theirs, asked)) for asked in loads]
            own, other = map(statistics.mean, zip(*rounds, strict=True))
            print(f"{name:<6}{own:>16.2f}{other:>14.2f}{own / other:>8.2f}{GOALS[name]:>6}", flush=True)
    return 0
