"""A RENAME in one datacenter and a write of its key in another, in the simulator."""

from itertools import product
from random import Random

import pytest

from tests.sim.log.datacenters import datacenters, settled
from tests.sim.log.runs import FAULTS, partition, send
from tests.sim.log.scripts import stored
from tests.unit.replication.log.test_catch_up import SHORT_LOG, isolate, overflow, write

pytestmark = pytest.mark.usefixtures("both_kinds_of_entries")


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


COMMANDS = {"S": "SET {key} {name}", "R": "RENAME {key}{name} {key}", "A": "APPEND {key} {name}"}


def three_writes(seed):
    """Each datacenter writes each key, less than a round trip after the one before it."""
    rng, delay_ms = Random(seed), (10, 40)[seed % 2]
    world, *machines = datacenters(3, seed=seed, delay_ms=delay_ms)
    keys = {"{" + "".join(kinds) + "}": kinds for kinds in product(COMMANDS, repeat=3)}
    write(machines[0], *(f"SET {key}{name} old{name}" for key in keys for name in ("", "a", "b", "c")))
    settled(world)
    for key, kinds in keys.items():
        delay_us = rng.randrange(60_000)
        for machine, kind, name in zip((machines[1], machines[0], machines[2]), kinds, "abc", strict=True):
            delay_us += rng.randrange(7000, delay_ms * 1000 + 8000)
            words = tuple(COMMANDS[kind].format(key=key, name=name).encode().split())
            world.at(delay_us, send, machine, words, "DC_QUORUM", lambda *_: None)
    return world, machines, keys, rng.random() * 4 * delay_ms / 1000


@pytest.mark.parametrize("seed", range(8))
def test_no_datacenter_answers_with_a_value_that_is_missing_the_latest_write(seed):
    world, machines, keys, _ = three_writes(seed)
    world.run(0.3)
    settled(world)
    assert [key for key in keys if not stored(machines[0], key).endswith(b"c")] == []


@pytest.mark.parametrize("seed", [*range(8), 52, 57, 76])
def test_the_survivors_become_equal_if_a_datacenter_is_lost_during_a_conflict(seed):
    world, (lost, one, other), keys, delay_s = three_writes(seed)
    world.run(0.06 + delay_s)
    lost.kill()
    world.run(8)
    assert [key for key in keys if stored(one, key) != stored(other, key)] == []


@pytest.mark.parametrize(
    "earlier", [["SET {k} lock PX 1000"], ["PEXPIRE {k} 1000", "APPEND {k} x"]], ids=["set", "expire"]
)
@pytest.mark.parametrize("overflows", [False, True])
def test_an_earlier_write_that_has_expired_does_not_delete_a_result(earlier, overflows):
    world, one, other = datacenters(2, limits=SHORT_LOG)
    write(one, "SET {k} old", "SET {k}new new")
    settled(world)
    heal = isolate(other)
    write(other, *earlier)
    world.run(0.1)
    write(one, "RENAME {k}new {k}")
    world.run(2)
    overflow(*[other] * overflows)
    heal()
    settled(world)
    assert stored(one, "{k}") == stored(other, "{k}") == b"new"


def test_a_later_write_survives_while_the_writer_of_a_rename_is_down():
    world, one, other, third = datacenters(3)
    write(one, "SET {k} old", "SET {k}new new")
    settled(world)
    heal = isolate(other)
    write(one, "RENAME {k}new {k}")
    world.run(0.1)
    write(other, "APPEND {k} +")
    world.run(2)
    restart = FAULTS["kill"](world, one)
    heal()
    world.run(5)
    restart()
    settled(world)
    assert stored(third, "{k}").endswith(b"+")
