"""Runs the replication log's simulator over many seeds. Every run must be clean, and every mutant must be caught.

make accept TOPIC=log_seeds ARGS="--only two-racks --seeds 50"
make accept TOPIC=log_seeds ARGS="--only quorum --first 17 --seeds 1"       one run again, with its faults
"""

import argparse
import logging
import traceback
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor

from dynomite_mp.replication.log.ports import Limits
from tests.kit.one_node import Findings
from tests.sim.log import (
    absent_writers,
    busy_writers,
    copies_with_deadlines,
    disasters,
    early_expiries,
    expiring_fields,
    foundings,
    merge_histories,
    merge_matrix,
    mixed_eviction,
    mixed_levels,
    outages,
    overflows,
    power_cuts,
    renewed_keys,
    rolling_partitions,
    single_writers,
    sparse_writes,
    steady_eviction,
    wrong_clocks,
)
from tests.sim.log.mutants import MUTANTS
from tests.sim.log.runs import FAULTS, Plan, Run

TOPIC = "log_seeds"
TITLE = "simulated clusters with the replication log keep the contract, and every mutant is caught"
SHORT = "--seeds 1"
WITHOUT_CLOCK = tuple(name for name in FAULTS if name != "clock")
SHORT_LOG = Limits(log_bytes=20_000, recent_bytes=5_000)
SUSPENDED = Plan(faults=("suspend",), overlap=1)
PLANS = {
    # name: (plan, seeds)
    "quorum": (Plan(nodes_per_rack=2, clients_per_node=1), 1000),
    "one": (Plan(level="DC_ONE", overlap=1, faults=WITHOUT_CLOCK), 100),
    "two-racks": (Plan(racks=2, overlap=1, faults=WITHOUT_CLOCK), 100),  # two nodes may blame the wrong clock
    "five-racks": (Plan(racks=5, overlap=3, clients_per_node=1), 100),
    "short-log": (Plan(limits=SHORT_LOG), 100),
    "suspended": (SUSPENDED, 100),
}
MUTANT_PLANS = {
    "without fencing": SUSPENDED,  # a leader that is only paused or only partitioned steps down anyway
    "without the stored position": Plan(faults=("store_older", "store_empty"), overlap=1),
    "without reconnecting": Plan(level="DC_ONE", overlap=1, faults=("kill", "term")),
}
MUTANT_SEEDS, DISASTER_SEEDS = 200, 5000
WIDE = {
    "absent_writers": absent_writers.problems_of,
    "busy_writers": busy_writers.problems_of,
    "disasters": disasters.problems_of,
    "expiring_fields": expiring_fields.problems_of,
    "single_writers": single_writers.problems_of,
    "foundings": foundings.problems_of,
    "merge_histories": merge_histories.problems_of,
    "merge_matrix": merge_matrix.problems_of,
    "mixed_eviction": mixed_eviction.problems_of,
    "copies_with_deadlines": copies_with_deadlines.problems_of,
    "early_expiries": early_expiries.problems_of,
    "steady_eviction": steady_eviction.problems_of,
    "mixed_levels": mixed_levels.problems_of,
    "outages": outages.problems_of,
    "overflows": overflows.problems_of,
    "power_cuts": power_cuts.problems_of,
    "renewed_keys": renewed_keys.problems_of,
    "rolling_partitions": rolling_partitions.problems_of,
    "sparse_writes": sparse_writes.problems_of,
    "wrong_clocks": wrong_clocks.problems_of,
}
PARTS = [*PLANS, *WIDE, "mutants"]
SHOWN = 3


def problems_of(plan: Plan | str, seed: int) -> list[str]:
    logging.disable(logging.CRITICAL)
    if isinstance(plan, str):
        return WIDE[plan](seed)
    run = Run(plan, seed)
    try:
        run.go()
    except Exception:  # an invariant of the product, or replicas that do not recover
        run.problems.append(traceback.format_exc(-3))
    return [*run.problems[:SHOWN], f"faults: {run.events}"] if run.problems else []


def first_catch(name: str) -> str:
    """Only a wrong history or wrong data counts. A mutant that merely crashes proves nothing about the checker."""
    with MUTANTS[name]():
        for seed in range(MUTANT_SEEDS):
            found = problems_of(MUTANT_PLANS[name], seed)
            if found and not found[0].startswith("Traceback"):
                return f"seed {seed}: {found[0].splitlines()[0][:100]}"
    return ""


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog=TOPIC, description=TITLE)
    parser.add_argument("--only", choices=PARTS, nargs="+", default=PARTS)
    parser.add_argument("--seeds", type=int, help="per plan; default: 100 to 5,000")
    parser.add_argument("--short", action="store_const", dest="seeds", const=10)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--jobs", type=int, default=2)
    options = parser.parse_args(list(argv))
    findings = Findings()
    with ProcessPoolExecutor(options.jobs) as pool:
        for name in (name for name in (*PLANS, *WIDE) if name in options.only):
            plan, count = PLANS.get(name, (name, DISASTER_SEEDS))
            seeds = range(options.first, options.first + (options.seeds or count))
            runs = zip(seeds, pool.map(problems_of, [plan] * len(seeds), seeds), strict=True)
            failed: list[int] = []
            for seed, problems in runs:
                if problems:
                    failed.append(seed)
                    print(f"seed {seed}", *(problems if len(failed) <= SHOWN else ()), sep="\n", flush=True)
            findings.check(not failed, f"{name}: {len(failed)} of {len(seeds)} seeds fail {failed or ''}")
        if "mutants" in options.only:
            for name, caught in zip(MUTANTS, pool.map(first_catch, MUTANTS), strict=True):
                findings.check(caught, f"mutant {name}: {caught or f'not caught in {MUTANT_SEEDS} seeds'}")
    return findings.code
