"""Runs random writes in three simulated datacenters, and compares every replica with the model of the merge rules.

make accept TOPIC=active_02_rules ARGS="--first 17 --seeds 1"       one run again, with the writes of a wrong key
"""

import argparse
import logging
import traceback
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor

from tests.kit.one_node import Findings
from tests.sim.log.merge_rules import RulesRun

TOPIC = "active"
TITLE = "three datacenters with delay and partitions end as the model of the merge rules says"
SHOWN = 3


def problems_of(seed: int) -> list[str]:
    logging.disable(logging.CRITICAL)
    run = RulesRun(seed)
    try:
        run.go()
    except Exception:  # an invariant of the product, or datacenters that never settle
        run.problems.append(traceback.format_exc(-3))
    return [run.problems[0], f"faults: {run.events}"] if run.problems else []


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog=TOPIC, description=TITLE)
    parser.add_argument("--seeds", type=int, default=1000)
    parser.add_argument("--first", type=int, default=0)
    options, findings = parser.parse_known_args(argv)[0], Findings()
    seeds = range(options.first, options.first + options.seeds)
    with ProcessPoolExecutor(2) as pool:
        failed = {seed: found for seed, found in zip(seeds, pool.map(problems_of, seeds), strict=True) if found}
    for seed in list(failed)[:SHOWN]:
        print(f"seed {seed}", *failed[seed], sep="\n")
    findings.check(not failed, f"{len(failed)} of {len(seeds)} seeds fail {list(failed)[:50] or ''}")
    return findings.code
