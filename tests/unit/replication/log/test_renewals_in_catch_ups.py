"""Both datacenters write a key with a deadline during a partition, and logs overflow. In the simulator."""

import pytest

from tests.sim.log.datacenters import datacenters, settled
from tests.sim.log.scripts import stored
from tests.unit.replication.log.test_catch_up import isolate, write
from tests.unit.replication.log.test_deferrals import LOG, overflow

STORIES = {
    "after the deadline": ("1 EXPIRE k 2000", "1 overflow", "2 EXPIRE k 3000", "expiry", "1 INCRBY k 10"),
    "before the deadline": ("1 EXPIRE k 2000", "1 INCRBY k 10", "1 overflow", "2 EXPIRE k 3000", "expiry"),
    "PERSIST": ("1 PERSIST k", "1 overflow", "2 EXPIRE k 3000", "expiry", "1 INCRBY k 10"),
    "the other side first": ("2 EXPIRE k 3000", "1 EXPIRE k 2000", "1 INCRBY k 10", "1 overflow", "expiry"),
}


def run(count, story):
    """Return the key's final value. Each step names its datacenter."""
    world, *machines = datacenters(count, limits=LOG)
    write(machines[0], "SET k 1 EX 9")
    settled(world)
    heal = isolate(machines[0])
    for step in story:
        number, _, text = step.partition(" ")
        if step == "expiry":
            world.run(8)
        elif text == "overflow":
            overflow(machines[int(number) - 1])
        else:
            write(machines[int(number) - 1], text)
            world.run(0.05)
    heal()
    settled(world)
    return stored(machines[0], "k")


@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.parametrize("story", STORIES.values(), ids=STORIES)
def test_a_key_that_both_sides_have_renewed_keeps_its_increment(story, count):
    assert run(count, story) == b"11"


@pytest.mark.parametrize("count", [2, 3])
def test_two_catch_ups_do_not_wait_for_each_other_over_a_renewed_key(count):
    story = "1 INCRBY k 10", "1 overflow", "2 overflow", "2 EXPIRE k 3000", "expiry", "1 INCRBY k 100"
    assert run(count, story) in (b"1", b"100", b"101")
