"""A stored map alone lets no node delete keys, because the map may be old and the other copies may be gone."""

import pytest

from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.replication.log.later_logs import PROBLEM
from dynomite_mp.replication.moves import intake
from dynomite_mp.replication.moves.status import status_of
from tests.sim.log import runs
from tests.sim.log.move_runs import FAULTS
from tests.sim.log.moves import described
from tests.unit.replication.moves.test_last_copies import KEYS, accept_loss, keys_at, switching
from tests.unit.replication.moves.test_only_copies import restart_with_map


def copy_of(machine):
    return machine.files(), machine.stored, machine.store.snapshot()


def restore(machine, copy, *, with_datastore):
    disks, machine.stored, keys = copy
    machine.restore(disks)
    if with_datastore:
        machine.store.keys = keys
    machine.start()


def kill_all(world):
    for machine in world.machines.values():
        machine.kill()


def settle(world):
    assert world.run(30, world.is_settled), described(world)


def copied():
    """Return a cluster whose only node is being replaced, that node, and the new one, which has all keys."""
    world, _, old = switching(remove=["n0:1"])
    settle(world)
    world.change(add=[("dc1", "r0")], remove=[old.address])
    new = list(world.machines.values())[-1]
    assert world.run(10, lambda: keys_at(new) == KEYS, every_us=0) and not world.map.is_paused
    return world, old, new


def deleting(monkeypatch):
    """Return a cluster, its first node, which has begun to delete the keys that it has given away, and their owner."""
    monkeypatch.setitem(intake.DELETED_KEYS, True, 4)
    world, old, new = switching()
    assert world.run(10, lambda: keys_at(old) != KEYS, every_us=0) and keys_at(old) & keys_at(new)
    return world, old, new


@pytest.mark.parametrize("fault", ["kill", "store_kill"])
def test_a_new_owner_that_restarts_keeps_its_copy_while_its_source_is_down(fault):
    world, old, new = copied()
    returns = FAULTS["kill"](world, old)
    world.run(1)
    FAULTS[fault](world, new)()
    world.run(10)
    assert keys_at(new) == KEYS and "does not answer" in new.mover.reports[new.mover.id].waits_for
    returns()
    settle(world)
    assert (keys_at(new), world.misplaced()) == (KEYS, [])


def test_a_new_owner_keeps_its_copy_if_its_source_returns_empty():
    world, old, new = copied()
    start = FAULTS["new_machine"](world, old)
    world.run(1)
    start()
    restart_with_map(old)
    world.run(30)
    assert keys_at(new) == KEYS and status_of(old.mover)["last_copies"] == [new.address]
    accept_loss(world)
    assert not keys_at(new)


@pytest.mark.parametrize("with_datastore", [False, True])
def test_a_new_owner_with_a_map_from_before_the_switch_keeps_its_keys(with_datastore):
    world, _, new = copied()
    copy = copy_of(new)
    settle(world)
    kill_all(world)
    restore(new, copy, with_datastore=with_datastore)
    world.run(10)
    assert keys_at(new) == KEYS


def test_a_restored_source_does_not_make_a_new_owner_delete_later_writes():
    world, old, new = copied()
    copies = {machine: copy_of(machine) for machine in (old, new)}
    settle(world)
    assert runs.ask(new, "SET", "later", "v", level="DC_QUORUM") == b"OK"
    kill_all(world)
    for machine, copy in copies.items():
        restore(machine, copy, with_datastore=machine is old)
    world.run(10)
    assert keys_at(new) == KEYS | {b"later"}
    assert any(PROBLEM in row["waits_for"] for row in status_of(old.mover)["nodes"])
    for key in [key for key in new.store.keys.values if key.startswith(RESERVED)]:
        new.store.keys.delete(key)
    settle(world)
    assert keys_at(new) == KEYS


@pytest.mark.parametrize("with_datastore", [False, True])
def test_a_former_owner_with_an_old_map_keeps_the_keys_that_it_owns_again(monkeypatch, with_datastore):
    world, old, new = deleting(monkeypatch)
    copy, left = copy_of(old), keys_at(old)
    settle(world)
    world.change(remove=[new.address])
    settle(world)
    kill_all(world)
    restore(old, copy, with_datastore=with_datastore)
    world.run(10)
    assert keys_at(old) == (left if with_datastore else KEYS)


def test_a_former_owner_stops_deleting_when_the_new_owner_loses_its_keys(monkeypatch):
    world, old, new = deleting(monkeypatch)
    returns, start = FAULTS["kill"](world, old), FAULTS["new_machine"](world, new)
    world.run(1)
    left = keys_at(old)
    returns()
    start()
    world.run(10)
    assert keys_at(old) == left and status_of(new.mover)["last_copies"] == [old.address]
    accept_loss(world)
    assert not world.misplaced()


def test_an_abort_deletes_no_copy_whose_source_is_lost():
    world, first, source = switching()
    settle(world)
    keys = keys_at(source)
    world.change(add=[("dc1", "r0")], remove=[source.address])
    new = list(world.machines.values())[-1]
    assert world.run(10, lambda: keys_at(new) | keys_at(first) == KEYS, every_us=0) and not world.map.is_paused
    start = FAULTS["new_machine"](world, source)
    world.run(3)
    first.happen(first.life, first.mover.declare_lost, [world.map.ids[source.address]])
    world.run(10)
    assert not world.map.target and not status_of(first.mover)["last_copies"]
    start()
    world.run(10)
    assert keys <= keys_at(new) | keys_at(first) and status_of(first.mover)["last_copies"]
    accept_loss(world)
    assert not world.misplaced()
