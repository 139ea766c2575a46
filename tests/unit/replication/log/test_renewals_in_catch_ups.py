"""Both datacenters write a key with a deadline during a partition, and logs overflow. In the simulator."""

from itertools import combinations

import pytest

from dynomite_mp.replication.datacenters.catch_up import CatchUp
from tests.sim.log.datacenters import datacenters, settled
from tests.sim.log.runs import partition
from tests.sim.log.scripts import stored
from tests.unit.replication.log.test_catch_up import isolate, leader, write
from tests.unit.replication.log.test_deferrals import LOG, overflow

STORIES = {
    "after the deadline": ("1 EXPIRE k 2000", "1 overflow", "2 EXPIRE k 3000", "expiry", "1 INCRBY k 10"),
    "before the deadline": ("1 EXPIRE k 2000", "1 INCRBY k 10", "1 overflow", "2 EXPIRE k 3000", "expiry"),
    "PERSIST": ("1 PERSIST k", "1 overflow", "2 EXPIRE k 3000", "expiry", "1 INCRBY k 10"),
    "the other side first": ("2 EXPIRE k 3000", "1 EXPIRE k 2000", "1 INCRBY k 10", "1 overflow", "expiry"),
}


def run(count, story, on_heal=lambda world: None):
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
    on_heal(world)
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


@pytest.fixture(params=["page first", "entries first"])
def order(request, monkeypatch):
    """Whether the source merges the other side's entries before it reads the page."""

    def delay_catch_ups(world):
        with monkeypatch.context() as patch:
            patch.setattr(CatchUp, "next_job", lambda _: None)
            world.run(1 if request.param == "entries first" else 0)

    return delay_catch_ups


INCREMENTS = {0: "1 INCRBY k 10", 1: "2 INCRBY k 100", 4: "2 INCRBY k 1000", 6: "1 INCRBY k 10000"}
SOME_INCREMENTS = [places for size in (1, 2, 3) for places in combinations(INCREMENTS, size)]


@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.parametrize("places", SOME_INCREMENTS, ids=str)
def test_a_key_whose_renewal_is_in_a_log_keeps_what_the_renewal_has_found(places, count, order):
    steps = {2: "2 EXPIRE k 3000", 3: "1 overflow", 5: "expiry"} | {at: INCREMENTS[at] for at in places}
    assert run(count, [steps[at] for at in sorted(steps)], order).endswith(b"1")


def test_the_source_repeats_a_logged_write_that_has_expired_there(order):
    assert run(2, ("1 overflow", "1 INCRBY k 10", "2 EXPIRE k 3000", "expiry"), order) == b"11"


LIVES = {
    "counter": (("INCR k", "EXPIRE k 4"), "INCR k", "INCR k", b"1"),
    "SET": (("SET k old EX 4",), "APPEND k 2", "SET k new", b"new"),
    "SET NX": (("SET k old EX 4",), "APPEND k 2", "SET k new NX", b"new"),
    "APPEND": (("APPEND k old", "EXPIRE k 4"), "APPEND k 2", "APPEND k new", b"new"),
}


@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.parametrize("life", LIVES.values(), ids=LIVES)
def test_a_key_that_its_only_writer_has_created_again_replaces_the_expired_one(life, count, monkeypatch):
    first, change, again, expected = life
    world, writer, *others = datacenters(count, limits=LOG)
    write(writer, *first)
    world.run(0.5)
    heal = partition(world, [writer.member])
    write(writer, change)
    world.run(2.3)
    for machine in (writer, others[0]):
        overflow(machine)
    write(writer, again)
    heal()
    with monkeypatch.context() as patch:  # the writer copies the result of the others' catch-ups
        patch.setattr(leader(writer).exchange.catch_up, "next_job", lambda: None)
        world.run(1.5)
    settled(world)
    assert stored(writer, "k") == expected
