"""Datacenters that run in an old generation for longer than their logs reach, or meet there. In the simulator."""

import pytest

from dynomite_mp.replication.log.ports import Limits
from dynomite_mp.replication.moves.cluster_map import MapNode
from dynomite_mp.replication.moves.local_steps import LocalSteps
from dynomite_mp.replication.moves.ports import Stored
from dynomite_mp.workers.io.log.report import recovery_rows
from tests.sim.log.moves import MovingWorld
from tests.sim.log.runs import Transaction, ask
from tests.sim.log.scripts import delay_overwrites
from tests.unit.replication.log.test_restored_datacenters import apart, empty, expected, settle, start, stop


def write(machine, *texts):
    for text in texts:
        assert isinstance(ask(machine, *text.split(), level="DC_QUORUM"), bytes | int), text


def copy_of(machine):
    return {machine: (machine.store.snapshot(), machine.files(), machine.stored)}


def set_aside_in(world):
    return [one[1] for one in world.counts if one[0] in ("set aside", "set aside as a conflict")]


def restore(world, copies):
    """Start the copies without a link to the other nodes, and return what heals that."""
    for machine in copies:
        stop(world, machine.datacenter)
    heal = apart(world, copies)
    start(copies, copies, with_position=True)
    world.run(6)
    return heal


def restore_rack(world, copies):
    """Like `restore`, for one rack. The other racks are stopped meanwhile."""
    others = [one for one in stop(world, "dc1") if one not in copies]
    start(copies, copies, with_position=True)
    world.run(6)
    return lambda: start(others)


@pytest.mark.parametrize("filler", [0, 12], ids=["the log has all", "the table has the rest"])
def test_what_two_restored_datacenters_copy_from_each_other_undoes_no_write(filler):
    world = MovingWorld(1, 1, remote=[(1, 1), (1, 1)], delay_ms=10, limits=Limits(log_bytes=9000, recent_bytes=500))
    world.start()
    first, second, third = world.members
    write(first, "SET seed 1")
    settle(world)
    copies = copy_of(third)
    write(first, "SET set old", "SET deleted old", "SET created old", "DEL created")
    settle(world)
    copies |= copy_of(second)
    world.change(add=[("dc1", "r0")])
    settle(world)
    write(first, "SET set new", "DEL deleted", "SET created new", "INCRBY count 10")
    wanted = settle(world)
    heal = restore(world, copies)
    assert third.store.keys.get(b"set") == b"old"
    write(third, "SET own v", *[f"SET filler {'x' * 1000}"] * filler, "DEL filler", "INCR count")
    heal()
    assert settle(world) == wanted | {b"own": b"v", b"count": b"11"}
    assert not [one for one in set_aside_in(world) if any(key in one for key in (b"old", b"new", b"created"))]


@pytest.mark.parametrize("has_overflowed", [False, True], ids=["the table names them", "it has overflowed too"])
def test_the_writes_that_an_old_log_has_dropped_are_merged_or_set_aside(has_overflowed):
    world = MovingWorld(1, 1, remote=[(1, 1)], delay_ms=10, limits=Limits(log_bytes=3000, recent_bytes=500))
    world.start()
    first, second = world.members
    write(first, *[f"SET old {'x' * 500}"] * 5)
    settle(world)
    copies = copy_of(second)
    world.change(add=[("dc1", "r0")])
    settle(world)
    heal = restore(world, copies)
    added = expected(added=b"v") | {b"%d%b" % (number, b"k" * 200): b"v" for number in range(40 * has_overflowed)}
    for text in (*(f"SET {key.decode()} v" for key in added), *[f"SET filler {'x' * 1000}"] * 8):
        write(second, text)
        world.run(0.3)
    heal()
    keys, saved = settle(world), b"".join(set_aside_in(world))
    missing = added.keys() - keys.keys()
    assert (bool(missing), bool(saved)) == (has_overflowed, has_overflowed)
    assert [key for key in missing if key not in saved] == []


def changed(*remote, later=(), age_s=0):
    """Return a world that has grown, and the copies of its other datacenters from before that."""
    world = MovingWorld(1, 1, remote=remote, delay_ms=10)
    world.start()
    first, *others = world.members
    write(first, "SET gone v", "SET session v EX 25", "RPUSH cart a", "EXPIRE cart 25", "SET deleted v EX 25")
    settle(world)
    copies = {one: copy_of(one)[one] for one in others}
    write(first, *later)
    world.run(age_s)
    world.change(add=[("dc1", "r0")])
    write(first, "INCRBY count 10")
    settle(world)
    return world, copies


