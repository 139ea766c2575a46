"""kill -9 under 5,000 writes a second through all nodes, 20 times: no acknowledged write is missing, none counts twice.

A lone node shows what the store keeps by itself; three racks show that it needs no filling afterwards. The victim is
the store, its workbench, all processes of its node, or MariaDB, by turns; a checkpoint is asked for just before.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence

from tests.kit.cluster import running_cluster
from tests.kit.load.disk_store import Engines, chosen_engines
from tests.kit.one_node import Findings
from tests.kit.scenarios.disk_kills import run

TOPIC = "disk"
TITLE = "kill -9 under 5,000 writes a second"
SHORT = "--short --engines rocksdb"
LAYOUTS = {"a lone node": {"dc1": {"a": "o"}}, "three racks": {"dc1": {"a": "o", "b": "o", "c": "o"}}}


def main(argv: Sequence[str]) -> int:
    (names, is_short), findings = chosen_engines(argv, TITLE), Findings()
    for name in names:
        for title, layout in LAYOUTS.items():
            with (
                contextlib.closing(Engines()) as engines,
                running_cluster(layout, prepare=engines.giving([name])) as cluster,
            ):
                is_good, line = run(cluster, engines, 3 if is_short else 20, 5000, 1.0)
                findings.check(is_good, f"{name}, {title}: {line}")
    return findings.code
