"""Ends the leader again and again while clients at the other nodes run RPOP, INCR, EVAL and MULTI.

    make accept TOPIC=log_failover ARGS="--fault term-node --level DC_ONE --times 5"

No client may get an error, the history must keep the contract, and no client may wait longer than the fault allows.
The clients stop between two rounds, because the next victim is one of the nodes that they have asked.
"""

import argparse
import random
import time
from collections.abc import Sequence

from tests.kit.cluster import LAYOUTS, LEVELS, targets
from tests.kit.driver import Driver
from tests.kit.faults import FAULTS, Stage, running_stage
from tests.kit.history import check
from tests.kit.one_node import Findings
from tests.kit.operations import Conditions, Outcome
from tests.kit.scenarios.contract import SETTINGS, TOLERANCE_S
from tests.kit.workloads import Workloads

TOPIC = "log_failover"
TITLE = "clients at other nodes get no error when the leader ends"
SHORT = "--times 1"
ALONE = True
LONGEST_PAUSE_S = {"kill-node": 1.0, "term-node": 0.1}
KINDS = ("queues", "counters", "locks", "transactions")
BEFORE_S, AFTER_S = 0.5, 0.7  # of load around a fault


def one_round(stage: Stage, fault: str, level: str, number: int) -> tuple[int, float, list[str]]:
    """Return the number of operations, the longest of them in seconds, and what went wrong."""
    cluster = stage.cluster
    cluster.wait_leading()
    victim = cluster.leader_of(b"any")
    workloads = Workloads(number, KINDS, prefix=f"{fault}:{level}:{number}:")
    with Driver(workloads, targets(stage.others(victim)), level, rest_s=0.002) as driver:
        time.sleep(BEFORE_S)
        struck_s = driver.now_s()
        strike = FAULTS[fault](stage, victim, random.Random(number))
        time.sleep(AFTER_S)
    pause_s = max(op.end_s - op.start_s for op in workloads.history if op.end_s > struck_s)
    strike.heal()
    victim.wait_ready()
    settled_s = driver.now_s()
    driver.read_all()
    cluster.wait_equal()
    errors = [str(op) for op in workloads.history if op.outcome is not Outcome.REPLY]
    violations = check(workloads.history, Conditions(TOLERANCE_S, (), (), settled_s))
    return len(workloads.history), pause_s, [*errors, *map(str, violations)]


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog=TOPIC, description=TITLE)
    parser.add_argument("--fault", choices=LONGEST_PAUSE_S, nargs="+", default=list(LONGEST_PAUSE_S))
    parser.add_argument("--level", type=str.upper, choices=LEVELS, nargs="+", default=["DC_QUORUM", "DC_ONE"])
    parser.add_argument("--times", type=int, default=20, help="for each fault; the levels take turns")
    parser.add_argument("--short", action="store_const", dest="times", const=2)
    options = parser.parse_args(list(argv))
    findings = Findings()
    with running_stage(LAYOUTS["1x3"], replication="log", datastore_persistence="aof_everysec", **SETTINGS) as stage:
        for fault in options.fault:
            levels = options.level * options.times
            rounds = [one_round(stage, fault, levels[number], number) for number in range(options.times)]
            counts, pauses_s, wrong = zip(*rounds, strict=True)
            problems = [problem for own in wrong for problem in own]
            findings.check(not problems, f"{fault}: {len(problems)} errors and violations in {sum(counts)} operations")
            for problem in problems[:5]:
                print(problem)
            findings.goal(
                max(pauses_s) <= LONGEST_PAUSE_S[fault],
                f"{fault}: the longest pause is {max(pauses_s):.3f} s, and the median of the rounds' longest is "
                f"{sorted(pauses_s)[len(pauses_s) // 2]:.3f} s; at most {LONGEST_PAUSE_S[fault]} s",
            )
    return findings.code
