"""Datacenters that are restored from a copy that has no position in the present logs, in the simulator."""

from copy import deepcopy
from dataclasses import replace

import pytest

from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.protocol.log.messages import Decide
from dynomite_mp.replication.datacenters.catch_up import FILL
from dynomite_mp.replication.moves.ports import Stored
from dynomite_mp.replication.moves.ranges import EVERYTHING
from tests.sim.log.disk import MemoryDisk
from tests.sim.log.moves import MovingWorld, described
from tests.sim.log.runs import ask, partition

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


def changed(*remote, racks=1):
    """Return a world whose first datacenter has grown, and the copies that were made before the last writes."""
    world = MovingWorld(1, racks, remote=remote, delay_ms=10)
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


def start(machines, copies=None, *, with_files=True, with_position=False):
    for machine in machines:
        if copies:
            machine.store.keys, disks, stored = deepcopy(copies[machine])
            if with_files:
                machine.restore(disks)
                machine.stored = stored
                for key in [key for key in machine.store.keys.values if key.startswith(RESERVED) and not with_position]:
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


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_the_only_shard_with_newer_keys_replaces_its_range_of_an_old_copy(is_interrupted):
    world, copies = changed((1, 1))
    (kept, emptied), (restored,) = stop(world, "dc1"), stop(world, "dc2")
    newer = expected(changed=0).keys() & kept.store.keys.values.keys()
    (owns,) = map(world.keys_in, world.map.layout.shards_at(world.map.ids[kept.address]))
    start([kept])
    start([emptied], empty([emptied]), with_files=False)
    start([restored], copies)
    if is_interrupted:
        assert world.run(10, lambda: any(restored.store.keys.values[key] == b"new" for key in newer), every_us=0)
        start(stop(world, "dc2"))
    older = {key: b"old" for key in expected(deleted=0, changed=0) if not owns(key)}
    assert settle(world) == older | dict.fromkeys(newer, b"new")


def test_a_source_shard_that_returns_empty_during_the_sync_of_an_old_copy_deletes_no_key():
    world, copies = changed((1, 1))
    sources = [one for one in world.members if one.datacenter == "dc1"]
    start(restored := stop(world, "dc2"), copies)

    def newer():
        return {key for key, value in restored[0].store.keys.values.items() if value == b"new"}

    assert world.run(10, newer, every_us=0)
    stop(world, "dc2"), stop(world, "dc1")
    kept, emptied = sorted(sources, key=lambda one: newer().isdisjoint(one.store.keys.values))
    (owns,) = map(world.keys_in, world.map.layout.shards_at(world.map.ids[kept.address]))
    start([kept])
    start([emptied], empty([emptied]), with_files=False)
    world.run(4)
    start(restored)
    older = {key: b"old" for key in expected(deleted=0, changed=0) if not owns(key)}
    assert settle(world) == older | dict.fromkeys(filter(owns, expected(changed=0)), b"new")


@pytest.mark.parametrize("has_source", [False, True], ids=["an empty source", "an older source"])
def test_the_keys_of_an_unfinished_sync_wait_for_an_operator_after_the_position_is_lost(has_source):
    world, _ = changed((1, 1))
    copies = {one: (one.store.snapshot(), one.files(), one.stored) for one in world.members}
    for key in expected(later=0):
        assert ask(world.members[0], "SET", key.decode(), "v") == b"OK"
    (machine,) = stop(world, "dc2")
    start([machine], {machine: (type(machine.store.keys)(), {}, machine.stored)})

    def later():
        return expected(later=0).keys() & machine.store.keys.values.keys()

    assert world.run(10, later, every_us=0)
    sources, copied = stop(world, "dc1"), later()
    stop(world, "dc2")
    for key in [key for key in machine.store.keys.values if key.startswith(RESERVED)]:
        machine.store.keys.delete(key)
    start(sources, copies if has_source else empty(sources), with_position=True)
    start([machine])
    world.run(10)
    (replica,) = machine.node.replicas.values()
    assert later() == copied and "a transaction may stay incomplete" in replica.remote_diagnosis().choices[-1].gives_up
    machine.happen(machine.life, machine.node.decide, Decide((), machine.member, False))
    assert copied <= settle(world).keys()


def test_declaring_the_source_lost_during_a_change_ends_an_unfinished_sync():
    world, copies = changed((1, 1))
    world.change(add=[("dc2", "r0")], rate=1)
    world.run(1)
    start(restored := stop(world, "dc2"), copies)
    (machine,) = restored
    assert world.run(10, lambda: b"new" in machine.store.keys.values.values(), every_us=0)
    dead = [world.map.ids[one.address] for one in stop(world, "dc1")]
    world.run(5)
    key = next(key.decode() for key, value in machine.store.keys.values.items() if value == b"new")
    assert "nothing was executed" in ask(machine, "GET", key).text
    machine.happen(machine.life, machine.mover.declare_lost, dead)
    world.run(5)
    assert ask(machine, "GET", key) == b"new"


