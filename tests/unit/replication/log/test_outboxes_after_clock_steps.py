"""A SET in an outbox undoes no later write, although the clock that has stamped it was set back since."""

import pytest

from tests.sim.log.runs import ask, differences, partition, settle, started
from tests.sim.log.scripts import leader_first, stored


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