def test_the_writes_of_a_lost_datacenter_survive_in_another_restored_one():
    world, copies = changed((1, 1), (1, 1))
    heal, (second, _) = restore(world, copies), copies
    write(second, "SET new v", "INCR count", "DEL gone")
    world.run(1)
    stop(world, "dc2")
    start([second], empty([second]))
    heal()
    keys = settle(world)
    assert (keys[b"new"], keys[b"count"], b"gone" in keys) == (b"v", b"10", False)
    assert any(b"count" in one for one in set_aside_in(world))


@pytest.mark.parametrize("order", [1, -1])
def test_writes_in_two_restored_datacenters_keep_their_order(order):
    world, copies = changed((1, 1), (1, 1))
    heal, (one, other) = restore(world, copies), list(copies)[::order]
    write(one, "RPUSH jobs a b", "SET brief v", "INCR count")
    world.run(1)
    write(other, "LPOP jobs", "EXPIRE brief 900", "INCR count")
    world.run(1)
    heal()
    keys = settle(world)
    assert (keys[b"jobs"], keys[b"count"]) == ([b"b"], b"12")
    assert all(rack[b"brief"][1] for rack in world.contents(None).values())


def test_a_renewed_value_is_set_aside_if_its_key_is_missing_at_the_receiver():
    world, copies = changed((1, 1))
    heal, (second,) = restore(world, copies), copies
    write(second, "EXPIRE session 900", "RPUSH cart b", "PERSIST cart", "SET own v EX 2", "EXPIRE own 900")
    write(second, "EXPIRE deleted 900")
    write(world.members[0], "DEL deleted")
    world.run(25)
    heal()
    assert settle(world) == {b"gone": b"v", b"count": b"10", b"cart": [b"b"], b"own": b"v"}
    assert world.saved >= {b"session", b"cart"}


@pytest.mark.parametrize("renewals", [[900], [3, 900]], ids=["once", "twice"])
def test_a_renewal_undoes_no_write_between_the_copy_and_the_switch(renewals):
    later = "SET session new EX 900", "RPUSH cart b", "EXPIRE cart 900", "DEL deleted", "SET gone new"
    world, copies = changed((1, 1), later=later)
    heal, (second,) = restore(world, copies), copies
    for seconds in renewals:
        write(second, *(f"EXPIRE {key} {seconds}" for key in ("session", "cart", "deleted", "gone")), "RPUSH cart c")
    world.run(25)
    heal()
    cart = [b"a", b"b", *[b"c"] * len(renewals)]
    assert settle(world) == {b"gone": b"new", b"count": b"10", b"session": b"new", b"cart": cart}
    assert all(rack[key][1] for rack in world.contents(None).values() for key in (b"session", b"cart", b"gone"))


def test_a_value_from_between_the_copy_and_the_switch_is_set_aside_before_a_whole_value_replaces_it():
    world, copies = changed((1, 1), later=["SET gone newer"])
    heal, (second,) = restore(world, copies), copies
    write(second, "APPEND gone x")
    world.run(0.5)
    (log,) = (one.copy.log for one in second.node.replicas.values())
    log.trim(0, 0, 1)
    log.compact(False)
    heal()
    assert settle(world)[b"gone"] == b"vx"
    assert any(b"newer" in one for one in set_aside_in(world))


@pytest.mark.parametrize("has_overflowed", [False, True])
def test_a_write_with_a_time_from_before_the_switch_is_set_aside(has_overflowed):
    world, copies = changed((1, 1))
    (second,) = stop(world, "dc2")
    second.clock_offset_us, heal = -60_000_000, apart(world, copies)
    start(copies, copies, with_position=True)
    world.run(6)
    write(second, "SET fresh v", "INCR visits", "DEL gone")
    world.run(0.5)
    for log in (one.copy.log for one in second.node.replicas.values() if has_overflowed):
        log.trim(0, 0, 1)
        log.compact(False)
    second.clock_offset_us = 0
    world.run(3)
    write(second, "SET later v")
    heal()
    assert settle(world)[b"later"] == b"v"
    assert world.saved >= {b"fresh", b"visits", b"gone"}
    assert has_overflowed or world.saved == {b"fresh", b"visits", b"gone"}


@pytest.mark.parametrize("is_new", [False, True], ids=["restored disks", "new disks"])
@pytest.mark.parametrize("remote", [[], [(1, 1), (1, 1)]], ids=["one datacenter", "three"])
def test_no_write_with_a_slow_clock_is_dropped_when_the_replicas_of_an_old_log_meet(remote, is_new):
    world = MovingWorld(1, 1 if remote else 2, remote=remote, delay_ms=10)
    world.start()
    first, second, *_ = machines = list(world.members)
    write(first, "SET early old")
    settle(world)
    copies = empty([first, second]) if is_new else copy_of(first) | copy_of(second)
    world.change(add=[("dc1", "r8"), ("dc1", "r9")] if not remote else [(machines[-1].datacenter, "r0")])
    settle(world)
    for machine in copies:
        machine.kill()
        machine.stop_store()
        machine.clock_offset_us = -60_000_000
    heal = apart(world, copies)
    start(copies, copies, with_position=True)
    world.run(8)
    write(first, "SET fresh v")
    world.run(1)
    for machine in copies:
        machine.clock_offset_us = 0
    heal()
    assert b"early" in settle(world)
    assert world.saved == {b"fresh"}


