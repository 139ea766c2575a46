"""Clients of one coordinator while a node that it needs, or that node's datastore, is killed or stopped for 5 s.

    clients ----> a1 (coordinator) ----> a2  owner of half the keys in rack a; it, or its datastore, is the victim
                    |   +--------------> b1
                    +------------------> b2  the same half in rack b: what stands in

5,000 operations a second, 80 % reads, no retries. Counted: client errors from the fault to the end, the longest time
without any acknowledged operation, and replies that contradict what was acknowledged. Datastores are processes of their
own, so that node and datastore can fail apart. What a node missed while it was away is another matter: what its stale
copy answers after its return is printed and not judged.
"""

from __future__ import annotations

from collections.abc import Sequence

from tests.kit.one_node import Findings, options
from tests.kit.scenarios.failover import (
    CASES,
    run,
    running_stage,
)

TOPIC = "cluster"
TITLE = "3: a node or its datastore killed or stopped for 5 s under load: no client error, and how long nothing came"


def main(argv: Sequence[str]) -> int:
    short = options(argv, TITLE).short
    findings = Findings()
    for case in CASES:
        with running_stage() as stage:
            rate_per_s, seconds = (1500.0, 2.0) if short else (5000.0, 5.0)
            report = run(stage, case, rate_per_s, seconds, after_s=seconds)
        for text in report.details():
            print(text)
        findings.check(report.is_good(), f"{case.name}: {report.line()}")
    return findings.code
