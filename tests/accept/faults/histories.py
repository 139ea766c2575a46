"""Two clients take a random node of three racks for each request, while one node after the other stands still.

It stands for less than `peer_silence_ms`, so that racks lag and none counts as failed (chaos has the failures). What
the clients have heard is held against the promises of their level (tests.kit.scenarios.moving_clients_rules).
"""

from __future__ import annotations

import argparse
from collections.abc import Sequence

from tests.kit.cluster import running_cluster
from tests.kit.one_node import Findings
from tests.kit.scenarios.moving_clients import (
    LEVELS,
    run,
)

TOPIC = "histories"
TITLE = "clients that move between racks hear nothing that their level excludes"


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog=TOPIC, description=TITLE)
    parser.add_argument("--short", action="store_true", help="1,000 requests a client, not 10,000")
    count, findings = 1000 if parser.parse_args(argv).short else 10_000, Findings()
    with running_cluster({"dc1": {"r1": "oo", "r2": "oo", "r3": "oo"}}) as cluster:
        for level in LEVELS:
            found, errors = run(cluster, level, count)
            line = f"{level}: {len(found)} of {2 * count} excluded {found[:5]}; reads refused: {dict(errors)}"
            findings.check(not found and (not errors or level == "DC_SAFE_QUORUM"), line)
    return findings.code