def test_a_removed_node_on_a_new_disk_sets_its_writes_aside_whatever_its_clock_has_shown():
    world = MovingWorld(1, 1, remote=[(1, 1), (1, 1)], delay_ms=10)
    world.start()
    first, _, removed = world.members
    write(first, "SET early old")
    settle(world)
    copies = empty([removed])
    world.change(remove=["dc3"])
    settle(world)
    stop(world, "dc3")
    removed.clock_offset_us = -60_000_000
    heal = apart(world, copies)
    start(copies, copies, with_position=True)
    world.run(8)
    write(removed, "SET fresh v")
    world.run(1)
    removed.clock_offset_us = 0
    heal()
    assert world.run(10, lambda: world.saved)
    assert world.saved == {b"fresh"}


def test_all_values_are_set_aside_if_the_log_has_lost_writes_with_a_time_from_before_the_switch():
    world, copies = changed((1, 1), age_s=10)
    (second,) = stop(world, "dc2")
    second.clock_offset_us, heal = -60_000_000, apart(world, copies)
    start(copies, copies, with_position=True)
    world.run(6)
    write(second, "SET fresh v", "SET other v")
    (log,) = (one.copy.log for one in second.node.replicas.values())
    log.trim(log.last, 0, 1 << 30)
    second.clock_offset_us = 0
    heal()
    settle(world)
    assert b"fresh" in world.saved


def test_a_set_in_an_outbox_with_a_time_from_before_the_switch_is_set_aside():
    world, copies = changed((3, 1))
    machines, heal = stop(world, "dc2"), apart(world, copies)
    for machine in machines:
        machine.clock_offset_us = -60_000_000
    start(copies, copies, with_position=True)
    world.run(6)
    follower = next(one for one in machines for replica in one.node.replicas.values() if replica.leader != one.member)
    delay_overwrites(follower)
    assert ask(follower, "SET", "late", "v") == b"OK"
    follower.kill()
    del follower.send
    for machine in machines:
        machine.clock_offset_us = 0
    heal()
    world.run(5)
    follower.start()
    settle(world)
    assert world.saved == {b"late"}


def test_a_set_in_an_outbox_undoes_no_later_write_of_its_own_datacenter():
    world, copies = changed((3, 1))
    heal = restore(world, copies)
    follower = next(one for one in copies for replica in one.node.replicas.values() if replica.leader != one.member)
    other = next(one for one in copies if one is not follower)
    write(other, "SET {r}a v", "RENAME {r}a {r}b")
    delay_overwrites(follower)
    assert {ask(follower, "SET", key, "10") for key in ("set", "removed", "counted", "{r}b")} == {b"OK"}
    follower.kill()
    del follower.send
    world.run(0.1)
    write(other, "SET set 20", "SET removed v", "DEL removed", "INCR counted")
    heal()
    world.run(6)
    follower.start()
    keys = settle(world)
    assert [keys.get(key) for key in (b"set", b"removed", b"counted", b"{r}b")] == [b"20", None, b"11", b"10"]


