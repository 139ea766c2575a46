"""The short form of `make accept TOPIC=contract`, without faults."""

import pytest

from tests.kit.cluster import LAYOUTS
from tests.kit.faults import running_stage
from tests.kit.operations import Outcome
from tests.kit.scenarios.contract import SETTINGS, Plan, run

WORKLOADS = ("registers", "counters", "queues", "hashes", "transactions")  # those without a duration to assert


@pytest.mark.parametrize("level", ["DC_QUORUM", "DC_ONE"])
def test_clients_at_all_nodes_get_a_valid_history(level):
    with running_stage(LAYOUTS["1x3"], **SETTINGS) as stage:
        stage.cluster.wait_leading()
        report = run(stage, Plan(1.5, level, workloads=WORKLOADS, longest_fault_s=0.5, calm_s=0.1))
    assert sum(op.outcome is Outcome.REPLY for op in report.history) > 50
    assert [*map(str, report.violations), *report.stuck, *report.differences] == []
