"""A million keys that nobody reads expire at once: they leave the engine, and the store answers all the while.

It is asked a hundred times a second, from the first write on. Silent for half a second, it counts as dead.
LMDB, Berkeley DB and MySQL keep the size of their files, and use the room again; the others give it back.
"""

from __future__ import annotations

import contextlib
import random
import tempfile
import threading
import time
from collections.abc import Sequence
from pathlib import Path

from tests.kit.cluster import many
from tests.kit.load.disk_store import DiskStore, chosen_engines, running_store
from tests.kit.nodes import wait_for
from tests.kit.one_node import Findings

TOPIC = "disk"
TITLE = "expired keys leave the disk, and the store never looks dead"
SHORT = "--short --engines rocksdb"
SILENCE_S = 0.5
SHRINKING = ("leveldb", "rocksdb")


def size_of(folder: Path) -> int:
    total = 0
    for path in folder.rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            total += path.stat().st_size
    return total


def keep_asking(store: DiskStore, waits: list[float], over: threading.Event) -> None:
    with store.connect() as client:
        while not over.wait(0.01):
            began_s = time.monotonic()
            client.call("GET", b"none:%d" % len(waits))
            waits.append(time.monotonic() - began_s)


def write_of(number: int, rng: random.Random, ttl: bytes) -> list[tuple[bytes, ...]]:
    """One of five is a hash."""
    key, value = b"key:%d" % number, rng.randbytes(100)
    return [(b"SET", key, value, b"EX", ttl)] if number % 5 else [(b"HSET", key, b"f", value), (b"EXPIRE", key, ttl)]


def run(store: DiskStore, keys: int, ttl_s: int) -> tuple[bool, str]:
    rng, waits, over = random.Random(1), [], threading.Event()
    ttl = b"%d" % ttl_s
    (asker := threading.Thread(target=keep_asking, args=(store, waits, over))).start()
    try:
        with store.connect() as client:
            for first in range(0, keys, 1000):
                many(client, [words for number in range(first, first + 1000) for words in write_of(number, rng, ttl)])
        due_s = time.monotonic() + ttl_s
        store.checkpoint()
        before = size_of(store.directory)
        wait_for(lambda: store.call("DBSIZE") == 0, 600, poll_s=0.2)
        store.checkpoint()
        took_s = time.monotonic() - due_s
        if store.options.engine in SHRINKING:
            wait_for(lambda: size_of(store.directory) < before / 10, 120, "smaller files", poll_s=0.5)
    finally:
        over.set()
        asker.join()
    sizes = f"files {before >> 20} to {size_of(store.directory) >> 20} MiB"
    return max(
        waits
    ) < SILENCE_S, f"gone {took_s:.0f} s after the last was due, {sizes}, longest wait {max(waits):.3f} s"


def main(argv: Sequence[str]) -> int:
    (engines, is_short), findings = chosen_engines(argv, TITLE), Findings()
    for engine in engines:
        with (
            tempfile.TemporaryDirectory() as folder,
            running_store(engine, Path(folder), cache_bytes=256 << 20) as store,
        ):
            is_good, line = run(store, 50_000, 6) if is_short else run(store, 1_000_000, 20)
            findings.check(is_good, f"{engine}: {line}")
    return findings.code
