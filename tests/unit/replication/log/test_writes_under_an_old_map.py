"""Writes that a restored node takes before it learns the current cluster map, in the simulator."""

import pytest

from dynomite_mp.replication.moves.missed_switch import OldWrites
from tests.sim.log.runs import ask
from tests.unit.replication.log.test_restored_datacenters import (
    NUMBERS,
    apart,
    changed,
    empty,
    expected,
    settle,
    start,
    stop,
)


@pytest.mark.parametrize(
    "remote", [[(1, 1)], [(3, 1)], [(1, 2), (1, 1)]], ids=["one machine", "three racks", "three datacenters"]
)
def test_the_writes_from_before_it_learns_the_map_stay(remote):
    world, copies = changed(*remote)
    restored = stop(world, "dc2")
    first = next(one for one in world.members if one.datacenter == "dc1")
    assert ask(first, "INCRBY", "count", "10") == 10
    heal = apart(world, restored)
    start(restored, copies, with_position=True)
    world.run(3)
    for words in ("SET added v", "INCR count", "DEL changed0", "SET both first", "SET {a}1 v", "RENAME {a}1 {a}2"):
        assert ask(restored[0], *words.split(), level="DC_QUORUM") in (b"OK", 1)
    assert ask(first, "SET", "both", "second") == b"OK"
    heal()
    wanted = expected(changed=b"new") | {b"added": b"v", b"count": b"11", b"both": b"second", b"{a}2": b"v"}
    del wanted[b"changed0"]
    assert settle(world) == wanted
    assert world.misplaced() == []


@pytest.mark.parametrize("is_write_older", [True, False])
def test_a_write_is_set_aside_only_if_the_receivers_history_does_not_reach_back_to_it(is_write_older):
    world, copies = changed((1, 1))
    restored, receivers = stop(world, "dc2"), [one for one in world.members if one.datacenter == "dc1"]
    heal = apart(world, restored)
    start(restored, copies, with_position=True)
    world.run(3)
    if is_write_older:
        assert ask(restored[0], "SET", "{a}key", "v", level="DC_QUORUM") == b"OK"
    assert ask(receivers[0], "DEL", "{a}key") == 0
    assert ask(receivers[0], "SET", "{a}other", "v") == b"OK"
    world.run(0.5)
    for log in (replica.copy.log for one in receivers for replica in one.node.replicas.values()):
        log.trim(log.last, 0, 1 << 30)
    if not is_write_older:
        assert ask(restored[0], "SET", "{a}key", "v", level="DC_QUORUM") == b"OK"
    heal()
    assert (b"{a}key" in settle(world), b"{a}key" in world.saved) == (not is_write_older, is_write_older)


@pytest.mark.parametrize("is_write_older", [True, False])
def test_a_write_undoes_no_deletion_that_the_receiver_has_copied_without_its_key(is_write_older):
    world, copies = changed((1, 1), (1, 1))
    restored, (third,) = stop(world, "dc2"), [one for one in world.members if one.datacenter == "dc3"]
    heal = apart(world, restored)
    start(restored, copies, with_position=True)
    world.run(3)
    if is_write_older:
        assert ask(restored[0], "SET", "key", "v", level="DC_QUORUM") == b"OK"
    receivers = stop(world, "dc1")
    assert [ask(third, *words.split(), level="DC_QUORUM") for words in ("SET key x", "DEL key")] == [b"OK", 1]
    assert ask(third, "SET", "other", "v", level="DC_QUORUM") == b"OK"
    world.run(1)
    for log in (replica.copy.log for replica in third.node.replicas.values()):
        log.trim(log.last, 0, 1 << 30)
    start(receivers)
    world.run(8)
    if not is_write_older:
        assert ask(restored[0], "SET", "key", "v", level="DC_QUORUM") == b"OK"
    heal()
    assert (b"key" in settle(world), b"key" in world.saved) == (not is_write_older, is_write_older)


@pytest.mark.parametrize("is_value_first", [False, True])
def test_a_write_counts_once_if_another_replica_sends_its_value(is_value_first, monkeypatch):
    world, copies = changed((2, 1))
    trimmed, whole = restored = stop(world, "dc2")
    heal = apart(world, restored)
    start(restored, copies, with_position=True)
    world.run(3)
    assert [ask(whole, "INCR", key, level="DC_QUORUM") for key in ("count", "count", "other")] == [1, 2, 1]
    world.run(0.5)
    (log,) = (one.copy.log for one in trimmed.node.replicas.values())
    log.trim(0, 0, 1)
    log.compact(False)
    late, send = whole if is_value_first else trimmed, OldWrites.send
    with monkeypatch.context() as slow:
        slow.setattr(OldWrites, "send", lambda own, *given: own._host is not late.host and send(own, *given))
        heal()
        assert world.run(10, lambda: b"count" in world.contents(None)["dc1", "r0"])
    assert settle(world) == expected(changed=b"new") | {b"count": b"2", b"other": b"1"}


def test_a_flush_while_the_old_writes_are_read_deletes_no_key_elsewhere(monkeypatch):
    world, copies = changed((1, 1))
    (restored,) = stop(world, "dc2")
    heal = apart(world, [restored])
    start([restored], copies, with_position=True)
    world.run(3)
    assert ask(restored, "SET", "{changed0}new", "v", level="DC_QUORUM") == b"OK"
    assert ask(restored, "RENAME", "{changed0}new", "changed0", level="DC_QUORUM") == b"OK"
    collect = OldWrites._collect_log

    def flushing(writes, name):
        for key in list(restored.store.keys.values):
            restored.store.evict(key)
        return collect(writes, name)

    monkeypatch.setattr(OldWrites, "_collect_log", flushing)
    heal()
    assert settle(world).items() >= expected(changed=b"new").items()


@pytest.mark.parametrize("at", [0, 1], ids=["its keys have moved", "they have not"])
def test_the_writes_of_a_new_disk_with_an_old_file_stay(at):
    world, copies = changed((1, 1))
    machine = list(copies)[at]
    assert ask(machine, "INCRBY", "count", "10") == 10
    settle(world)
    machine.kill()
    machine.stop_store()
    heal = apart(world, [machine])
    start([machine], empty([machine]))
    world.run(4)
    for key in ("count", *(f"added{number}" for number in NUMBERS)):
        assert ask(machine, "INCR", key) == 1
    heal()
    assert settle(world) == expected(changed=b"new", added=b"1") | {b"count": b"11"}
    assert world.misplaced() == []
