"""A shard skips a later write that has no merge rule, and the link fails before the writer's value arrives."""

from random import Random

import pytest

from tests.sim.log.datacenters import datacenters, settled
from tests.sim.log.overflows import LIMITS
from tests.sim.log.runs import partition
from tests.sim.log.scripts import stored
from tests.unit.replication.log.test_catch_up import leader, write
from tests.unit.replication.log.test_deferrals import LOG, overflow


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


@pytest.mark.parametrize("away_s", [1, 9], ids=["entries", "catch-up"])
@pytest.mark.parametrize(
    ("first", "early", "late", "expected"),
    [("RPUSH k a b", "LTRIM k 1 -1", "LPUSH k L", ([b"L", b"a", b"b"], [b"L", b"b"])),
     ("RPUSH k a b c", "LTRIM k 1 -1", "LTRIM k 1 -1", ([b"b", b"c"],)),
     ("SET k old", "APPEND k E", "APPEND k L", (b"oldL",))],
)  # fmt: skip
def test_a_third_datacenter_repeats_no_write_that_has_lost(first, early, late, expected, away_s):
    world, earlier, third, later = datacenters(3)
    write(earlier, first)
    settled(world)
    connect_third, connect = (partition(world, [later.member], [one.member]) for one in (third, earlier))
    write(earlier, early)
    world.run(0.2)
    write(later, late)
    connect_earlier = partition(world, [earlier.member], [third.member])
    world.run(2.5)
    connect_third()
    world.run(away_s)
    connect()
    connect_earlier()
    settled(world)
    assert stored(later, "k") in expected


@pytest.mark.parametrize("side", [0, 1], ids=["the pusher's log", "the trimmer's log"])
@pytest.mark.parametrize("silence_s", [0, 2.2])
@pytest.mark.parametrize("seed", range(3))
def test_an_earlier_trim_does_not_undo_a_push_after_an_overflow(seed, silence_s, side):
    world, pusher, trimmer = datacenters(2, limits=LOG, seed=seed)
    write(pusher, "RPUSH k a b")
    settled(world)
    heal = partition(world, [pusher.member])
    world.run(silence_s)
    write(trimmer, "LTRIM k 1 -1")
    world.run(0.2)
    write(pusher, "LPUSH k L")
    overflow((pusher, trimmer)[side])
    heal()
    settled(world)
    assert stored(pusher, "k")[0] == b"L"
