"""A node, or its datastore, that is killed or stopped: the clients of another node of its rack notice nothing."""

from collections.abc import Iterator

import pytest

from tests.kit.faults import Stage
from tests.kit.scenarios.failover import CASES, Case, run, running_stage


@pytest.fixture(scope="module")
def stage() -> Iterator[Stage]:
    """Deadlines within the outage, so that a client that were kept waiting for a stopped node would get an error."""
    with running_stage(timeout=4000) as running:
        yield running


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_clients_notice_nothing(stage: Stage, case: Case) -> None:
    outage_s = 4.5 if case.fault.startswith("pause") else 2.0
    report = run(stage, case, rate_per_s=600, outage_s=outage_s, warm_s=0.5, after_s=0.7)
    stage.cluster.wait_connected()
    assert report.result.acknowledged > 500
    assert not report.details()
