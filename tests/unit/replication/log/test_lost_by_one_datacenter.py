"""One datacenter loses keys or fields to its clock or its eviction, and the others have them. In the simulator."""

import copy

import pytest

from dynomite_mp.protocol.log.messages import Decide
from dynomite_mp.replication.datacenters.reloads import has_evicted
from dynomite_mp.workers.io.log.report import recovery_rows
from tests.kit.operations import Transaction
from tests.sim.log import copies_with_deadlines, early_expiries, mixed_eviction
from tests.sim.log.damages import DAMAGES
from tests.sim.log.datacenters import call, datacenters, replied, settle_all, settled
from tests.sim.log.expiring_fields import state_of
from tests.sim.log.runs import partition
from tests.sim.log.scripts import conflicts_in, stored
from tests.sim.log.store_commands import Keys
from tests.sim.log.world import World
from tests.unit.replication.log.test_catch_up import write
from tests.unit.replication.log.test_deferrals import LOG, overflow

KEYS = [f"k{number}" for number in range(20)]


@pytest.fixture
def fields_expire(monkeypatch):
    monkeypatch.setattr(Keys, "has_field_deadlines", True)


@pytest.mark.usefixtures("fields_expire")
@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.parametrize("is_cut", [False, True], ids=["linked", "cut"])
@pytest.mark.parametrize("first", ["HSET k f 0", "HSET k f 5 kept 1", "HSET k f 5; PEXPIRE k 800000"])
@pytest.mark.parametrize(
    "again",
    [
        "HSETNX k f 1", "HINCRBY k f 1", "HSET k f 1", "HSET k g 1", "HSETNX k g 1", "HPERSIST k FIELDS 1 f",
        "HPEXPIREAT k 1900000000000 FIELDS 1 f", "HSETNX k f 1; HPEXPIREAT k 1900000000000 FIELDS 1 f", "SADD k a",
    ],
)  # fmt: skip
def test_a_field_that_has_expired_by_its_writers_clock_counts_nowhere(again, first, is_cut, count):
    world, writer, *_ = datacenters(count)
    writer.clock_offset_us += 2_000_000
    write(writer, *first.split("; "))
    world.run(3)
    heal = partition(world, [writer.member]) if is_cut else lambda: None
    assert call(writer, "HPEXPIREAT", "k", writer.wall_us() // 1000 + 300, "FIELDS", 1, "f") == [1]
    world.run(0.5)
    for command in again.split("; "):
        call(writer, *command.split())
    expected = state_of(writer.store.keys, b"k")
    heal()
    world.run(4)
    settled(world)
    assert state_of(writer.store.keys, b"k") == expected


@pytest.mark.usefixtures("fields_expire")
@pytest.mark.parametrize("removal", ["HDEL k x", "HPEXPIREAT k 1 FIELDS 1 x"])
@pytest.mark.parametrize("again", ["HSET k g 1", "SET k 1 NX", "SADD k a"])
def test_a_transaction_can_empty_a_hash_whose_other_field_has_expired_only_at_its_writer(removal, again):
    world, writer, _ = datacenters()
    writer.clock_offset_us += 2_000_000
    write(writer, "HSET k x 1", "PEXPIRE k 800000")
    world.run(3)
    write(writer, f"HSETEX k PXAT {writer.wall_us() // 1000 + 300} FIELDS 1 f 1")
    world.run(0.5)
    replied(writer, Transaction([tuple(one.encode().split()) for one in (removal, again)]))
    expected = state_of(writer.store.keys, b"k")
    world.run(4)
    settled(world)
    assert state_of(writer.store.keys, b"k") == expected


@pytest.mark.usefixtures("fields_expire")
@pytest.mark.parametrize("count", [2, 3])
def test_fields_that_a_wrong_clock_has_expired_return_from_another_datacenter(count):
    world, one, *_ = datacenters(count)
    deadline_ms = one.wall_us() // 1000 + 100_000
    write(
        one, *(text for key in KEYS for text in (f"HSET {key} kept 1", f"HSETEX {key} PXAT {deadline_ms} FIELDS 1 f 2"))
    )
    settled(world)
    one.clock_offset_us = 120_000_000
    one.store.execute([b"SCAN", b"0"], one.wall_us() // 1000)  # Redis expires fields in the background
    world.run(1)
    one.clock_offset_us = 0
    world.run(5)
    settled(world)
    assert [stored(one, key) for key in KEYS] == [{b"kept": b"1", b"f": b"2"}] * len(KEYS)


def with_evicted_keys(count):
    world, writer, cache, *others = datacenters(count, limits=LOG)
    cache.store.evicts = True
    write(writer, *(f"SET {key} v" for key in KEYS))
    world.run(3)
    for key in KEYS[1:]:
        cache.store.evict(key.encode())
    return world, writer, cache, *others


def overflow_table(machine):
    machine.world.run(2.2)  # until then, a leader keeps the entries that it sends in memory
    write(machine, *(f"SET {number}{'x' * 1000} 1 PX 100" for number in range(80)))
    machine.world.run(2.5)


@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.parametrize("keeps", [True, False], ids=["own side", "the cache"])
def test_an_operator_decides_about_a_cache_that_has_forgotten_its_deletions(keeps, count):
    world, writer, cache, *others = with_evicted_keys(count)
    heal = partition(world, [cache.member])
    overflow_table(cache)
    write(cache, f"DEL {KEYS[0]}", "SET new 1")
    heal()
    world.run(10)
    assert [stored(writer, key) for key in KEYS] == [b"v"] * len(KEYS)
    theirs, own = recovery_rows(writer.node)
    assert own.reason == "dc2 evicts keys, and no longer knows which keys it has deleted"
    assert theirs.gives_up.endswith("and all keys that it has evicted") and own.nodes == ("dc1/r0/0",)
    for one in (writer, *others):
        one.happen(one._life, one.node.decide, Decide(leader=(one if keeps else cache).member))
    world.run(3)
    settle_all(world)
    for one in (writer, cache, *others):
        assert [stored(one, key) for key in ("new", *KEYS)] == [b"1", None] + [b"v" if keeps else None] * len(KEYS[1:])


@pytest.mark.parametrize(("command", "value"), [("SET", b"w"), ("APPEND", b"vw")])
def test_a_key_that_its_source_has_evicted_comes_from_its_writer(command, value):
    world, writer, cache, late = datacenters(3)
    cache.store.evicts = True
    write(writer, *(f"SET {key} v" for key in KEYS))
    world.run(3)
    heal = partition(world, [late.member])
    write(writer, *(f"{command} {key} w" for key in KEYS), f"DEL {KEYS[0]}", "SET new 1")
    world.run(0.5)
    for key in ("new", *KEYS[2:]):
        cache.store.evict(key.encode())
    writer.kill()
    heal()
    world.run(6)
    assert [stored(late, key) for key in KEYS[:3]] == [None, value, None]
    assert (KEYS[2].encode() in conflicts_in(world)) == (command == "APPEND")
    writer.start()
    world.run(3)
    settle_all(world)
    for one in (writer, late):
        assert [stored(one, key) for key in ("new", *KEYS)] == [b"1", None] + [value] * len(KEYS[1:])


def test_a_value_is_set_aside_if_a_cache_has_changed_it_and_then_evicted_it():
    world, cache, late = datacenters(limits=LOG)
    cache.store.evicts = True
    write(late, "RPUSH changed a", "SET replaced a", "SET deleted a")
    world.run(3)
    heal = partition(world, [late.member])
    world.run(2.2)
    write(cache, "RPUSH changed b", "SET replaced b", "DEL deleted")
    cache.store.evict(b"changed")
    cache.store.evict(b"replaced")
    overflow(cache)
    heal()
    world.run(8)
    assert [stored(late, key) for key in ("changed", "replaced", "deleted")] == [None] * 3
    assert [key in conflicts_in(world) for key in (b"changed", b"replaced", b"deleted")] == [True, False, False]


def test_a_key_that_a_lost_datacenter_has_emptied_is_missing_at_both_survivors():
    world, writer, cache, late = datacenters(3)
    cache.store.evicts = True
    write(writer, "RPUSH k job")
    world.run(3)
    heal = partition(world, [late.member])
    write(writer, "LPOP k")
    world.run(0.5)
    writer.kill()
    heal()
    world.run(6)
    assert (stored(cache, "k"), stored(late, "k")) == (None, None)


def test_a_kept_key_gets_the_write_that_a_cache_has_evicted_and_forgotten():
    world, writer, cache, late = with_evicted_keys(3)
    heal = partition(world, [late.member])
    write(writer, *(f"SET {key} w" for key in KEYS))
    world.run(0.5)
    writer.kill()
    for key in KEYS:
        cache.store.evict(key.encode())
    overflow_table(cache)
    heal()
    world.run(10)
    late.happen(late._life, late.node.decide, Decide(leader=late.member))
    world.run(3)
    writer.start()
    world.run(10)
    writer.happen(writer._life, writer.node.decide, Decide(leader=writer.member))
    world.run(3)
    settle_all(world)
    assert [stored(one, key) for one in (writer, late) for key in KEYS] == [b"w"] * 2 * len(KEYS)


def test_a_restored_datacenter_gets_its_own_removal_back_from_a_cache():
    world, writer, cache = datacenters()
    cache.store.evicts = True
    write(writer, "RPUSH k job")
    world.run(3)
    older = copy.deepcopy((writer.disks, writer.store.keys))
    write(writer, "LPOP k")
    world.run(0.5)
    writer.kill()
    writer.disks, writer.store.keys = older
    writer.start()
    world.run(3)
    settled(world)
    assert stored(writer, "k") is None


@pytest.mark.parametrize("is_away", [False, True])
def test_a_restored_datacenter_gets_the_writes_back_that_a_cache_has_evicted(is_away):
    world, cache, writer, third = datacenters(3)
    cache.store.evicts = True
    write(writer, "SET count 100", "RPUSH jobs job", "SET deleted v")
    world.run(3)
    older = copy.deepcopy((writer.disks, writer.store.keys))
    write(writer, "INCR count", "LPOP jobs", "SET new v", "DEL deleted")
    world.run(3)
    cache.store.evict(b"count")
    cache.store.evict(b"new")
    writer.kill()
    heal = partition(world, [third.member]) if is_away else lambda: None
    writer.disks, writer.store.keys = older
    writer.start()
    world.run(6)
    heal()
    world.run(3)
    settle_all(world)
    for one in (writer, third):
        assert [stored(one, key) for key in ("count", "jobs", "new", "deleted")] == [b"101", None, b"v", None]
    assert bool(conflicts_in(world)) == is_away


def test_a_key_that_a_cache_has_written_and_evicted_comes_from_a_third_datacenter():
    world, cache, third, late = datacenters(3, limits=LOG)
    cache.store.evicts = True
    write(late, "RPUSH changed a", "SET deleted a")
    world.run(3)
    heal = partition(world, [late.member])
    world.run(2.2)
    write(cache, "RPUSH changed b", "SET new b", "DEL deleted")
    world.run(0.5)
    cache.store.evict(b"changed")
    cache.store.evict(b"new")
    overflow(cache)
    heal()
    world.run(3)
    settle_all(world)
    for one in (third, late):
        assert [stored(one, key) for key in ("changed", "new", "deleted")] == [[b"a", b"b"], b"b", None]


@pytest.mark.parametrize("is_away", [False, True])
def test_the_survivors_get_the_writes_of_a_lost_datacenter_that_a_cache_has_evicted(is_away):
    world, cache, late, third, writer = datacenters(4)
    cache.store.evicts = True
    write(writer, "SET count 100")
    world.run(3)
    heal = partition(world, [late.member])
    world.run(2.2)
    write(writer, "INCR count", "SET new v")
    world.run(0.5)
    cache.store.evict(b"count")
    cache.store.evict(b"new")
    writer.kill()
    world.run(3)
    if is_away:
        third.kill()
    heal()
    world.run(6)
    if is_away:
        third.start()
    world.run(8)
    assert [stored(one, key) for one in (late, third) for key in ("count", "new")] == [b"101", b"v"] * 2


@pytest.mark.parametrize("racks", [1, 3])
def test_a_datacenter_reloads_its_keys_when_it_no_longer_evicts(racks):
    world = World(1, racks, remote=[(1, 1)], delay_ms=10)
    *caches, writer = world.machines.values()
    for one in caches:
        one.store.evicts = True
    world.start()
    settle_all(world)
    write(writer, *(f"SET {key} v" for key in KEYS))
    world.run(3)
    heal = partition(world, [writer.member])
    for one in caches:
        for key in KEYS:
            one.store.evict(key.encode())
    call(caches[0], "SET", KEYS[0], "w")
    call(caches[0], "DEL", KEYS[0])
    for one in caches:
        one.kill()
        one.store.evicts = False
        one.start()
        world.run(4)
    copies = [replica.copy for one in caches for replica in one.node.replicas.values()]
    assert all(map(has_evicted, copies))
    heal()
    assert world.run(20, lambda: not any(map(has_evicted, copies)))
    settle_all(world)
    for one in (*caches, writer):
        assert [stored(one, key) for key in KEYS] == [None] + [b"v"] * len(KEYS[1:])


@pytest.mark.parametrize("is_corrected", [True, False])
@pytest.mark.parametrize("keeps", [True, False], ids=["own side", "the source"])
def test_an_operator_decides_about_a_source_that_has_expired_keys_and_forgotten_its_deletions(keeps, is_corrected):
    world, source, writer = datacenters(limits=LOG)
    write(writer, "SET expiring v PX 1000000", "SET deleted v")
    world.run(3)
    heal = partition(world, [writer.member])
    source.clock_offset_us = 1_200_000_000
    source.store.execute([b"SCAN", b"0"], source.wall_us() // 1000)  # Redis expires keys in the background
    world.run(3)
    source.clock_offset_us *= not is_corrected
    world.run(2)
    write(source, "DEL deleted")
    overflow_table(source)
    heal()
    world.run(10)
    assert stored(writer, "expiring") == b"v"
    theirs, own = recovery_rows(writer.node)
    assert own.reason == "dc1 may have expired keys early, and no longer knows which keys it has deleted"
    assert theirs.gives_up.endswith("and all keys and fields that it has expired early")
    writer.happen(writer._life, writer.node.decide, Decide(leader=(writer if keeps else source).member))
    world.run(3)
    source.clock_offset_us = 0
    world.run(5)
    settle_all(world)
    assert stored(writer, "deleted") is None and b"deleted" not in conflicts_in(world)
    assert [stored(one, "expiring") for one in (writer, source)] == [b"v" if keeps else None] * 2
    assert (b"expiring" in conflicts_in(world)) != keeps


@pytest.mark.usefixtures("fields_expire")
@pytest.mark.parametrize(("later_s", "waits"), [(50, False), (900, True)])
def test_a_catch_up_waits_for_an_operator_only_if_some_field_would_live_long(later_s, waits):
    world, source, writer = datacenters(limits=LOG)
    for field, seconds in ("soon", 40), ("later", later_s):
        call(writer, "HSETEX", "h", "PXAT", writer.wall_us() // 1000 + seconds * 1000, "FIELDS", 1, field, "v")
    world.run(3)
    heal = partition(world, [writer.member])
    source.clock_offset_us = 1_200_000_000
    world.run(3)
    overflow_table(source)
    heal()
    world.run(10)
    assert bool(stored(writer, "h")) is waits and (b"h" in conflicts_in(world)) is not waits
    assert any("expired keys early" in row.reason for row in recovery_rows(writer.node)) is waits


@pytest.mark.parametrize("loss", ["clock", "eviction"])
@pytest.mark.parametrize("is_empty", [True, False], ids=["full sync", "catch-up"])
def test_keys_that_a_source_has_lost_come_from_a_third_datacenter_later(loss, is_empty):
    world, source, writer, late = datacenters(3)
    source.store.evicts = loss == "eviction"
    late.kill()
    world.run(3)
    write(writer, *(f"SET {key} v PX 100000" for key in KEYS))
    world.run(0.5)
    heal = partition(world, [writer.member])
    source.clock_offset_us = 120_000_000 * (loss == "clock")
    for key in KEYS:
        source.store.keys.delete(key.encode()) if loss == "clock" else source.store.evict(key.encode())
    if is_empty:
        DAMAGES["new_disk"](world, late)
    late.start()
    world.run(10)
    late.happen(late._life, late.node.decide, Decide(lost=[writer.member]))
    world.run(5)
    assert [stored(late, key) for key in KEYS] == [None] * len(KEYS)
    source.kill()
    heal()
    world.run(10)
    assert [stored(late, key) for key in KEYS] == [b"v"] * len(KEYS)


def test_a_value_is_set_aside_if_a_cache_has_evicted_it_and_then_changed_it():
    world, cache, late = datacenters(limits=LOG)
    cache.store.evicts = True
    write(late, "RPUSH evicted a", "RPUSH whole a")
    world.run(3)
    heal = partition(world, [late.member])
    world.run(2.2)
    cache.store.evict(b"evicted")
    write(cache, "RPUSH evicted b", "RPUSH whole b", "RPUSH new b")
    overflow(cache)
    heal()
    world.run(8)
    assert [stored(late, key) for key in ("evicted", "whole", "new")] == [[b"b"], [b"a", b"b"], [b"b"]]
    assert [key in conflicts_in(world) for key in (b"evicted", b"whole", b"new")] == [True, False, False]


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("gap_s", [0, 0.1, 1.2])
def test_a_datacenter_whose_clock_is_ahead_deletes_no_key_that_the_others_exchange(seed, gap_s):
    world, ahead, writer, new = datacenters(3, seed=seed)
    write(writer, "SET k v PX 100000")
    world.run(1)
    ahead.clock_offset_us = 120_000_000
    ahead.store.keys.delete(b"k")
    world.run(7)
    new.kill()
    world.run(0.3)
    DAMAGES["new_disk"](world, new)
    heal = partition(world, [writer.member])
    new.start()
    world.run(gap_s)
    heal()
    world.run(6)
    assert [stored(one, "k") for one in (writer, new)] == [b"v", b"v"]
    ahead.clock_offset_us = 0
    assert world.run(10, lambda: stored(ahead, "k") == b"v")


@pytest.mark.parametrize("seed", [56, 94, 129, 139, 171])
def test_a_datacenter_whose_clock_is_ahead_costs_the_others_no_key(seed):
    assert copies_with_deadlines.problems_of(seed) == []


@pytest.mark.parametrize("seed", [26, 66, 110, 148, 205, 252, 256, 302, 572])
def test_a_datacenter_whose_clock_is_ahead_costs_the_others_no_field_and_no_write(seed):
    assert early_expiries.problems_of(seed) == []


@pytest.mark.parametrize("seed", [15, 18])
def test_a_cache_gets_the_value_whose_removal_the_others_have_ignored(seed):
    assert mixed_eviction.problems_of(seed) == []


@pytest.mark.parametrize("is_away", [False, True])
def test_an_empty_datacenter_is_filled_from_one_that_does_not_evict(is_away):
    world, cache, writer, new = datacenters(3)
    cache.store.evicts = True
    write(writer, *(f"SET {key} v" for key in KEYS))
    world.run(3)
    for key in KEYS:
        cache.store.evict(key.encode())
    new.kill()
    DAMAGES["new_disk"](world, new)
    heal = partition(world, [writer.member]) if is_away else lambda: None
    new.start()
    world.run(6)
    heal()
    world.run(3)
    settle_all(world)
    assert [stored(new, key) for key in KEYS] == [b"v"] * len(KEYS)