@pytest.mark.parametrize("first", [b"SET key 0 NX PXAT %d", b"SET key 0 PXAT %d", b"PEXPIREAT key %d"])
def test_a_key_that_has_expired_does_not_return_without_its_deadline(first):
    world, copies = changed((1, 1))
    heal, (second,) = restore(world, copies), copies
    write(second, *["SET key 0"] * first.startswith(b"PEXPIREAT"))
    commands = tuple((first % (second.wall_us() // 1000 + 2000)).split()), (b"INCR", b"key")
    assert ask(second, Transaction(commands), level="DC_QUORUM")[-1] == 1
    world.run(4)
    heal()
    assert b"key" not in settle(world)


def test_a_node_from_before_the_first_change_joins_although_its_address_was_added_again():
    world = MovingWorld(1, 1, remote=[(1, 1)], delay_ms=10)
    world.start()
    first, second = world.members
    write(first, "SET deleted v")
    settle(world)
    keys, files, _ = copy_of(second)[second]
    pinned = Stored(id=second.mover.id, pinned=world.map.nodes)
    world.change(remove=["dc2"])
    write(first, "DEL deleted")
    settle(world)
    again = MapNode("n1:1#2", "dc2", "r0", "n1", 1, (0,))
    second.kill()
    second.stop_store()
    second._contacts = [first.address]
    start([second], empty([second]))
    world.order(world.map.begun((*world.map.nodes, again), [], 0, 77), first)
    settle(world)
    second._contacts = ()
    heal = restore(world, {second: (keys, files, pinned)})
    write(second, "SET own v")
    heal()
    assert settle(world) == {b"own": b"v"}


def test_a_removed_node_that_is_restored_sets_its_later_writes_aside():
    world = MovingWorld(1, 1, remote=[(1, 1), (1, 1)], delay_ms=10)
    world.start()
    first, _, third = world.members
    write(third, "SET early old")
    settle(world)
    copies = copy_of(third)
    world.change(remove=[third.datacenter])
    assert world.run(30, world.has_changed)
    world.run(5)
    heal = restore(world, copies)
    write(third, "SET late new")
    heal()
    assert world.run(30, lambda: third.stored.map and not third.stored.old_writes)
    assert world.saved == {b"late"} and first.store.keys.get(b"early") == b"old"


@pytest.mark.parametrize("restarts", [False, True])
def test_restored_voters_do_not_end_a_pause_without_the_new_node(restarts):
    world = MovingWorld(1, 1, remote=[(1, 1)], delay_ms=10)
    world.start()
    first, second = world.members
    settle(world)
    world.change(add=[("dc1", "r0")])
    assert world.run(10, lambda: first.mover.map.is_paused, every_us=0)
    copies = copy_of(first) | copy_of(second)
    assert not second.stored.map.is_paused
    settle(world)
    (added,) = set(world.members) - copies.keys()
    write(first, *(f"SET {key.decode()} v" for key in expected(later=0)))
    settle(world)
    held = expected(later=0).keys() & added.store.keys.values.keys()
    stop(world, "dc1"), stop(world, "dc2")
    start([second], copies, with_position=True)
    world.run(1)
    if restarts:
        start(stop(world, "dc2"))
    start([first], copies, with_position=True)
    world.run(10)
    assert first.stored.map.is_paused and not recovery_rows(first.node)
    start([added])
    assert held and settle(world).keys() >= held


@pytest.mark.parametrize("place", [("dc1", "r1"), ("dc2", "r0")], ids=["a rack", "a datacenter"])
@pytest.mark.parametrize("is_paused", [False, True], ids=["copying", "paused"])
def test_a_node_that_is_restored_from_before_its_first_log_takes_the_newer_keys(place, is_paused):
    world = MovingWorld(1, 1, delay_ms=10)
    world.start()
    (first,) = world.members
    first.store.keys.values |= {b"changed": b"old", b"deleted": b"old"}
    world.change(add=[place])
    assert world.run(10, lambda: first.stored.map.is_paused == is_paused, every_us=0)
    copies = copy_of(first)
    assert not first.stored.map.layout.has_log
    assert world.run(30, world.has_changed)
    write(first, "SET changed new", "DEL deleted")
    settle(world)
    heal = restore(world, copies) if place[0] == "dc2" else restore_rack(world, copies)
    assert first.stored.map.is_paused == is_paused
    first.store.keys.values |= {} if is_paused else {b"unlogged": b"v"}
    heal()
    assert settle(world) == {b"changed": b"new"}
    assert (b"unlogged" in world.saved, bool(world.saved)) == (not is_paused, not is_paused)


@pytest.mark.parametrize("state", ["copying", "paused"])
@pytest.mark.parametrize("lost_ones", ["the new node", "a member", "a member with its old log"])
def test_a_lost_node_that_knows_the_switch_follows_the_abort_of_restored_voters(state, lost_ones, monkeypatch):
    loses_member = lost_ones != "the new node"
    if "old log" in lost_ones:
        monkeypatch.setattr(LocalSteps, "_clean", lambda *_: None)
    world = MovingWorld(1, 1, remote=[(1, 1)], delay_ms=10)
    world.start()
    first, second = world.members
    write(first, "SET before v")
    settle(world)
    world.change(add=[("dc3", "r0")])
    version = 1 + (state == "paused")
    assert world.run(10, lambda: first.mover.map.version == second.mover.map.version == version, every_us=0)
    copies = copy_of(first) | ({} if loses_member else copy_of(second))
    world.run(3)
    lost = [one for one in world.members if one not in copies]
    write(first, "SET given_up v", "DEL before")
    world.run(2)
    monkeypatch.undo()
    for name in ("dc1", "dc2", "dc3"):
        stop(world, name)
    start(copies, copies, with_position=True)
    world.run(5)
    first.happen(first.life, first.wake_mover, lambda: first.mover.declare_lost([one.stored.id for one in lost]))
    assert world.run(10, lambda: first.stored.map.dead)
    world.run(5)
    write(first, "SET after v")
    start(lost)
    assert world.run(10, lambda: len({one.stored.map for one in world.machines.values()}) == 1)
    assert world.members == [first, second]
    assert settle(world).keys() == {b"before", b"after"}
    assert world.saved == ({b"given_up"} if loses_member else set())
