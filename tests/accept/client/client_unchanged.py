"""An application whose import is replaced prints against twelve nodes what it prints against one Redis."""

from __future__ import annotations

import tempfile
from collections.abc import Sequence
from pathlib import Path

from tests.accept.compatibility import programs
from tests.kit.cluster import running_cluster
from tests.kit.load.bare_store import BareStore
from tests.kit.load.either_client import KINDS
from tests.kit.nodes import CLIENT_PORT
from tests.kit.one_node import Findings, options
from tests.kit.scenarios.client_program import differences

TOPIC = "client"
TITLE = "a shop, Celery and Django's cache work through DynoRedis"


def main(argv: Sequence[str]) -> int:
    findings = Findings()
    layout, jobs = ("3x2", 200) if options(argv, TITLE).short else ("2x3x2", 2000)
    programs.install()
    with BareStore() as bare, running_cluster(programs.LAYOUTS[layout], hash_tag='"{}"') as cluster:
        for kind in KINDS:
            for database in (0, 1):
                found = differences(kind, bare, f"redis://{cluster.nodes[3].host}:{CLIENT_PORT}/{database}")
                findings.check(
                    not found, "\n".join([f"shop, {kind}, database {database}: {len(found)} differ", *found])
                )
        for name, with_kills in (*((name, False) for name in programs.THROUGH_DYNO), ("dyno_celery", True)):
            with tempfile.TemporaryDirectory() as folder:
                is_good, line = programs.run(cluster, name, jobs, Path(folder), with_kills)
            findings.check(is_good, f"{name}: {line}")
    return findings.code
