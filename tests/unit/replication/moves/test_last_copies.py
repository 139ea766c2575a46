"""A former owner keeps the moved keys if their new shard is lost just after the switch, and sends them again."""

import errno

import pytest

from dynomite_mp.datastore.redis import store
from dynomite_mp.protocol.log import entries
from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.protocol.log.packing import pack
from dynomite_mp.replication.moves import last_copies
from dynomite_mp.replication.moves.merging import Merger, Sender
from dynomite_mp.replication.moves.status import status_of
from tests.sim.log import runs
from tests.sim.log.move_runs import FAULTS
from tests.sim.log.moves import MovingWorld, described

KEYS = {b"k%d" % number for number in range(30)}


def keys_at(machine):
    return {key for key in machine.store.keys.values if not key.startswith(RESERVED)}


def switching(nodes=1, **change):
    """Return a cluster of one rack at the moment of a switch, its first node, and the node that it adds."""
    world = MovingWorld(1, 2)
    world.start()
    assert world.run(10, world.is_settled), described(world)
    old = world.members[0]
    for key in sorted(KEYS):
        assert runs.ask(old, "SET", key.decode(), "7", level="DC_QUORUM") == b"OK"
    world.change(remove=["dc1/r1"])
    assert world.run(30, world.is_settled), described(world)
    world.change(add=[("dc1", "r0")] * nodes, **change)
    assert world.run(30, lambda: not world.map.target, every_us=0), described(world)
    return world, old, list(world.machines.values())[-1]


def values_of(world):
    (rack,) = world.contents(None).values()
    return {key: value for key, (value, _) in rack.items()}


def accept_loss(world):
    for machine in world.members:
        machine.happen(machine.life, lambda own=machine: [one.accept_loss() for one in own.node.replicas.values()])
    assert world.run(30, world.is_settled), described(world)
    assert world.misplaced() == []


@pytest.mark.parametrize("is_removed", [False, True], ids=["stays", "leaves"])
@pytest.mark.parametrize("fault", ["new_machine", "store_empty"])
def test_an_empty_new_owner_gets_the_keys_again(fault, is_removed):
    world, old, new = switching(remove=["n0:1"] * is_removed)
    start = FAULTS[fault](world, new)
    world.run(1)
    start()
    world.run(10)
    assert keys_at(old) == KEYS
    status = status_of(new.mover)
    assert (status["last_copies"], status["returning_keys"]) == ([old.address], []), described(world)
    assert [runs.ask(new, "GET", key.decode()) for key in KEYS] == [b"7"] * len(KEYS)
    accept_loss(world)
    assert values_of(world) == dict.fromkeys(KEYS, b"7")


@pytest.mark.parametrize("fault", ["new_machine", "store_empty"])
def test_the_keys_go_underneath_later_writes_and_not_to_a_healthy_shard(fault):
    world, old, new = switching(nodes=2, remove=["n0:1"])
    start = FAULTS[fault](world, new)
    (shard,) = world.map.layout.shards_at(world.map.ids[new.address])
    deleted, counted, replaced, *_ = filter(world.keys_in(shard), sorted(KEYS))
    healthy = next(key for key in sorted(KEYS) if not world.keys_in(shard)(key))
    world.run(0.5)
    old.kill()
    start()
    world.run(3)
    for words in (("SET", deleted, "x"), ("DEL", deleted), ("INCR", counted), ("SET", replaced, "x"), ("DEL", healthy)):
        assert runs.ask(new, words[0], words[1].decode(), *words[2:], level="DC_QUORUM") in (b"OK", 1)
    old.start()
    accept_loss(world)
    assert values_of(world) == dict.fromkeys(KEYS - {deleted, healthy}, b"7") | {counted: b"8", replaced: b"x"}


def test_nodes_that_are_declared_lost_one_by_one_all_stay_declared():
    world, old, _ = switching(4)
    dead = [one for one in world.members if one is not old][:2]
    for machine in dead:
        FAULTS["new_machine"](world, machine)
    world.run(3)
    for machine in dead:
        old.happen(old.life, old.mover.declare_lost, [world.map.ids[machine.address]])
        world.run(3)
    assert set(old.mover.map.dead) == {world.map.ids[one.address] for one in dead}
    assert status_of(old.mover)["unreachable"] == []


def test_declaring_the_only_new_owner_lost_deletes_no_key():
    world, old, new = switching()
    FAULTS["new_machine"](world, new)
    old.happen(old.life, old.mover.declare_lost, [world.map.ids[new.address]])
    assert world.run(10, lambda: world.map.dead), described(world)
    world.run(10)
    assert keys_at(old) == KEYS
    assert status_of(old.mover)["returning_keys"] == [old.address]


