"""A SET in an outbox undoes no later write, although the clock that has stamped it was set back since."""

import pytest

from tests.sim.log.runs import ask, differences, partition, settle, started
from tests.sim.log.scripts import conflicts_in, leader_first, stored


@pytest.mark.parametrize(("step_s", "reboots"), [(0, False), (0, True), (3, False), (600, False), (600, True)])
def test_later_writes_stay(step_s, reboots):
    world = started()
    leader, away, _ = leader_first(world)
    heal, keys = partition(world, [away.member]), ["earlier", "set", "deleted", "counter"]
    assert [ask(away, "SET", key, 1) for key in keys] == [b"OK"] * 4
    away.kill()
    heal()
    for machine in world.machines.values():
        machine.clock_offset_us = -step_s * 1_000_000
    world.run(2)
    for command in "SET set new", "SET deleted x", "DEL deleted":
        ask(leader, *command.split())
    assert ask(leader, "INCRBY", "counter", 10) == 10
    world.run(3)
    world.limits = world.limits._replace(machine_boot=int(reboots))
    away.start()
    settle(world)
    assert [stored(leader, key) for key in keys] == [b"1", b"new", None, b"11"] and not differences(world)


def set_and_kill(machine, value, step_s=0, before=lambda: None):
    heal = partition(machine.world, [machine.member])
    before()
    assert ask(machine, "SET", "k", value) == b"OK"
    machine.kill()
    heal()
    for one in machine.world.machines.values():
        one.clock_offset_us -= step_s * 1_000_000
    machine.world.run(2)


def test_a_set_that_loses_to_a_write_from_before_the_step_is_set_aside():
    world = started()
    leader, away, _ = leader_first(world)
    set_and_kill(away, "later", 3, lambda: ask(leader, "SET", "k", "earlier", level="DC_QUORUM"))
    away.start()
    settle(world)
    assert b"later" in stored(leader, "k") + conflicts_in(world)


def test_the_later_of_two_outboxes_wins():
    world = started()
    leader, first, second = leader_first(world)
    set_and_kill(first, "earlier", 30)
    set_and_kill(second, "later")
    for machine in first, second:
        machine.start()
        world.run(3)
    settle(world)
    assert stored(leader, "k") == b"later"
