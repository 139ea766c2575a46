"""Runs changes of the topology in the simulator. The seed picks the change, the fault, its victim and the state.

make accept TOPIC=moves_seeds ARGS="--first 17 --seeds 1"

With `--losses`, a cluster of two racks or two datacenters loses a machine for good. 96 seeds cover all cases.
"""

import argparse
import logging
import traceback
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial

from tests.kit.one_node import Findings
from tests.sim.log.move_losses import Loss, loss_of
from tests.sim.log.move_runs import Run, plan_of

TOPIC = "moves"
TITLE = "a simulated change ends or is aborted, and keeps every write, whichever node fails in whichever state"
SHOWN = 3


def outcome_of(seed: int, *, is_loss: bool) -> tuple[bool, list[str]]:
    """Return whether the victim has reached its state, and what went wrong."""
    logging.disable(logging.CRITICAL)
    run = Loss(*loss_of(seed), seed) if is_loss else Run(plan_of(seed), seed)
    try:
        run.go()
    except Exception:  # an invariant of the product, or a change that does not end
        run.problems.append(traceback.format_exc(-3))
    return run.has_struck, run.problems[:SHOWN]


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="moves_seeds", description=TITLE)
    parser.add_argument("--seeds", type=int, default=1000)
    parser.add_argument("--short", action="store_const", dest="seeds", const=24)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--jobs", type=int, default=2)
    parser.add_argument("--losses", action="store_true")
    options = parser.parse_args(list(argv))
    seeds, failed, struck = range(options.first, options.first + options.seeds), [], 0
    with ProcessPoolExecutor(options.jobs) as pool:
        outcomes = pool.map(partial(outcome_of, is_loss=options.losses), seeds)
        for seed, (has_struck, problems) in zip(seeds, outcomes, strict=True):
            struck += has_struck
            if problems:
                failed.append(seed)
                print(f"seed {seed}: {(loss_of if options.losses else plan_of)(seed)}", *problems, sep="\n", flush=True)
    findings = Findings()
    findings.check(not failed, f"{len(failed)} of {len(seeds)} seeds fail {failed or ''}; {struck} had their fault")
    return findings.code