def test_an_empty_datacenter_waits_for_restored_replicas_that_have_no_leader():
    world, copies = changed((3, 1))
    (emptied, *others), (restored, *late) = stop(world, "dc1"), stop(world, "dc2")
    start(others, empty(others), with_files=False)
    start([emptied], empty([emptied]), with_files=False)
    start([restored], copies)
    world.run(6)
    assert "nothing was executed" in ask(emptied, "GET", "changed0").text
    start(late, copies)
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


def apart(world, machines):
    names = [one.name for one in machines]
    return partition(world, names, [one.name for one in world.machines.values() if one.name not in names])


def without_position(machine, copies, *, keeps_files):
    machine.store.keys = keys = deepcopy(copies[machine][0])
    for key in [key for key in keys.values if key.startswith(RESERVED)]:
        keys.delete(key)
    if not keeps_files:
        machine.disks = {}
    start([machine])


def test_a_datastore_without_a_position_gets_a_full_sync():
    world, copies = changed((1, 1))
    without_position(*stop(world, "dc2"), copies, keeps_files=True)
    assert settle(world) == expected(changed=b"new")


@pytest.mark.parametrize("is_own", [False, True], ids=["the other side", "its own"])
@pytest.mark.parametrize("keeps_files", [False, True], ids=["no files", "unsent writes"])
def test_an_operator_decides_about_keys_that_may_be_newer(keeps_files, is_own):
    world, copies = changed((1, 1))
    restored = next(one for one in world.members if one.datacenter == "dc2")
    heal = apart(world, [restored])
    assert ask(restored, "SET", "unsent", "v", level="DC_QUORUM") == b"OK"
    stop(world, "dc2")
    heal()
    without_position(restored, copies, keeps_files=keeps_files)
    world.run(5)
    assert ask(restored, "GET", "changed0") == b"new"
    assert expected(deleted=0).keys() <= restored.store.keys.values.keys()
    (replica,) = restored.node.replicas.values()
    choice = replica.remote_diagnosis().choices[-is_own]
    restored.happen(restored.life, restored.node.decide, Decide((), choice.leader, False))
    assert settle(world) == expected(changed=b"new") | (expected(deleted=b"old") if is_own else {})


def test_an_empty_datacenter_waits_for_one_that_decides_about_its_keys():
    world = MovingWorld(1, 1, remote=[(1, 1)], delay_ms=10)
    first, second = world.members
    first.store.execute([b"SET", b"old", b"v"], 0)
    world.start()
    assert ask(second, "GET", "old") == b"v"


def test_an_empty_datacenter_that_has_served_gets_a_full_sync_of_keys_without_a_position():
    world = MovingWorld(1, 1, remote=[(1, 1)], delay_ms=10)
    first, second = world.members
    for key in expected(old=0):
        first.store.execute([b"SET", key, b"v"], 0)
    second.start()
    world.run(3)
    first.start()
    assert settle(world) == expected(old=b"v")
    (replica,) = second.node.replicas.values()
    assert replica.copy.origins[FILL] == 2


@pytest.mark.parametrize("keeps_old_files", [False, True], ids=["empty data_dir", "older data_dir"])
def test_nodes_that_have_lost_the_map_take_no_write_until_they_learn_it(keeps_old_files):
    world, copies = changed((1, 1))
    machines, first = stop(world, "dc1") + stop(world, "dc2"), next(iter(copies))
    stored = first.stored
    for machine in machines:
        machine.disks, machine.stored = copies[machine][1] if keeps_old_files and machine in copies else {}, Stored()
    start(machines)
    world.run(3)
    assert "nothing was executed" in ask(first, "SET", "changed0", "lost", level="DC_QUORUM").text
    assert all("restore cluster-map.json" in one.trouble for one in first.node.replicas.values())
    first.kill()
    first.stored = stored
    first.start()
    world.run(15)
    (replica,) = machines[-1].node.replicas.values()
    assert "no longer know which keys" in replica.remote_diagnosis().reason  # both datacenters have lost their logs
    for machine in machines:
        machine.happen(machine.life, machine.node.decide, Decide((), machines[-1].member, False))
    assert settle(world) == expected(changed=b"new")


def crashed():
    """Return a world, and the stopped machines of a datacenter whose datastores have no persistence."""
    world = MovingWorld(1, 1, remote=[(3, 1)], delay_ms=10)
    world.start()
    settle(world)
    assert ask(world.members[-1], "INCRBY", "count", "10") == 10
    settle(world)
    return world, stop(world, "dc2")


@pytest.mark.parametrize("is_cut_off", [False, True], ids=["connected", "connected late"])
def test_requests_fail_over_from_an_empty_replica_that_returns_first(is_cut_off):
    world, (first, *others) = crashed()
    start([first], empty([first]), with_files=False)
    if is_cut_off:
        heal = apart(world, [first])
        assert "nothing was executed" in ask(first, "INCR", "count").text
        heal()
    replies = [ask(first, *words.split()) for words in ("INCR count", "SET added v", "GET count")]
    start(others, empty(others), with_files=False)
    assert settle(world) == {b"count": b"11", b"added": b"v"}
    assert replies == [11, b"OK", b"11"]


