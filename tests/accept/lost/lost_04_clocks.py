"""One client that alternates SETs through two nodes whose clocks differ by seconds: its last write wins, always.

    client --SET k 1--> a (clock + offset)     --SET k 2--> b (clock - offset)     --SET k 3--> a ...
           --GET k----> a, then b: each reads what was acknowledged last

The level is DC_ONE. Every write is read at the node that acknowledged it, and WAIT then orders it before the next one.
The last write of each key is also read through the other node. In the end all three racks are compared.
"""

from __future__ import annotations

import argparse
from collections.abc import Sequence

from tests.kit.one_node import Findings
from tests.kit.scenarios.clock_skew import (
    run,
)

TOPIC = "lost"
TITLE = "4: clocks 3 s ahead and 3 s behind, one client alternating SETs through both: the last write wins"


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="lost_04_clocks")
    parser.add_argument("--rounds", type=int, default=10_000)
    parser.add_argument("--offset-ms", type=int, default=3000)
    options = parser.parse_args(argv)
    findings = Findings()
    outcome = run(options.rounds, options.offset_ms)
    print(
        f"   {outcome.writes} SETs: {outcome.wrong_here} reads wrong where they were acknowledged,"
        f" {outcome.wrong_there} not there in the end; {outcome.late_reads} copies were not there at the first read"
    )
    for example in outcome.examples:
        print(f"      {example}")
    findings.check(not (outcome.wrong_here or outcome.wrong_there), "each read gives the last acknowledged value")
    return findings.code
