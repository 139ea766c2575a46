"""A sole replica's log loses its last entry, and its datastore keeps that transaction. In the simulator."""

import pytest

from tests.sim.log.datacenters import datacenters, settled
from tests.sim.log.scripts import stored
from tests.unit.replication.log.test_catch_up import SHORT_LOG, isolate, overflow, write


@pytest.mark.parametrize("is_trimmed", [False, True], ids=["whole log", "trimmed log"])
@pytest.mark.parametrize("is_written_again", [False, True], ids=["once", "again"])
@pytest.mark.parametrize("has_arrived", [False, True], ids=["unsent", "sent"])
def test_its_increment_counts_once(has_arrived, is_written_again, is_trimmed):
    world, one, other = datacenters(limits=SHORT_LOG)
    heal = None if has_arrived else isolate(one)
    write(one, "INCR n")
    world.run(0.12)
    one.kill()
    (disk,) = one.disks.values()
    disk.logs["entries"].truncate(disk.logs["entries"].last - 1)
    one.has_crashed = True
    heal = heal or isolate(one)
    one.start()
    world.run(3)
    write(one, *["INCR n"] * is_written_again)
    overflow(*[one] * is_trimmed)
    heal()
    settled(world)
    assert stored(one, "n") == stored(other, "n") == b"%d" % (1 + is_written_again)
