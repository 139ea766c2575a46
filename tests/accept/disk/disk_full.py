"""A file system of 100 MiB fills up under a mixed load in four ways. No acknowledged write may be missing afterwards.

The store must refuse writes with MISCONF, go on serving reads, and accept writes again without a restart. MariaDB has
its files on the same file system. Mounting it needs root.
"""

from __future__ import annotations

import contextlib
import shutil
import signal
import tempfile
from collections.abc import Sequence
from pathlib import Path

from tests.kit.load.disk_store import DiskStore, MariaDB, chosen_engines
from tests.kit.one_node import SKIPPED, Findings
from tests.kit.scenarios import disk_full

TOPIC = "disk"
TITLE = "a full disk loses no acknowledged write, and every engine recovers"
SHORT = "--short --engines lmdb"
SMALL_MARIADB = ("--innodb-log-file-size=8M", "--innodb-autoextend-increment=1")


def run(engine: str, folder: Path, cache_bytes: int, rounds: int) -> tuple[bool, str]:
    with contextlib.ExitStack() as stack:
        disk, server = stack.enter_context(disk_full.small_disk(folder, 200 if engine == "mysql" else 100)), ""
        if engine == "mysql":
            stack.callback((mariadb := MariaDB(folder, *SMALL_MARIADB)).stop)
            server = mariadb.socket_path
        store = stack.enter_context(DiskStore(engine, folder / "store", cache_bytes=cache_bytes, server=server))
        ledger, identity, wrong = disk_full.Ledger(store, 4000), store.figure("run_id"), []
        if cache_bytes >= 256 << 20:
            wrong += disk_full.failed_checkpoint(store, disk, ledger)
        for _ in range(rounds):
            wrong += disk_full.filled_by_another_program(store, disk, ledger)
        for end_signal in (signal.SIGTERM, signal.SIGKILL):
            wrong += disk_full.restarted_while_full(store, disk, ledger, end_signal)
        wrong += disk_full.filled_by_the_store(store, disk, ledger)
        used_mib = shutil.disk_usage(folder).used >> 20
        store.crash()
        wrong += ledger.wrong_keys()
        is_same = store.figure("run_id") == identity
        line = f"{ledger.acknowledged} acknowledged, {ledger.refused} refused, {len(wrong)} keys wrong, {used_mib} MiB"
        line += f", {store.log().count(disk_full.ENGINE_FAILURE)} engine failures"
        line += f", run_id {'kept' if is_same else 'CHANGED'}"
        return is_same and not wrong and "Traceback" not in store.log(), line


def main(argv: Sequence[str]) -> int:
    (engines, is_short), findings = chosen_engines(argv, TITLE), Findings()
    with tempfile.TemporaryDirectory(prefix="dmp-") as folder:
        if not disk_full.can_mount(Path(folder)):
            print("no file system can be mounted here")
            return SKIPPED
        for engine in engines:
            for cache_mib in (256,) if is_short else (16, 256):
                is_good, line = run(engine, Path(folder), cache_mib << 20, 1 if is_short else 3)
                findings.check(is_good, f"{engine}, cache of {cache_mib} MiB: {line}")
    return findings.code
