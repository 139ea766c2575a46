"""Deletes, changes and adds keys of every type directly in a follower's datastore.

`dynomite-mp repair` at another node must find and repair all of them. The script prints its time and traffic, and then
compares every replica of every key.
"""

from __future__ import annotations

import time
from collections.abc import Sequence

from tests.kit.cluster import running_cluster
from tests.kit.one_node import Findings, options
from tests.kit.scenarios.damaged_keys import compare, damage_of, run_all, value_of

TOPIC = "sync"
TITLE = "10,000 keys damaged in one rack's datastore: `repair` finds and repairs all"


def main(argv: Sequence[str]) -> int:
    short = options(argv, TITLE).short
    keys, damaged = (3000, 300) if short else (100_000, 10_000)
    findings = Findings()
    with running_cluster({"dc1": {"r1": "o", "r2": "o", "r3": "o"}}) as cluster:
        leader = cluster.leader_of(b"any")
        asked, victim = (node for node in cluster.nodes if node is not leader)
        started = time.monotonic()
        with asked.connect(timeout_s=30) as client:
            run_all(client, (value_of(number) for number in range(keys)))
        cluster.wait_quiet(60)
        print(f"{keys} keys of six types written in {time.monotonic() - started:.1f} s")
        compare(findings, cluster, asked, keys, 0)
        step = keys // damaged
        with victim.store() as store:
            run_all(store, (words for n in range(damaged) for words in damage_of(n * step)))
        compare(findings, cluster, asked, keys, damaged)
    return findings.code
