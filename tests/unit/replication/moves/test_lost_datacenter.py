"""A change that removes a lost datacenter switches only when the others have the same writes of it."""

import pytest

from tests.sim.log import runs
from tests.sim.log.moves import MovingWorld, described

KEYS = 10


@pytest.mark.parametrize("nodes", [1, 2])
def test_the_survivors_copy_the_last_writes_before_the_switch(nodes):
    world = MovingWorld(1, 1, remote=((1, nodes), (1, 1)), delay_ms=10)
    world.start()
    assert world.run(10, world.is_settled), described(world)
    _, *behind, lost = sorted(world.members, key=lambda one: one.datacenter)
    for number in range(KEYS):
        assert runs.ask(lost, "SET", f"gone{number}", "v") == b"OK"
    assert world.run(10, world.is_settled), described(world)
    for machine in behind:
        machine.kill()
    for number in range(KEYS):
        assert runs.ask(lost, "SET", f"last{number}", "v") == b"OK"
        assert runs.ask(lost, "DEL", f"gone{number}") == 1
    world.run(1)
    lost.kill()
    for machine in behind:
        machine.start()
    world.run(0.3)
    world.change(lost=[lost.address])
    assert world.run(30, world.is_settled), described(world)
    assert [set(keys) for keys in world.contents(None).values()] == [{b"last%d" % one for one in range(KEYS)}] * 2
