"""Runs random writes in three simulated datacenters, and compares every replica with the model of the merge rules.

make accept TOPIC=active_rules ARGS="--first 17 --seeds 1"       one run again, with the writes of a wrong key
"""

import argparse
import logging
import traceback
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial

from tests.kit.one_node import Findings
from tests.sim.log.datacenters import bursts
from tests.sim.log.merge_rules import KINDS, READS, RulesRun

TOPIC = "active"
TITLE = "three datacenters with delay and partitions end as the model of the merge rules says"
SHORT = "--seeds 2"
SHOWN = 3


def problems_of(seed: int, *, count: int, kinds: Sequence[str]) -> list[str]:
    logging.disable(logging.CRITICAL)
    run = RulesRun(seed, kinds, count=count)
    try:
        run.go()
    except Exception:  # an invariant of the product, or datacenters that never settle
        run.problems.append(traceback.format_exc(-3))
    return [run.problems[0], f"faults: {run.events}"] if run.problems else []


def check(findings: Findings, seeds: range, count: int, kinds: Sequence[str]) -> None:
    with ProcessPoolExecutor(2) as pool:
        outcomes = list(pool.map(partial(problems_of, count=count, kinds=kinds), seeds))
    failed = {seed: problems for seed, problems in zip(seeds, outcomes, strict=True) if problems}
    for seed in list(failed)[:SHOWN]:
        print(f"seed {seed}", *failed[seed], sep="\n")
    line = f"{count} datacenters: {len(failed)} of {len(seeds)} seeds fail {list(failed)[:50] or ''}"
    findings.check(not failed, line)


def differences_of(seed: int) -> list[tuple[str, list[str]]]:
    logging.disable(logging.CRITICAL)
    return bursts(seed, 2 + seed % 2)


def check_bursts(findings: Findings, seeds: range) -> None:
    """The model has one key at a time, so bursts are checked only for equal datacenters."""
    with ProcessPoolExecutor(2) as pool:
        failed = {seed: found for seed, found in zip(seeds, pool.map(differences_of, seeds), strict=True) if found}
    for seed in list(failed)[:SHOWN]:
        print(f"seed {seed}", failed[seed][0][0], *failed[seed][0][1], sep="\n")
    findings.check(not failed, f"bursts in two and three datacenters: {len(failed)} of {len(seeds)} seeds fail")


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog=TOPIC, description=TITLE)
    parser.add_argument("--seeds", type=int, default=1000)
    parser.add_argument("--first", type=int, default=0)
    options, findings = parser.parse_known_args(argv)[0], Findings()
    check(findings, range(options.first, options.first + options.seeds), 3, tuple(KINDS))
    for count in (2, 3):  # with only keys that expire, since those have the most cases
        check(findings, range(options.first, options.first + max(1, options.seeds // 5)), count, tuple(READS))
    check_bursts(findings, range(options.first, options.first + max(1, options.seeds // 5)))
    return findings.code
