"""Loses a machine for good in each state of a topology change, with two racks and with two datacenters.

make accept TOPIC=moves_lost ARGS="--shape racks --state switching --victim old-owner"
"""

import argparse
import itertools
import traceback
from collections.abc import Sequence

from tests.kit.one_node import Findings
from tests.kit.scenarios import moves
from tests.kit.scenarios.lost_machine import SHAPES, STATES, VICTIMS, LostMachine

TOPIC = "moves"
TITLE = "`recover` ends a change that has lost a machine in any state, and no acknowledged quorum write is lost"
SHORT = "--shape racks --state switching --victim old-owner"


def outcome_of(shape: str, state: str, victim: str) -> tuple[bool, str]:
    with moves.own_nodes() as nodes:
        try:
            case = LostMachine(nodes, shape, victim)
            case.lose(state)
            shown = case.wait_shown().splitlines()[0]
            case.declare_lost()
            case.replace()
        except AssertionError:
            return False, traceback.format_exc(-3)
    return True, f"{len(case.values)} keys stay; `recover` showed: {shown}"


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="moves_lost", description=TITLE)
    parser.add_argument("--shape", choices=SHAPES, action="append")
    parser.add_argument("--state", choices=STATES, action="append")
    parser.add_argument("--victim", choices=VICTIMS, action="append")
    options, findings = parser.parse_args(list(argv)), Findings()
    for case in itertools.product(options.shape or SHAPES, options.state or STATES, options.victim or VICTIMS):
        is_good, text = outcome_of(*case)
        findings.check(is_good, f"{', '.join(case)}: {text}")
    return findings.code
