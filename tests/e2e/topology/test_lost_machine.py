"""A machine is lost for good during a change. `make accept TOPIC=moves_lost` covers every state and victim."""

import pytest

from tests.kit.nodes import wait_for
from tests.kit.scenarios.lost_machine import LostMachine
from tests.kit.scenarios.moves import address, is_ready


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
