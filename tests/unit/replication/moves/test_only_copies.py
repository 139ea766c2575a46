"""A former owner deletes no moved key until a node that it hears shows that key's range. In the simulator."""

import pytest

from dynomite_mp.replication.moves.ports import Stored
from dynomite_mp.replication.moves.status import only_copies
from tests.sim.log import runs
from tests.sim.log.move_runs import FAULTS
from tests.sim.log.moves import MovingWorld, described
from tests.unit.replication.moves.test_last_copies import KEYS, accept_loss, keys_at, switching

REPLACEMENT = {"add": [("dc1", "r0"), ("dc1", "r1")], "remove": ["n0:1", "n1:1"]}


def at_switch(add, remote=(), remove=()):
    """Return a cluster whose first node has just given keys away, that node, and the added ones."""
    world = MovingWorld(1, 1 if remote else 2, remote=remote, delay_ms=10)
    world.start()
    assert world.run(10, world.is_settled), described(world)
    old, known = world.members[0], list(world.machines.values())
    for key in sorted(KEYS):
        assert runs.ask(old, "SET", key.decode(), "7", level="DC_QUORUM") == b"OK"
    world.change(add=add, remove=remove)
    assert world.run(30, lambda: not world.map.target, every_us=0), described(world)
    return world, old, [one for one in world.machines.values() if one not in known]


def restart_with_map(machine):
    current = machine.world.map
    machine.kill()
    machine.stored = Stored(current, current.ids[machine.address])
    machine.start()


def assert_has_all(world):
    accept_loss(world)
    assert [rack.keys() for rack in world.contents(None).values()] == [KEYS] * len(world.contents(None))


@pytest.mark.parametrize("order", [1, -1], ids=["the new owner first", "the other datacenter first"])
@pytest.mark.parametrize("delay_s", [0, 0.5], ids=["at the switch", "after its report"])
def test_the_keys_return_if_the_other_datacenter_is_lost_too(order, delay_s):
    world, _, (new,) = at_switch([("dc1", "r0")], [(1, 1)])
    starts = [FAULTS["new_machine"](world, new)]
    world.run(delay_s)
    starts.append(FAULTS["new_machine"](world, next(one for one in world.members if one.datacenter == "dc2")))
    for start in starts[::order]:
        world.run(3)
        start()
    world.run(10)
    assert_has_all(world)


def test_the_keys_return_from_a_former_owner_whose_datastore_has_lost_its_last_writes():
    world, old, new = switching()
    start = FAULTS["new_machine"](world, new)
    world.run(1)
    (replica,) = old.node.replicas.values()
    replica.copy.promise(may_be_outdated=True)  # as when its datastore has lost the first record
    world.run(3)
    start()
    world.run(10)
    assert_has_all(world)


def test_the_keys_return_although_the_leader_that_started_empty_is_replaced():
    world, old, added = at_switch(**REPLACEMENT)
    former = [one for one in world.machines.values() if one not in added]
    starts = [FAULTS["new_machine"](world, one) for one in added]
    world.run(1)
    returns = [FAULTS["kill"](world, one) for one in former]
    for start in starts:
        start()
    for machine in added:
        restart_with_map(machine)
    world.run(5)
    (shard,) = world.map.layout.shards_at(world.map.ids[added[0].address])
    FAULTS["new_machine"](world, world.leader_of(shard))()
    world.run(5)
    for start in returns:
        start()
    world.run(10)
    assert keys_at(old) == KEYS
    assert_has_all(world)


def test_the_keys_return_to_a_replica_whose_peer_is_declared_lost():
    world, old, (new, lost) = at_switch(**REPLACEMENT)
    start, _ = (FAULTS["new_machine"](world, one) for one in (new, lost))
    start()
    restart_with_map(new)
    world.run(3)
    assert old.address in only_copies(new.mover)
    new.happen(new.life, new.mover.declare_lost, [world.map.ids[lost.address]])
    assert world.run(20, lambda: not only_copies(new.mover)), described(world)
    (shard,) = world.map.layout.shards_at(world.map.ids[new.address])
    assert keys_at(new) == set(filter(world.keys_in(shard), KEYS))


def test_a_shard_gets_all_its_keys_although_the_other_owners_start_one_after_the_other():
    world, _, added = at_switch([("dc1", "r0"), ("dc1", "r0"), ("dc2", "r0")], [(1, 1)])
    starts = [FAULTS["new_machine"](world, one) for one in added]
    for at in (2, 1, 0):
        starts[at]()
        world.run(5)
    assert_has_all(world)


def test_a_removed_node_that_misses_the_next_change_keeps_its_copies():
    world, old, new = switching(remove=["n0:1"])
    start, returns = FAULTS["new_machine"](world, new), FAULTS["kill"](world, old)
    start()
    restart_with_map(new)
    assert world.run(10, world.is_settled) and new.mover.steps.has_started_empty
    world.change(add=[("dc1", "r0")])
    assert world.run(30, world.is_settled), described(world)
    returns()
    world.run(10)
    assert old.mover.map == world.map and keys_at(old) == KEYS


def test_the_old_value_of_a_key_that_a_client_has_created_again_is_set_aside():
    world, old, (new,) = at_switch([("dc1", "r0")], [(1, 1)], remove=["n0:1"])
    starts = [FAULTS["new_machine"](world, one) for one in world.members]
    returns = FAULTS["kill"](world, old)
    for start in starts:
        start()
    for machine in world.members:
        restart_with_map(machine)
    world.run(5)
    assert runs.ask(new, "INCR", "k0", level="DC_QUORUM") == 1
    returns()
    assert_has_all(world)
    saved = [name[1] for name in world.counts if name[0] == "set aside as a conflict"]
    assert len(saved) == 1 and b"k0" in saved[0]


def test_a_new_owner_keeps_its_copy_while_its_only_source_is_down():
    world, _, new = switching(remove=["n0:1"])
    assert world.run(30, world.is_settled), described(world)
    world.change(add=[("dc1", "r0")], remove=[new.address])
    newest = list(world.machines.values())[-1]
    assert world.run(10, lambda: keys_at(newest) == KEYS, every_us=0) and not world.map.is_paused
    returns = FAULTS["kill"](world, new)
    world.run(30)
    assert keys_at(newest) == KEYS
    returns()
    assert world.run(30, world.is_settled), described(world)
    assert (keys_at(newest), world.misplaced()) == (KEYS, [])