def test_values_that_are_too_large_for_restore_return_to_a_shard_that_has_forgotten_its_writes(monkeypatch):
    monkeypatch.setattr(store, "plain_value", lambda dump, **_: dump)  # the simulator's DUMP is no RDB
    monkeypatch.setattr(store, "LARGEST_BYTES", 5)
    world, _, new = switching(remove=["n0:1"])
    start = FAULTS["new_machine"](world, new)
    world.run(1)
    start()
    with monkeypatch.context() as slow:
        slow.setattr(Sender, "send", lambda *_: None)
        world.run(6)
        assert runs.ask(new, "SET", "k0", "later", level="DC_QUORUM") == b"OK"
        assert runs.ask(new, "SET", "k1", "later", level="DC_QUORUM") == b"OK"
        (replica,) = new.node.replicas.values()
        replica.copy.log.trim(replica.copy.log.last, 0, 1 << 30)
    accept_loss(world)
    assert values_of(world) == dict.fromkeys(KEYS, b"7") | {b"k0": b"later", b"k1": b"later"}


def test_a_refused_value_is_set_aside_although_the_first_attempt_fails(monkeypatch):
    world, _, new = switching(remove=["n0:1"])
    on_replies, is_first, attempts = Merger._on_replies, iter([True]), []

    def refuse_once(merger, message):
        if next(is_first, False):
            message = message._replace(replies=[(number, pack(sorted(KEYS))) for number, _ in message.replies])
        on_replies(merger, message)

    def set_aside(writes, _are_conflicts):
        attempts.append({key for write in writes for key in write[entries.KEYS]})
        if len(attempts) == 1:
            raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(Merger, "_on_replies", refuse_once)
    monkeypatch.setattr(new, "set_aside", set_aside)
    FAULTS["new_machine"](world, new)()
    world.run(10)
    accept_loss(world)
    failed, repeated = attempts
    assert failed and repeated == failed


def test_a_former_owner_that_is_flushed_while_it_reads_sends_no_deletions(monkeypatch):
    world, old, new = switching()
    fitting, pages = last_copies.fitting, []

    def flushing(*arguments):
        for key in list(old.store.keys.values):
            old.store.evict(key)
        return fitting(*arguments)

    monkeypatch.setattr(last_copies, "fitting", flushing)
    monkeypatch.setattr(Sender, "take", lambda _, page: pages.append(page))
    start = FAULTS["new_machine"](world, new)
    world.run(1)
    start()
    assert world.run(10, lambda: not keys_at(old))
    world.run(2)
    assert pages == []


def test_the_keys_return_if_the_other_datacenter_has_started_empty_too():
    world = MovingWorld(1, 1, remote=[(1, 1)], delay_ms=40)
    world.start()
    assert world.run(10, world.is_settled), described(world)
    old, remote = world.members
    for key in sorted(KEYS):
        assert runs.ask(old, "SET", key.decode(), "7", level="DC_EACH_SAFE_QUORUM") == b"OK"
    world.change(add=[("dc1", "r0")], remove=[old.address])
    assert world.run(30, lambda: not old.mover.map.target, every_us=0), described(world)
    new = list(world.machines.values())[-1]
    starts = [FAULTS["new_machine"](world, new), FAULTS["new_machine"](world, remote)]
    world.run(1)
    for start in starts:
        start()
    assert world.run(30, world.is_settled), described(world)
    assert (keys_at(new), keys_at(remote), world.misplaced()) == (KEYS, KEYS, [])


@pytest.mark.parametrize("is_sent", [False, True], ids=["during the scan", "after it"])
@pytest.mark.parametrize("fault", ["new_machine", "store_empty", "power"])
def test_a_new_owner_that_loses_the_keys_again_gets_all_of_them(fault, is_sent, monkeypatch):
    monkeypatch.setattr(last_copies, "PAGE_KEYS", 2)
    world, old, new = switching(remove=["n0:1"])
    FAULTS["new_machine"](world, new)()
    assert world.run(10, lambda: keys_at(new), every_us=0)
    before = new.store.snapshot(), new.files()
    assert world.run(10, lambda: len(keys_at(new)) >= (len(KEYS) if is_sent else 10), every_us=0)
    world.run(2 if is_sent else 0)
    if fault == "power":
        new.kill()
        (new.store.keys, new.disks), new.has_crashed = before, True
        new.start()
    else:
        FAULTS[fault](world, new)()
    world.run(10)
    assert keys_at(old) == KEYS
    accept_loss(world)
    assert values_of(world) == dict.fromkeys(KEYS, b"7")
