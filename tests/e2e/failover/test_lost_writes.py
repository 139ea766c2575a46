"""Short forms of the acceptance scripts about lost writes."""

import pytest

from tests.kit.one_node import Findings
from tests.kit.scenarios import hint_log, node_outage, remote_datacenter

SHORT = ("killed", "killed, replication process of the coordinator killed meanwhile")


@pytest.mark.parametrize("outage", [one for one in node_outage.OUTAGES if one.name in SHORT], ids=lambda one: one.name)
def test_a_replica_that_was_away_has_everything_when_it_is_back(outage: node_outage.Outage) -> None:
    with node_outage.running_stage() as stage:
        report = node_outage.run(stage, outage, 400.0, 1.5, warm_s=0.3)
    assert report.acknowledged > 400
    assert not report.problems
    assert not report.errors, report.table


def test_a_datacenter_gets_what_it_missed() -> None:
    findings = Findings()
    with node_outage.running_stage(remote_datacenter.LAYOUT) as stage:
        remote_datacenter.fan_out_killed(stage.cluster, findings, 300.0, 1.0)
    assert findings.code == 0


def test_a_full_log_is_said_and_stops_no_client() -> None:
    findings = Findings()
    hint_log.past_the_bound(findings, 600)
    assert findings.code == 0
