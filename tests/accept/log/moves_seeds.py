"""Runs changes of the topology in the simulator. The seed picks the change, the fault, its victim and the state.

make accept TOPIC=moves_seeds ARGS="--first 17 --seeds 1"

With `--losses`, a cluster of two racks or two datacenters loses a machine for good. 96 seeds cover all cases.
With `--disasters`, any number of nodes in up to three datacenters fail, and the logs overflow.
`--datacenters` is the same with two or three datacenters in every seed. Most are small, so it is four times as fast.
"""

import argparse
import gc
import logging
import traceback
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from typing import Any

from tests.kit.one_node import Findings
from tests.sim.log.move_disasters import MovingDisaster
from tests.sim.log.move_losses import Loss, loss_of
from tests.sim.log.move_runs import Run, plan_of

TOPIC = "moves"
TITLE = "a simulated change ends or is aborted, and keeps every write, whichever node fails in whichever state"
SHORT = "--seeds 4"
SHOWN = 3
GC_THRESHOLD = 100_000  # a run makes many short-lived objects, and the default costs a seventh of its time
RUNS: dict[str, Callable[[int], Any]] = {
    "faults": lambda seed: Run(plan_of(seed), seed),
    "losses": lambda seed: Loss(*loss_of(seed), seed),
    "disasters": MovingDisaster,
    "datacenters": partial(MovingDisaster, has_remote=True),
}


def outcome_of(seed: int, *, kind: str) -> tuple[bool, list[str]]:
    """Return whether the victim has reached its state, and what went wrong with what has happened."""
    logging.disable(logging.CRITICAL)
    run = RUNS[kind](seed)
    try:
        run.go()
    except Exception:  # an invariant of the product, or a change that does not end
        run.problems.append(traceback.format_exc(-3))
    events = run.events if isinstance(run, MovingDisaster) else [str((loss_of if kind == "losses" else plan_of)(seed))]
    return run.has_struck, [*run.problems[:SHOWN], *events] if run.problems else []


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="moves_seeds", description=TITLE)
    parser.add_argument("--seeds", type=int, default=1000)
    parser.add_argument("--short", action="store_const", dest="seeds", const=24)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--jobs", type=int, default=2)
    parser.add_argument("--losses", action="store_const", dest="kind", const="losses", default="faults")
    parser.add_argument("--disasters", action="store_const", dest="kind", const="disasters")
    parser.add_argument("--datacenters", action="store_const", dest="kind", const="datacenters")
    options = parser.parse_args(list(argv))
    seeds, failed, struck = range(options.first, options.first + options.seeds), [], 0
    with ProcessPoolExecutor(options.jobs, initializer=gc.set_threshold, initargs=(GC_THRESHOLD,)) as pool:
        outcomes = pool.map(partial(outcome_of, kind=options.kind), seeds)
        for seed, (has_struck, problems) in zip(seeds, outcomes, strict=True):
            struck += has_struck
            if problems:
                failed.append(seed)
                print(f"seed {seed}:", *problems, sep="\n", flush=True)
    findings = Findings()
    findings.check(not failed, f"{len(failed)} of {len(seeds)} seeds fail {failed or ''}; {struck} had their fault")
    return findings.code
