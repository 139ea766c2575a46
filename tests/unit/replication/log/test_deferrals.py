"""Keys that two datacenters have written, when both logs have overflowed. In the simulator."""

from itertools import permutations

import pytest

from dynomite_mp.replication.log.ports import Limits
from tests.sim.log.datacenters import call, datacenters, settled
from tests.sim.log.scripts import stored
from tests.unit.replication.log.test_catch_up import isolate, leader, write

LOG = Limits(log_bytes=30_000, recent_bytes=1500)


def overflow(machine):
    log = leader(machine)._copy.log
    last = log.last
    write(machine, *[f"SET filler:{machine.datacenter} {'x' * 2000}"] * 30)
    machine.world.run(2.2)
    assert log.first > last


@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.parametrize("sides", [(0,), (1,), (0, 1)], ids=["dc1", "dc2", "both"])
@pytest.mark.parametrize("seed", range(3))
def test_writes_that_are_still_in_one_log_are_repeated_whichever_side_merges_first(seed, sides, count):
    world, one, *others = datacenters(count, limits=LOG, seed=seed)
    pairs = [((one, others[0])[side], (others[0], one)[side], f"n{side}", f"s{side}") for side in sides]
    for _, late, counter, _ in pairs:
        write(late, f"INCR {counter}")
    settled(world)
    heal = isolate(one)
    for early, _, counter, members in pairs:
        write(early, *[f"INCR {counter}"] * 10, f"SADD {members} early")
    overflow(one)
    overflow(others[0])
    for _, late, counter, members in pairs:
        write(late, f"INCR {counter}", f"SADD {members} late")
    heal()
    settled(world)
    for machine in (one, *others):
        for _, _, counter, members in pairs:
            assert stored(machine, counter) == b"12"
            assert call(machine, "SCARD", members) == 2


def test_the_later_value_wins_if_neither_log_has_the_writes():
    world, one, other = datacenters(2, limits=LOG)
    heal = isolate(one)
    write(one, "INCRBY n 10")
    world.run(0.1)
    write(other, "INCR n")
    overflow(one)
    overflow(other)
    heal()
    settled(world)
    assert stored(one, "n") == stored(other, "n") == b"1"


@pytest.mark.parametrize("has_created", [False, True], ids=["new keys", "it has created the keys"])
@pytest.mark.parametrize("seed", range(3))
def test_a_datacenter_that_has_copied_one_side_leaves_the_conflict_to_the_writers(seed, has_created):
    world, *machines = datacenters(3, limits=LOG, seed=seed)
    pairs = [(early, late, f"{early.datacenter}-{late.datacenter}") for early, late in permutations(machines, 2)]
    for early, late, key in pairs if has_created else ():
        write(next(one for one in machines if one not in (early, late)), f"SET {key} 0")
    settled(world)
    heals = list(map(isolate, machines))
    for early, _, key in pairs:
        write(early, f"INCRBY {key} 10")
    for machine in machines:
        overflow(machine)
    for _, late, key in pairs:
        write(late, f"INCR {key}")
    for heal in heals:
        heal()
    settled(world)
    assert {stored(machine, key) for machine in machines for _, _, key in pairs} == {b"11"}
