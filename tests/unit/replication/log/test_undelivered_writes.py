"""A datacenter without persistence restarts empty. In the simulator."""

import pytest

from dynomite_mp.replication.log.ports import Limits
from tests.sim.log.damages import empty_datastore
from tests.sim.log.datacenters import datacenters, settled
from tests.sim.log.scripts import stored
from tests.unit.replication.log.test_catch_up import isolate, write
from tests.unit.replication.log.test_emptied_caches import restart


def reports_loss(world):
    return any(one.copy.ballot.reports_loss for own in world.machines.values() for one in own.node.replicas.values())


@pytest.mark.parametrize("racks", [1, 3])
@pytest.mark.parametrize("restarts", [1, 2])
@pytest.mark.parametrize("has_written", [False, True])
def test_only_writes_that_no_datacenter_has_are_reported(racks, restarts, has_written):
    world, one, other = datacenters(racks=racks, limits=Limits(is_cache=True))
    write(one, "SET key old")
    write(other, "SET remote v")
    settled(world)
    # After two restarts in one outage, no log shows whether the first one had unsent writes.
    heal = isolate(other) if has_written or restarts == 1 else lambda: None
    write(one, *["DEL key"] * has_written)
    for _ in range(restarts):
        restart([own for own in world.machines.values() if own.datacenter == one.datacenter], empty_datastore)
        world.run(6)
    heal()
    world.run(3)
    settled(world)
    assert (stored(one, "key"), reports_loss(world)) == (b"old", has_written)


def test_a_third_datacenter_with_the_writes_prevents_the_report():
    world, one, other, _ = datacenters(3, limits=Limits(is_cache=True))
    write(one, "SET key old")
    settled(world)
    heal = isolate(other)
    write(one, "SET key new")
    world.run(1)
    restart([one], empty_datastore)
    heal()
    world.run(3)
    settled(world)
    assert (stored(one, "key"), stored(other, "key"), reports_loss(world)) == (b"new", b"new", False)
