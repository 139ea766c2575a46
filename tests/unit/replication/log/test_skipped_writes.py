"""A shard skips a later write that has no merge rule, and the link fails before the writer's value arrives."""

from random import Random

import pytest

from tests.sim.log.datacenters import datacenters, settled
from tests.sim.log.overflows import LIMITS
from tests.sim.log.runs import partition
from tests.sim.log.scripts import stored
from tests.unit.replication.log.test_catch_up import leader, write


@pytest.mark.parametrize("start", ["x", "x" * 5000], ids=["small", "offered"])
@pytest.mark.parametrize("seed", range(4))
def test_a_copy_in_a_third_datacenter_does_not_undo_the_later_write(seed, start):
    rng = Random(seed)
    world, earlier, third, later = datacenters(3, limits=LIMITS, seed=seed)
    write(earlier, f"SET k {start}")
    settled(world)
    connect_third, connect = (partition(world, [later.member], [one.member]) for one in (third, earlier))
    write(earlier, "APPEND k A")
    world.run(2.2)
    write(later, "APPEND k D")
    origin, number = leader(later).exchange.origin, leader(later)._copy.log.number_of(leader(later).exchange.last_sent)
    connect()
    assert world.run(5, lambda: leader(earlier)._copy.origins[origin] >= number, every_us=0)
    connect = partition(world, [later.member], [earlier.member])
    earlier.kill()
    earlier.start()
    world.run(5)
    for _ in range(30):
        write(rng.choice((earlier, third)), f"SET filler {'x' * 2000}")
    for heal in (connect, connect_third):
        world.at(rng.choice((0, 30_000, 300_000, 3_000_000)), heal)
    world.run(3.1)
    settled(world)
    assert stored(later, "k") == f"{start}D".encode()
