"""A loss of power: a copy of the files without what was not synced opens, and lacks at most what the setting says.

The store and MariaDB write to an ext4 in a file, which needs root. Under load they are stopped and that file is copied:
it has what a disk would have, and nothing of the system's memory. The copy is mounted, and the store told of another
boot. A client writes a string, counts and appends to a list in each transaction; what is left has to be those up to
some point.
"""

from __future__ import annotations

import contextlib
import os
import random
import signal
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.kit.cluster import many
from tests.kit.load.disk_store import DiskStore, MariaDB, chosen_engines
from tests.kit.one_node import SKIPPED, Findings

TOPIC = "disk"
TITLE = "a copy of the files without their unsynced part"
SHORT = "--short --engines lmdb"
SMALL_MARIADB = ("--innodb-log-file-size=16M",)


@contextlib.contextmanager
def store_in(image: Path, engine: str, sync_ms: int, boot: str) -> Iterator[tuple[DiskStore, list[int]]]:
    """And the processes that write there."""
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="dmp-power-")))
        subprocess.run(["mount", "-o", "loop,commit=600", image, folder], check=True)
        stack.callback(subprocess.run, ["umount", "-l", folder], check=True)
        mariadb = MariaDB(folder, *SMALL_MARIADB) if engine == "mysql" else None
        if mariadb:
            mariadb.end_signal = signal.SIGKILL
            stack.callback(mariadb.stop)
            os.sync()  # of its installation
        store = DiskStore(engine, folder / "store", sync_ms=sync_ms, server=mariadb.socket_path if mariadb else "")
        store.boot = boot
        stack.enter_context(store)
        yield store, [store.child.pid, *([mariadb.pid] if mariadb else [])]


def write(store: DiskStore, times: list[float], rng: random.Random) -> None:
    """`times`: when each transaction was acknowledged."""
    with contextlib.suppress(OSError), store.connect() as client:
        while True:
            numbers = [b"%d" % number for number in range(len(times), len(times) + 10)]
            units = [
                [(b"MULTI",), (b"SET", b"key:" + n, n * 20), (b"INCR", b"count"), (b"RPUSH", b"list", n), (b"EXEC",)]
                for n in numbers
            ]
            many(client, [words for unit in units for words in unit] + [(b"BGSAVE",)] * (rng.random() < 0.005))
            times += [time.monotonic()] * len(numbers)


def lose_power(folder: Path, engine: str, sync_ms: int, rng: random.Random) -> tuple[str, float]:
    """What is wrong, and how old the oldest write was that is missing."""
    image, copy, times = folder / "disk", folder / "copy", []
    image.unlink(missing_ok=True)
    subprocess.run(["mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", image, "600M"], check=True,
                   stdout=subprocess.DEVNULL)  # fmt: skip
    with store_in(image, engine, sync_ms, "before") as (store, pids):
        identity = store.figure("run_id")
        (writer := threading.Thread(target=write, args=(store, times, random.Random(rng.random())))).start()
        time.sleep(rng.uniform(1.5, 3))
        failed_s = time.monotonic()
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        time.sleep(0.2)  # a sync that is under way would change the file while it is copied
        subprocess.run(["cp", "--sparse=always", image, copy], check=True)
    writer.join()
    with store_in(copy, engine, sync_ms, "after") as (store, _), store.connect() as client:
        kept = int(client.call("GET", "count") or 0)
        numbers = [b"%d" % number for number in range(kept)]
        is_whole = many(client, [(b"GET", b"key:" + n) for n in numbers]) == [n * 20 for n in numbers]
        is_whole = is_whole and client.call("LRANGE", "list", 0, -1) == numbers
        is_whole = is_whole and client.call("DBSIZE") == len(client.call("KEYS", "*")) == kept + 2
        is_told = (store.figure("run_id") != identity) == bool(sync_ms)
    age_s = failed_s - times[kept] if kept < len(times) else -1.0
    return ("" if is_whole else f"not the first {kept} of {len(times)}") or ("" if is_told else "its identity"), age_s


def main(argv: Sequence[str]) -> int:
    (engines, is_short), findings, rng = chosen_engines(argv, TITLE), Findings(), random.Random(1)
    if os.geteuid() or not Path("/dev/loop-control").exists():
        print("this needs root, and loop devices")
        return SKIPPED
    for engine in engines:
        for sync_ms, times in ((1000, 1 if is_short else 3), (200, 1), (0, 1 if is_short else 2)):
            with tempfile.TemporaryDirectory() as folder:
                problems, ages = zip(
                    *(lose_power(Path(folder), engine, sync_ms, rng) for _ in range(times)), strict=True
                )
            lost = f"the last {max(ages) * 1000:.0f} ms at most" if max(ages) > -1 else "nothing"
            is_within = max(ages) * 1000 <= sync_ms if sync_ms else max(ages) == -1
            line = f"{engine}, datastore_sync_ms {sync_ms}, {times} times: lost {lost} {' '.join(problems)}"
            findings.check(is_within and not any(problems), line)
    return findings.code
