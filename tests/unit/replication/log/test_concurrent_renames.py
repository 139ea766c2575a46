"""A RENAME in one datacenter and a write of its key in another, in the simulator."""

from random import Random

import pytest

from tests.sim.log.datacenters import datacenters, settled
from tests.sim.log.runs import FAULTS, partition
from tests.sim.log.scripts import stored
from tests.unit.replication.log.test_catch_up import isolate, write


@pytest.mark.parametrize("earlier", ["SET {k} old", "DEL {k}", "INCR {k}", "EXPIRE {k} 900"])
@pytest.mark.parametrize("seed", range(4))
def test_a_later_rename_wins_after_a_short_link_failure(earlier, seed):
    world, one, other, third = datacenters(3, seed=seed)
    write(one, "SET {k} 1", "SET {k}new new")
    settled(world)
    heal = partition(world, [third.member])
    write(third, earlier)
    world.run(0.2)
    write(one, "RENAME {k}new {k}")
    world.run(Random(seed).uniform(0.2, 0.8))
    heal()
    settled(world)
    assert {stored(machine, "{k}") for machine in (one, other, third)} == {b"new"}


@pytest.mark.parametrize("later", ["EXPIRE {k} 900", "INCRBY {k} 0"])
def test_a_write_behind_a_rename_does_not_hide_it_from_a_catch_up(later):
    world, one, other = datacenters(2)
    write(one, "SET {k}new 7")
    settled(world)
    keys, disks = other.store.snapshot(), other.files()
    write(other, "SET {k} 1", *(f"SET lost{number} v" for number in range(100)))
    settled(world)
    restart, heal = FAULTS["kill"](world, other), isolate(other)
    other.store.keys = keys
    other.restore(disks)
    restart()
    write(other, "RENAME {k}new {k}", later)
    heal()
    settled(world)
    assert stored(one, "{k}") == stored(other, "{k}") == b"7"


@pytest.mark.parametrize("is_rename_later", [False, True])
@pytest.mark.parametrize("delay_s", [0.3, 0.6, 1.0, 1.5])
def test_the_survivors_become_equal_if_the_last_entries_of_a_lost_datacenter_arrive_late(delay_s, is_rename_later):
    world, one, other, third = datacenters(3)
    write(one, "SET {k} 1", "SET {k}new 70")
    settled(world)
    world.stall([one.member], [third.member], delay_s + 0.3)
    first, second = ("INCR {k}", "RENAME {k}new {k}")[:: 1 if is_rename_later else -1]
    write(one, first)
    world.run(0.2)
    one.kill()
    write(third, second)
    world.run(10)
    assert stored(other, "{k}") == stored(third, "{k}")
    assert stored(other, "{k}") in ((b"70",) if is_rename_later else (b"2", b"71"))
