"""Leaders and deadlines while the clocks step one by one."""

import pytest

from tests.sim.log.runs import ask, started
from tests.sim.log.scripts import leader_first, replica_of
from tests.unit.replication.log.test_recovery import QUORUM


@pytest.mark.parametrize("step_s", [120, -120])
def test_a_datacenter_whose_clocks_all_step_keeps_one_leader_and_counts_by_its_clock(step_s):
    world = started(racks=2, remote=[(2, 1)])
    world.run(1)
    machines = [world.machines[one] for one in world.shards[0].members]
    for machine in machines:
        machine.clock_offset_us = step_s * 1_000_000
        world.run(2)
    world.run(3)
    elections = world.counts["log_elections"]
    world.run(6)
    assert world.counts["log_elections"] == elections
    assert [ask(one, "INCR", "n", **QUORUM) for one in machines] == [1, 2]
    assert [replica_of(one).clock_ahead_ms() for one in machines] == [0, 0]


@pytest.mark.parametrize("step_s", [120, -120])
def test_the_leader_that_executes_a_set_makes_its_deadline_while_clocks_differ(step_s):
    world = started()
    leader, first, second = leader_first(world)
    first.clock_offset_us = step_s * 1_000_000
    world.run(2)
    second.clock_offset_us = first.clock_offset_us
    assert world.run(2, lambda: not replica_of(leader).status().can_lead, every_us=0)
    assert ask(first, "SET", "k", "v", "PX", 100_000) == b"OK"
    leader.clock_offset_us = first.clock_offset_us
    world.run(2)
    assert 90_000 < ask(first, "PTTL", "k", **QUORUM) <= 100_000
