"""Datacenters that run in an old generation for longer than their logs reach, or meet there. In the simulator."""

import pytest

from dynomite_mp.replication.log.ports import Limits
from tests.sim.log.moves import MovingWorld
from tests.sim.log.runs import ask
from tests.unit.replication.log.test_restored_datacenters import apart, expected, settle, start, stop


def write(machine, *texts):
    for text in texts:
        assert isinstance(ask(machine, *text.split(), level="DC_QUORUM"), bytes | int), text


def copy_of(machine):
    return {machine: (machine.store.snapshot(), machine.files(), machine.stored)}


def set_aside_in(world):
    return [one[1] for one in world.counts if one[0] in ("set aside", "set aside as a conflict")]


def restore(world, copies):
    """Start the copies without a link to the other nodes, and return what heals that."""
    for machine in copies:
        stop(world, machine.datacenter)
    heal = apart(world, copies)
    start(copies, copies, with_position=True)
    world.run(6)
    return heal


@pytest.mark.parametrize("filler", [0, 12], ids=["the log has all", "the table has the rest"])
def test_what_two_restored_datacenters_copy_from_each_other_undoes_no_write(filler):
    world = MovingWorld(1, 1, remote=[(1, 1), (1, 1)], delay_ms=10, limits=Limits(log_bytes=9000, recent_bytes=500))
    world.start()
    first, second, third = world.members
    write(first, "SET seed 1")
    settle(world)
    copies = copy_of(third)
    write(first, "SET set old", "SET deleted old", "SET created old", "DEL created")
    settle(world)
    copies |= copy_of(second)
    world.change(add=[("dc1", "r0")])
    settle(world)
    write(first, "SET set new", "DEL deleted", "SET created new", "INCRBY count 10")
    wanted = settle(world)
    heal = restore(world, copies)
    assert third.store.keys.get(b"set") == b"old"
    write(third, "SET own v", *[f"SET filler {'x' * 1000}"] * filler, "DEL filler", "INCR count")
    heal()
    assert settle(world) == wanted | {b"own": b"v", b"count": b"11"}
    assert set_aside_in(world) == []


@pytest.mark.parametrize("has_overflowed", [False, True], ids=["the table names them", "it has overflowed too"])
def test_the_writes_that_an_old_log_has_dropped_are_merged_or_set_aside(has_overflowed):
    world = MovingWorld(1, 1, remote=[(1, 1)], delay_ms=10, limits=Limits(log_bytes=3000, recent_bytes=500))
    world.start()
    first, second = world.members
    write(first, *[f"SET old {'x' * 500}"] * 5)
    settle(world)
    copies = copy_of(second)
    world.change(add=[("dc1", "r0")])
    settle(world)
    heal = restore(world, copies)
    added = expected(added=b"v") | {b"%d%b" % (number, b"k" * 200): b"v" for number in range(40 * has_overflowed)}
    for text in (*(f"SET {key.decode()} v" for key in added), *[f"SET filler {'x' * 1000}"] * 8):
        write(second, text)
        world.run(0.3)
    heal()
    keys, saved = settle(world), b"".join(set_aside_in(world))
    missing = added.keys() - keys.keys()
    assert (bool(missing), bool(saved)) == (has_overflowed, has_overflowed)
    assert [key for key in missing if key not in saved] == []
