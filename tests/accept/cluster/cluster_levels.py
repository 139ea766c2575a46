"""What each level answers when replicas disagree, fail, time out or are missing: 1 to 5 racks against an oracle.

Values are planted in the datastores themselves, past the nodes: rack by rack A, B or a value of the wrong type, in
every combination, a key for each. Then racks are taken away one after the other, and datastores stopped. The oracle
below is the table of the levels in plain words of its own. Last, counters are incremented through all nodes at once.
"""

from __future__ import annotations

from collections.abc import Sequence

from tests.kit.one_node import Findings, options
from tests.kit.scenarios.levels import (
    THREE_RACKS,
    TWO_DATACENTERS,
    concurrent_increments,
    of_racks,
)

TOPIC = "cluster"
TITLE = "what each level answers for 1 to 5 racks that disagree, fail, time out or are missing; concurrent INCR"


# ---- the script ------------------------------------------------------------------------------------------------------


def main(argv: Sequence[str]) -> int:
    short = options(argv, TITLE).short
    findings = Findings()
    for racks in (1,) if short else (1, 2, 3, 4, 5):  # `make test` runs two and three racks
        for line, problems in of_racks(racks):
            for problem in problems[:10]:
                print(problem)
            findings.check(not problems, line)
    for level, layout in (("DC_SAFE_QUORUM", THREE_RACKS), ("DC_EACH_SAFE_QUORUM", TWO_DATACENTERS)):
        line, problems = concurrent_increments(5 if short else 400, level, layout)
        for problem in problems[:10]:
            print(problem)
        findings.check(not problems, line)
    return findings.code
