"""A replica that is away under writes: everything acknowledged is there when it is back, and the counters are exact.

    clients --5,000 writes/s--> a (coordinator) ----> a's own datastore
                                   |  +-------------> b
                                   +----------------> c, the victim

Writes only, no retries, DC_ONE. The victim is killed, stopped, or cut off; meanwhile the coordinator's replication
process is killed, or the whole coordinator stopped and started again. "Back" is the first PONG of the victim's client
port; from then on its own datastore is read, key by key, until it holds what was acknowledged. The load goes on until
a second after the return.
"""

from __future__ import annotations

import argparse
from collections.abc import Sequence

from tests.kit.one_node import Findings
from tests.kit.scenarios.node_outage import (
    OUTAGES,
    run,
    running_stage,
)

TOPIC = "lost"
TITLE = "1: three racks, DC_ONE: a node killed, stopped or cut off for 5 s and 60 s under 5,000 writes/s"


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(description=TITLE)
    parser.add_argument("--short", action="store_true", help="1,500 writes/s, no long outages")
    parser.add_argument("--only", default="", help="outages whose name holds this text")
    chosen = parser.parse_args(argv)
    findings = Findings()
    for outage in OUTAGES:
        if chosen.only not in outage.name or (chosen.short and outage.seconds > 10):
            continue
        with running_stage() as stage:
            if not stage.allows(outage.fault):
                print(f"{outage.name}: no nftables here, left out")
                continue
            report = run(stage, outage, 1500.0 if chosen.short else 5000.0, outage.seconds)
        for text in (report.table, *report.problems[:10]):
            if text:
                print(text)
        findings.check(report.is_good(), report.line)
    return findings.code