def test_an_empty_replica_serves_if_no_other_datacenter_runs_and_then_keeps_its_clients():
    world, (first, *_) = crashed()
    away = stop(world, "dc1")
    start([first], empty([first]), with_files=False)
    assert ask(first, "INCR", "added") == 1
    start(away)
    world.run(3)
    assert ask(first, "INCR", "added") == 2


def choose(world, machine):
    """Only an operator knows which of several old copies is the newest."""
    world.run(6)
    (stuck,) = [one for one in machine.node.replicas.values() if one.diagnosis()]
    assert len(stuck.diagnosis().choices) == 3
    stuck.decide(leader=stuck.diagnosis().choices[0].leader)


@pytest.mark.parametrize("writes", [0, 2])
def test_one_datacenter_sets_aside_the_writes_from_before_it_learns_the_map(writes):
    world, copies = changed(racks=3)
    added = [one for one in stop(world, "dc1") if one not in copies]
    start(copies, copies, with_position=True)
    world.run(3)
    for _ in range(writes):
        ask(next(iter(copies)), "INCRBY", "count", 21, level="DC_QUORUM")
    start(added)
    choose(world, next(iter(copies)))
    settle(world)
    kept = [one[1] for one in world.counts if one[0] == "set aside"]
    assert [b"count" in one and b"42" in one for one in kept] == [True] * bool(writes)


@pytest.mark.parametrize(("count", "with_files"), [(1, True), (2, True), (3, True), (3, False)])
def test_racks_from_before_the_first_change_sync_or_report_the_loss(count, with_files):
    world, copies = changed(racks=3)
    restored = list(copies)[-count:]
    for machine in restored:
        machine.kill()
        machine.stop_store()
    world.run(0.1)
    start(restored, copies, with_files=with_files, with_position=True)
    if count == 3:
        choose(world, restored[0])
    is_current = settle(world) == expected(changed=b"new")
    ballots = [replica.copy.ballot for one in world.members for replica in one.node.replicas.values()]
    assert (is_current, any(one.has_lost_writes for one in ballots)) == (count < 3, count == 3)


@pytest.mark.parametrize("is_lost", [False, True], ids=["it returns", "it is declared lost"])
@pytest.mark.parametrize("remote", [(2, 1), (1, 2)], ids=["no majority", "half of the ring"])
def test_an_empty_datacenter_waits_for_a_source_that_is_missing_a_node(remote, is_lost):
    world = MovingWorld(1, 1, remote=[remote], delay_ms=10)
    world.start()
    first, second, absent = world.members
    keys = [key.decode() for key in expected(key=0)]
    for key in keys:
        assert ask(first, "SET", key, "v", level="DC_QUORUM") == b"OK"
    settle(world)
    absent.kill()
    world.run(2)
    start(stop(world, "dc1"), empty([first]))
    world.run(4)
    assert None not in [ask(first, "GET", key) for key in keys]
    (replica,) = first.node.replicas.values()
    assert replica.remote_diagnosis().waits_for == [absent.member]
    if is_lost:
        for machine in (first, second):
            machine.happen(machine.life, machine.node.decide, Decide([absent.member], "", False))
        world.run(2)
        assert [ask(first, "GET", key) for key in keys] == [second.store.keys.get(key.encode()) for key in keys]
    absent.start()
    assert settle(world) == expected(key=b"v")


@pytest.mark.parametrize("state", [{}, {"held": EVERYTHING, "has_leftovers": True}], ids=["stable", "cleaning"])
def test_the_keys_of_an_old_machine_with_a_restored_map_are_not_foreign(state):
    world, copies = changed(racks=3)
    *_, machine = copies
    machine.kill()
    machine.stop_store()
    start([machine], {machine: (*copies[machine][:2], replace(machine.stored, **state))}, with_position=True)
    assert settle(world) == expected(changed=b"new")


def test_foreign_keys_stay_beside_a_restored_map_and_an_empty_former_log():
    world, copies = changed(racks=3)
    *_, machine = copies
    machine.kill()
    machine.stop_store()
    keys = type(machine.store.keys)()
    keys.values.update(expected(foreign=b"1"))
    start([machine], {machine: (keys, {name: MemoryDisk() for name in copies[machine][1]}, machine.stored)})
    world.run(5)
    assert machine.store.keys.values.items() >= expected(foreign=b"1").items()


@pytest.mark.parametrize("keeps_files", [True, False])
def test_keys_that_an_operator_keeps_get_no_write_twice(keeps_files):
    world = MovingWorld(1, 1, remote=[(1, 1)], delay_ms=10)
    world.start()
    settle(world)
    first, second = world.members
    assert ask(first, "INCR", "counter") == 1
    assert world.run(1, lambda: b"counter" in second.store.keys.values)
    heal = apart(world, [second])
    assert ask(second, "SET", "unsent", "v", level="DC_QUORUM") == b"OK"
    stop(world, "dc2")
    heal()
    copies = {second: (second.store.snapshot(), second.files(), second.stored)}
    without_position(second, copies, keeps_files=keeps_files)
    world.run(5)
    second.happen(second.life, second.node.decide, Decide((), second.member, False))
    assert settle(world) == {b"counter": b"1", b"unsent": b"v"}
