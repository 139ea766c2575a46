"""An election ends even if a vote takes longer than the first election timeout."""

import pytest

from tests.sim.log.scripts import leader_first, replica_of
from tests.sim.log.world import World


@pytest.mark.parametrize("delay_ms", [150, 220, 300])
def test_a_leader_is_elected_over_slow_links(delay_ms):
    world = World(delay_ms, 3)
    world.start()
    assert world.run(10, world.is_settled)
    leader, *others = leader_first(world)
    world.latency_us = lambda: delay_ms * 1000
    world.run(2)
    epoch = replica_of(leader).status().epoch
    leader.kill()
    assert world.run(20, lambda: all(replica_of(one).status().commit[0] > epoch for one in others))
