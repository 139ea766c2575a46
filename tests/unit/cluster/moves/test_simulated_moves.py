"""A few changes of the topology in the simulator. `make accept TOPIC=moves_seeds` runs many more."""

import pytest

from dynomite_mp.cluster.moves.transfer import Transfer
from tests.sim.log import runs
from tests.sim.log.move_runs import Plan, Run
from tests.sim.log.moves import MovingWorld, described

PLANS = {
    "shrink": Plan("shrink", "DC_ONE"),
    "grow with two datacenters": Plan("grow_one_rack", remote=((1, 1),)),
    "driver killed while it decides": Plan("grow_one_rack", fault="kill", role="driver", state="accepted"),
    "new owner emptied when prepared": Plan("replace", fault="store_empty", role="new owner", state="prepared"),
    "abort in the pause": Plan("grow_one_rack", fault="kill", role="old owner", state="paused", aborts=True),
}


@pytest.mark.parametrize("name", PLANS)
def test_a_change_keeps_every_write(name):
    run = Run(PLANS[name], 1).go()
    assert run.problems == []
    assert run.has_struck == bool(run.plan.fault)


def test_a_copy_that_ignores_the_log_is_caught(monkeypatch):
    monkeypatch.setattr(Transfer, "_own_part", lambda *_: None)
    assert any(Run(Plan("replace", think_ms=5), seed).go().problems for seed in range(5))


def test_a_moved_home_stays_where_it_is():
    world = MovingWorld(1, 1, remote=((1, 1),), delay_ms=10)
    world.start()
    assert world.run(10, world.is_settled), described(world)
    first = world.members[0]
    first.happen(first.life, lambda: first.node.move_home("streams", "dc2", is_forced=False))
    assert world.run(10, lambda: first.node.homes() == {"streams": {"dc2"}})
    world.change(add=[("dc1", "r0")])
    assert world.run(30, world.is_settled), described(world)
    world.run(1)
    assert [one.node.homes() for one in world.members] == [{"streams": {"dc2"}}] * 3
    assert runs.ask(first, "SET", "k", "v") == b"OK"
