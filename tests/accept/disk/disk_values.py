"""DUMP and RESTORE between a store on disk and Redis 7 and Valkey 9, both ways: random values of all types.

Each is read after a checkpoint and a new start of the store, with either server as its workbench.
"""

from __future__ import annotations

import dataclasses
import os
import tempfile
from collections.abc import Sequence
from pathlib import Path

from dynomite_mp.datastore import managed
from tests.kit.load.bare_store import BareStore
from tests.kit.load.disk_store import chosen_engines, running_store
from tests.kit.nodes import Resp
from tests.kit.one_node import Findings
from tests.kit.scenarios.disk_values import both_ways

TOPIC = "disk"
TITLE = "DUMP and RESTORE both ways with Redis 7 and Valkey 9"
SHORT = "--short --engines lmdb"


def main(argv: Sequence[str]) -> int:
    (engines, is_short), findings = chosen_engines(argv, TITLE), Findings()
    servers = {binary.label: binary.path for binary in map(managed.identify, managed.candidates(os.environ))}
    findings.check(len(servers) > 1, f"servers here: {', '.join(servers)}")
    count = 30 if is_short else 1000
    for seed, engine in enumerate(engines):
        for bench, path in servers.items():
            with tempfile.TemporaryDirectory() as folder, running_store(engine, Path(folder)) as store:
                store.options = dataclasses.replace(store.options, workbench=path)
                for label, binary in servers.items():
                    with BareStore(binary=binary) as bare, Resp(bare.host, bare.port, 30) as other:
                        wrong = both_ways(store.crash(), other, count, seed)
                    findings.check(
                        not wrong, f"{engine} with {bench} and {label}: {wrong} of {count} values, both ways"
                    )
    return findings.code
