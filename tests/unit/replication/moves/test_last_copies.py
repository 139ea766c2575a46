"""A former owner keeps the moved keys if their new shard is lost just after the switch."""

import pytest

from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.replication.moves.status import status_of
from tests.sim.log import runs
from tests.sim.log.move_runs import FAULTS
from tests.sim.log.moves import MovingWorld, described

KEYS = {b"k%d" % number for number in range(30)}


def keys_at(machine):
    return {key for key in machine.store.keys.values if not key.startswith(RESERVED)}


def switching(**change):
    """Return a cluster of one rack at the moment of a switch, its first node, and the node that it adds."""
    world = MovingWorld(1, 2)
    world.start()
    assert world.run(10, world.is_settled), described(world)
    old = world.members[0]
    for key in sorted(KEYS):
        assert runs.ask(old, "SET", key.decode(), "v", level="DC_QUORUM") == b"OK"
    world.change(remove=["dc1/r1"])
    assert world.run(30, world.is_settled), described(world)
    world.change(add=[("dc1", "r0")], **change)
    assert world.run(30, lambda: not world.map.target, every_us=0), described(world)
    return world, old, list(world.machines.values())[-1]


@pytest.mark.parametrize("is_removed", [False, True], ids=["stays", "leaves"])
@pytest.mark.parametrize("fault", ["new_machine", "store_empty"])
def test_an_empty_new_owner_makes_the_former_one_wait_for_the_operator(fault, is_removed):
    world, old, new = switching(remove=["n0:1"] * is_removed)
    start = FAULTS[fault](world, new)
    world.run(1)
    start()
    world.run(10)
    assert keys_at(old) == KEYS
    assert status_of(new.mover)["last_copies"] == [old.address], described(world)
    new.happen(new.life, lambda: [one.accept_loss() for one in new.node.replicas.values()])
    assert world.run(30, world.is_settled), described(world)
    assert world.misplaced() == []


def test_declaring_the_only_new_owner_lost_deletes_no_key():
    world, old, new = switching()
    FAULTS["new_machine"](world, new)
    old.happen(old.life, old.mover.declare_lost, [world.map.ids[new.address]])
    assert world.run(10, lambda: world.map.dead), described(world)
    world.run(10)
    assert keys_at(old) == KEYS
    assert status_of(old.mover)["last_copies"] == [old.address]
