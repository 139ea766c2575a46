"""What a datacenter serves after it was restored from an older copy, in the simulator."""

import pytest

from tests.kit.operations import Outcome
from tests.sim.log.moves import MovingWorld
from tests.sim.log.runs import ask, send
from tests.unit.replication.log.test_restored_datacenters import apart, settle, start, stop

EVERYWHERE = "DC_EACH_SAFE_QUORUM"


def copied(racks, *remote):
    world = MovingWorld(1, racks, remote=remote, delay_ms=40)
    world.start()
    settle(world)
    assert ask(world.members[0], "INCRBY", "n", 5, level=EVERYWHERE) == 5
    settle(world)
    return world, {one: (one.store.snapshot(), one.files(), one.stored) for one in world.members}


@pytest.mark.parametrize("is_cut_off", [False, True])
@pytest.mark.parametrize("racks", [1, 3])
@pytest.mark.parametrize("name", ["dc1", "dc2"], ids=["it executes the writes", "the other one does"])
def test_no_request_for_every_datacenter_runs_on_the_copy(name, racks, is_cut_off):
    world, copies = copied(racks, (racks, 1))
    assert ask(world.members[0], "INCRBY", "n", 95, level=EVERYWHERE) == 100
    restored, replies = stop(world, name), []
    heal = apart(world, restored) if is_cut_off else lambda: None
    start(restored, copies, with_position=True)
    world.run(3 * is_cut_off)
    heal()
    for _ in range(400):
        send(restored[0], (b"GET", b"n"), EVERYWHERE, lambda *outcome: replies.append(outcome))
        world.run(0.01)
    assert {reply for outcome, reply in replies if outcome is Outcome.REPLY and isinstance(reply, bytes)} == {b"100"}


def test_a_copy_from_before_the_second_datacenter_sets_aside_its_later_writes():
    world, copies = copied(3)
    world.change(add=[("dc2", "r0")])
    settle(world)
    restored = stop(world, "dc1")
    heal = apart(world, restored)
    start(restored, copies, with_position=True)
    world.run(3)
    assert ask(restored[0], "SET", "later", "v", level="DC_QUORUM") == b"OK"
    heal()
    assert settle(world) == {b"n": b"5"}
    assert [b"later" in one[1] for one in world.counts if one[0] == "set aside"] == [True]


def test_a_restored_node_waits_for_one_that_was_declared_lost_and_has_returned():
    world, _ = copied(2, (1, 1))
    first, second, remote = sorted(world.members, key=lambda one: one.datacenter)
    world.change(add=[("dc1", "r0"), ("dc1", "r1")])
    second.kill()
    world.run(1)
    copies = {first: (first.store.snapshot(), first.files(), first.stored)}
    remote.happen(remote.life, remote.mover.declare_lost, [world.map.ids[second.address]])
    assert world.run(10, lambda: world.map.dead)
    second.start()
    settle(world)
    stop(world, "dc1")
    start([first], copies, with_position=True)
    world.run(8)
    (replica,) = first.node.replicas.values()
    assert (first.mover.map, replica.leader, replica.diagnosis().waits_for) == (world.map, "", [second.member])
