"""A stored map alone lets no node delete keys, because the map may be old and the other copies may be gone."""

import pytest

from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.replication.log.later_logs import PROBLEM
from dynomite_mp.replication.moves import leftovers
from dynomite_mp.replication.moves.ports import Stored
from dynomite_mp.replication.moves.status import alerts_of, status_of
from tests.sim.log import runs
from tests.sim.log.move_runs import FAULTS
from tests.sim.log.moves import MovingWorld, described
from tests.unit.replication.moves.test_last_copies import KEYS, accept_loss, keys_at, switching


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
    monkeypatch.setitem(leftovers.DELETED_KEYS, True, 4)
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


def copying(racks, remote, added):
    """Return a cluster whose first change has copied all keys to a new node, that node, and the others' old disks."""
    world = MovingWorld(1, racks, remote=remote, delay_ms=10)
    world.start()
    settle(world)
    copies = {machine: copy_of(machine) for machine in world.members}
    for key in sorted(KEYS):
        assert runs.ask(world.members[0], "SET", key.decode(), "7", level="DC_QUORUM") == b"OK"
    world.run(1)
    world.change(add=[added])
    new = list(world.machines.values())[-1]
    assert world.run(10, lambda: keys_at(new) == KEYS, every_us=0) and not world.map.is_paused
    return world, new, copies


SHAPES = {"a rack": (2, (), ("dc1", "r2")), "a datacenter": (1, [(1, 1)], ("dc3", "r0"))}


@pytest.mark.parametrize("shape", SHAPES)
@pytest.mark.parametrize("fault", ["new disks", "older disks"])
@pytest.mark.parametrize("aborts", [False, True])
def test_a_new_owner_sets_its_copy_aside_if_its_source_has_lost_the_keys(shape, fault, aborts):
    world, new, copies = copying(*SHAPES[shape])
    current = world.map.aborted() if aborts else world.map
    starts = [FAULTS["new_machine"](world, one) for one in copies]
    world.run(1)
    for (machine, copy), start in zip(copies.items(), starts, strict=True):
        start()
        machine.kill()
        if fault == "older disks":
            restore(machine, copy, with_datastore=True)
            machine.kill()
        machine.stored = Stored(current, current.ids[machine.address])
    for machine in copies:
        machine.start()
    settle(world)
    assert world.saved == KEYS and not keys_at(new)
    world.run(2)
    assert any(new.address in alert for alert in alerts_of(world.members[0].mover)) == aborts


@pytest.mark.parametrize("shape", SHAPES)
def test_no_copied_key_is_lost_if_the_source_has_lost_only_its_datastores(shape):
    world, new, sources = copying(*SHAPES[shape])
    for start in [FAULTS["store_empty"](world, one) for one in sources]:
        start()
    world.run(20)
    settle(world)
    assert world.saved | keys_at(new) == KEYS


@pytest.mark.parametrize("shape", SHAPES)
@pytest.mark.parametrize("fault", ["restart", "abort", "failover"])
def test_a_new_owner_sets_nothing_aside_if_its_source_has_the_keys(shape, fault):
    world, new, _ = copying(*SHAPES[shape])
    returns = [FAULTS["kill"](world, one) for one in (new, *world.members[: fault == "failover"])]
    world.run(3)
    if fault == "abort":
        world.order(world.map.aborted(), world.members[0])
    for start in returns:
        start()
    world.run(3)
    settle(world)
    assert (world.saved, world.misplaced(), keys_at(new)) == (set(), [], set() if fault == "abort" else KEYS)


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


def test_a_new_owner_sets_its_copy_aside_if_it_has_missed_a_later_change():
    world, new, _ = copying(*SHAPES["a rack"])
    returns = FAULTS["kill"](world, new)
    world.order(world.map.aborted(), world.members[0])
    settle(world)
    world.change(add=[("dc1", "r0")])
    settle(world)
    returns()
    settle(world)
    assert (world.saved, keys_at(new)) == (KEYS, set())


def test_the_status_says_why_a_node_that_is_no_member_cannot_clean_up():
    world, new, _ = copying(*SHAPES["a rack"])
    new.stop_store()
    world.order(world.map.aborted(), world.members[0])
    world.run(5)
    (row,) = status_of(world.members[0].mover)["others"]
    assert row == {"address": new.address, "state": "cleaning", "waits_for": "its datastore is not connected"}


def test_an_abort_sets_aside_the_copy_of_a_source_that_is_declared_lost():
    world, first, source = switching()
    settle(world)
    keys = keys_at(source)
    world.change(add=[("dc1", "r0")], remove=[source.address])
    new = list(world.machines.values())[-1]
    assert world.run(10, lambda: keys_at(new) | keys_at(first) == KEYS, every_us=0) and not world.map.is_paused
    FAULTS["new_machine"](world, source)
    world.run(3)
    first.happen(first.life, first.mover.declare_lost, [world.map.ids[source.address]])
    assert world.run(10, lambda: not (world.map.target or new.stored.has_leftovers)), described(world)
    assert keys <= world.saved | keys_at(first) and not keys_at(new)


@pytest.mark.parametrize("aborts", [False, True])
@pytest.mark.parametrize(
    ("record", "saved"), [(b"move", set()), (b"garbage", KEYS), (b'move 1 [["dc1/', KEYS), (b"move 1 [7]", KEYS)]
)
def test_a_copy_is_set_aside_if_its_record_is_damaged_but_not_if_that_is_from_0_3_0(record, saved, aborts):
    world, new, _ = copying(*SHAPES["a rack"])
    returns = FAULTS["kill"](world, new)
    (name,) = (key for key in new.store.keys.values if key.endswith(b":" + leftovers.NAME.encode()))
    new.store.keys.values[name] = record
    if aborts:
        world.order(world.map.aborted(), world.members[0])
    returns()
    world.run(3)
    settle(world)
    assert (world.saved, world.misplaced(), keys_at(new)) == (saved, [], set() if aborts else KEYS)
