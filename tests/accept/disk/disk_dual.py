"""Random commands of the whole table to a store on disk and to the server that is its workbench: equal replies.

Meanwhile the store is killed, ended and made to write checkpoints, and has so little memory that keys leave it all the
time. In the end both hold the same.
"""

from __future__ import annotations

import tempfile
from collections.abc import Sequence
from pathlib import Path

from tests.kit.load.disk_store import chosen_engines, running_store
from tests.kit.one_node import Findings
from tests.kit.scenarios.disk_commands import dual_run

TOPIC = "disk"
TITLE = "random commands get the replies of a bare server, through kills and checkpoints"
SHORT = "--short --engines rocksdb"


def main(argv: Sequence[str]) -> int:
    (engines, is_short), findings = chosen_engines(argv, TITLE), Findings()
    count, crashes = (600, 2) if is_short else (20_000, 10)
    for seed, engine in enumerate(engines):
        for cache_bytes, kills in ((16 << 20, True), (1 << 16, True), (1 << 16, False)):
            with (
                tempfile.TemporaryDirectory() as folder,
                running_store(engine, Path(folder), cache_bytes=cache_bytes) as store,
            ):
                found = dual_run(store, count, crashes, seed + cache_bytes, kills=kills)
                print(*found[:12], sep="\n", end="\n" * bool(found))
                how = "killed" if kills else "ended"
                line = f"{engine}, {cache_bytes >> 10} KiB, {how}: {len(found)} of {count} differ"
                findings.check(not found and "Traceback" not in store.log(), line)
    return findings.code
