"""Overwrites racing with everything else: two clients, five coordinators in two datacenters, the same hundred keys.

    client 1, RESP2 --> r1, r2 of dc1, r1, r2 of dc2, in turn --+--> SET DEL APPEND HSET LPUSH INCR on the same keys
    client 2, RESP3 --> the same nodes, in another order -------+

Every acknowledged INCR of a counter is counted. When the load is over and the lanes are empty, all replicas of both
datacenters have to be equal and every counter exact. The second run kills the node of dc1's third rack in the middle.
"""

from __future__ import annotations

import argparse
from collections.abc import Sequence

from tests.kit.one_node import Findings
from tests.kit.scenarios.races import (
    run,
)

TOPIC = "lost"
TITLE = "3: overwrites racing from two clients through four coordinators in two datacenters"


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="lost_03_races")
    parser.add_argument("--requests", type=int, default=60_000)
    options = parser.parse_args(argv)
    findings = Findings()
    for kills in (False, True):
        outcome = run(options.requests, kills=kills)
        what = "one node killed in the middle" if kills else "no faults"
        print(f"   {what}: {outcome.sent} sent, {outcome.errors.total()} errors, equal in {outcome.settled_s:.1f} s")
        for line in outcome.details():
            print(f"      {line}")
        findings.check(not outcome.problems, f"{what}: all replicas of both datacenters are equal")
        findings.check(not outcome.wrong_counts, f"{what}: the sums of INCR are exact")
    return findings.code
