"""Datacenters that are restored from a copy from before a change of the topology, in the simulator."""

from copy import deepcopy

import pytest

from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.protocol.log.messages import Decide
from dynomite_mp.replication.moves.ports import Stored
from tests.sim.log.moves import MovingWorld, described
from tests.sim.log.runs import ask

NUMBERS = range(8)


def expected(**values):
    return {f"{name}{number}".encode(): value for name, value in values.items() for number in NUMBERS}


def settle(world):
    """Return the keys, which every rack must have."""

    def racks():
        return [{key: value for key, (value, _) in one.items()} for one in world.contents(None).values()]

    world.run(1.5)
    assert world.run(30, world.is_settled), described(world)
    assert racks() == racks()[:1] * len(racks())
    return racks()[0]


def changed(*remote):
    """Return a world whose first datacenter has grown, and the copies that were made before the last writes."""
    world = MovingWorld(1, 1, remote=remote, delay_ms=10)
    world.start()
    settle(world)
    first = world.members[0]
    for key in expected(deleted=0, changed=0):
        assert ask(first, "SET", key.decode(), "old") == b"OK"
    settle(world)
    copies = {one: (one.store.snapshot(), one.files(), one.stored) for one in world.members}
    for number in NUMBERS:
        assert ask(first, "DEL", f"deleted{number}") == 1
        assert ask(first, "SET", f"changed{number}", "new") == b"OK"
    world.change(add=[("dc1", "r0")])
    assert settle(world) == expected(changed=b"new")
    return world, copies


def stop(world, datacenter):
    machines = [one for one in world.members if one.datacenter == datacenter]
    for machine in machines:
        machine.kill()
        machine.stop_store()
    world.run(0.1)
    return machines


def start(machines, copies=None, *, with_files=True):
    for machine in machines:
        if copies:
            machine.store.keys, disks, stored = deepcopy(copies[machine])
            if with_files:
                machine.restore(disks)
                machine.stored = stored
                for key in [key for key in machine.store.keys.values if key.startswith(RESERVED)]:
                    machine.store.keys.delete(key)  # a node may delete its old position before its election
        machine.is_store_up = True
        machine.start()


def empty(machines):
    return {one: (type(one.store.keys)(), {}, Stored()) for one in machines}


@pytest.mark.parametrize(
    ("remote", "with_files"),
    [((1, 1), True), ((2, 1), True), ((1, 3), False)],
    ids=["one machine", "two racks", "three datastores"],
)
def test_no_deleted_key_returns(remote, with_files):
    world, copies = changed(remote)
    start(restored := stop(world, "dc2"), copies, with_files=with_files)
    assert settle(world) == expected(changed=b"new")
    assert ask(restored[0], "SET", "later", "v") == b"OK"
    assert settle(world) == expected(changed=b"new") | {b"later": b"v"}


def test_two_restored_datacenters_take_the_keys_of_the_third():
    world, copies = changed((1, 1), (1, 1))
    start(stop(world, "dc2") + stop(world, "dc3"), copies)
    assert settle(world) == expected(changed=b"new")


def test_the_old_keys_stay_if_the_other_datacenter_has_lost_its_own():
    world, copies = changed((1, 1))
    emptied, restored = stop(world, "dc1"), stop(world, "dc2")
    start(emptied, empty(emptied), with_files=False)
    start(restored, copies)
    assert settle(world) == expected(deleted=b"old", changed=b"old")


def test_an_empty_datacenter_is_no_source_while_a_whole_one_is_away():
    world, copies = changed((1, 1), (1, 1))
    away, (restored,), emptied = stop(world, "dc1"), stop(world, "dc2"), stop(world, "dc3")
    start(emptied, empty(emptied), with_files=False)
    start([restored], copies, with_files=False)
    world.run(4)
    assert expected(changed=0).keys() <= restored.store.keys.values.keys()
    start(away)
    assert settle(world) == expected(changed=b"new")


@pytest.mark.parametrize("is_lost", [False, True], ids=["it returns", "it is declared lost"])
def test_the_old_keys_are_not_served_while_the_other_datacenter_is_away(is_lost):
    world, copies = changed((1, 1))
    away, (restored,) = stop(world, "dc1"), stop(world, "dc2")
    start([restored], copies, with_files=False)
    world.run(5)
    assert "nothing was executed" in ask(restored, "GET", "deleted0").text
    (replica,) = restored.node.replicas.values()
    stuck = replica.remote_diagnosis()
    assert sorted(stuck.waits_for) == sorted(one.member for one in away)
    if is_lost:
        restored.happen(restored.life, replica.on_message, restored.member, Decide(stuck.waits_for, "", False))
        assert ask(restored, "GET", "deleted0") == b"old"
    else:
        start(away)
        assert settle(world) == expected(changed=b"new")
