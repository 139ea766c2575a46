"""A machine is lost for good during a change. `make accept TOPIC=moves_lost` covers every state and victim."""

import pytest

from tests.kit.nodes import wait_for
from tests.kit.scenarios.lost_machine import LostMachine, replace_machine, wait_healthy
from tests.kit.scenarios.moves import QUICK, address, change, crash, fill, is_ready, read, start_waiting, started


@pytest.mark.slow
def test_recover_ends_a_pause_that_has_lost_one_of_two_racks(nodes):
    case = LostMachine(nodes, "racks", "other-replica")
    case.lose("switching")
    wait_for(lambda: not is_ready(case.survivor), 60)
    assert "cannot learn the outcome" in str(case.survivor.call("get", "filler:1"))
    lines = case.wait_shown().splitlines()
    assert lines[:2] == ["topology change: it cannot finish switching", f"  waits for {address(case.victim)}"]
    case.declare_lost()
    wait_for(lambda: is_ready(case.survivor), 60)


@pytest.mark.slow
def test_a_machine_that_is_replaced_with_its_file_from_before_a_change_becomes_healthy(nodes):
    first, second = started(nodes, {"dc1": {"r1": 1, "r2": 1}}, **QUICK)
    values = fill(first, 100)
    change(first, add=start_waiting(nodes, first, [("dc1", "r1")]))
    crash(first)
    replace_machine(first)
    wait_healthy(second)
    wait_healthy(first)
    assert read(first, list(values)) == values
