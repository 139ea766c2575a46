"""A few seeds of the replication log under random faults. `make accept TOPIC=log_seeds` runs many."""

import pytest

from tests.sim.log.runs import FAULTS, Plan, Run

WITHOUT_CLOCK = tuple(name for name in FAULTS if name != "clock")
PLANS = {
    "quorum": Plan(),
    "quorum, two nodes a rack": Plan(nodes_per_rack=2, clients_per_node=1),
    "one": Plan(level="DC_ONE", overlap=1, faults=WITHOUT_CLOCK),
}


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("name", PLANS)
def test_the_history_keeps_the_contract_and_the_replicas_are_equal(name, seed):
    run = Run(PLANS[name], seed).go()
    assert len(run.workloads.history) > 100
    assert run.problems == [], run.events
