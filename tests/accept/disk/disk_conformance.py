"""Every engine passes the conformance suite, and is killed within checkpoints, with and without its journal."""

import random
import tempfile
from collections.abc import Sequence
from pathlib import Path

from tests.kit import conformance
from tests.kit.load.disk_store import chosen_engines
from tests.kit.one_node import Findings
from tests.kit.scenarios.disk_positions import KEYS, kill_in_checkpoints

TOPIC = "disk"
TITLE = "every engine gives the log what it needs, and its position is never ahead of its data"


def main(argv: Sequence[str]) -> int:
    (engines, is_short), findings, rng = chosen_engines(argv, TITLE), Findings(), random.Random(1)
    for engine in engines:
        with tempfile.TemporaryDirectory() as folder:
            with conformance.checking(engine, Path(folder, "suite")) as run:
                for check in conformance.CHECKS:
                    run(check)
            findings.check(True, f"{engine}: passes {len(conformance.CHECKS)} checks")
            rows = [rng.randrange(len(KEYS) + 3) for _ in range(1 if is_short else 50)]
            verdicts = kill_in_checkpoints(engine, Path(folder, "kills"), rows)
            line = f"{engine}: after {2 * len(rows)} kills, {verdicts['exact']} positions are exact and the others void"
            findings.check(engine != "mysql" or not verdicts["void"], line)
    return findings.code
