"""A shard asks another datacenter for keys that no write of its log has left incomplete. In the simulator."""

import pytest

from dynomite_mp.protocol.log.messages import Decide
from dynomite_mp.replication.log.ports import Limits
from tests.sim.log import steady_eviction
from tests.sim.log.datacenters import call, datacenters, settle_all
from tests.sim.log.runs import partition
from tests.sim.log.scripts import conflicts_in, stored
from tests.sim.log.store_commands import Keys
from tests.unit.replication.log.test_catch_up import write
from tests.unit.replication.log.test_deferrals import LOG, overflow
from tests.unit.replication.log.test_lost_by_one_datacenter import overflow_table


@pytest.mark.parametrize(("is_ahead", "persists"), [(True, True), (True, False), (False, True)])
def test_a_repair_copies_nothing_from_a_datacenter_whose_clock_is_ahead(is_ahead, persists):
    world, source, other = datacenters(limits=Limits(is_cache=not persists))
    write(source, "SET k v PX 1000000")
    world.run(3)
    source.clock_offset_us = 1_200_000_000 * is_ahead
    source.store.keys.delete(b"k")
    world.run(4)
    (shard,) = world.shards_by_datacenter["dc2"]
    other.happen(other._life, other.node.want_keys, shard, "dc1", [b"k"])
    world.run(3)
    assert stored(other, "k") == (b"v" if is_ahead else None)


def test_a_key_still_waits_only_for_its_reload_after_a_restart():
    world, cache, writer = datacenters()
    write(writer, "SET k v")
    world.run(3)
    cache.kill()
    cache.store.evicts = True
    cache.start()
    world.run(3)
    cache.store.evict(b"k")
    call(cache, "SET", "other", "v")
    cache.kill()
    cache.store.evicts = False
    cache.start()

    def missing():
        return next(iter(cache.node.replicas.values())).copy.missing

    for _ in range(10_000):
        world.run(0.001)
        if missing().supplier_of(b"k"):
            break
    heal = partition(world, [writer.member])
    call(cache, "SET", "other", "v")
    cache.kill()
    cache.start()
    world.run(3)
    assert missing().awaits_reload(b"k")
    heal()
    assert world.run(20, lambda: stored(cache, "k") == b"v")


def with_early_fields(monkeypatch):
    """The source has written three hashes during a partition, and has then lost their field `token` to its clock."""
    monkeypatch.setattr(Keys, "has_field_deadlines", True)
    world, source, other = datacenters(limits=LOG)
    for key in ("changed", "grown", "both"):
        write(other, f"HSET {key} n 0", f"HSETEX {key} PXAT {other.wall_us() // 1000 + 900_000} FIELDS 1 token 5")
    world.run(3)
    heal = partition(world, [other.member])
    write(source, "HINCRBY changed n 100", f"HSET grown new {'v' * 50}", "HINCRBY both n 100")
    write(other, "HINCRBY both token 1", "HINCRBY both n 1")
    source.clock_offset_us = 1_200_000_000
    world.run(3)
    return world, source, other, heal


def test_the_fields_that_an_operator_keeps_undo_no_write_of_other_fields(monkeypatch):
    world, source, other, heal = with_early_fields(monkeypatch)
    overflow_table(source)
    heal()
    world.run(10)
    other.happen(other._life, other.node.decide, Decide(leader=other.member))
    world.run(3)
    source.clock_offset_us = 0
    world.run(5)
    settle_all(world)
    for one in (source, other):
        assert stored(one, "changed") == {b"n": b"100", b"token": b"5"}
        assert stored(one, "grown") == {b"n": b"0", b"new": b"v" * 50, b"token": b"5"}
        assert stored(one, "both") == {b"n": b"101", b"token": b"6"}


def test_a_hash_that_loses_a_field_to_a_larger_value_is_set_aside(monkeypatch):
    world, source, other, heal = with_early_fields(monkeypatch)
    overflow(source)
    heal()
    world.run(10)
    assert b"token" not in stored(other, "grown") and b"grown" in conflicts_in(world)


def with_cache(count=2):
    """The first datacenter evicts."""
    world, cache, *others = datacenters(count)
    cache.kill()
    cache.store.evicts = True
    cache.start()
    return world, cache, *others


def after_writes_of_an_evicted_key(first, later, count, gap_s, *, is_cache_last):
    world, cache, whole, *others = with_cache(count)
    world.run(3)
    write(whole, first)
    world.run(3)
    cache.store.evict(b"k")
    heal = partition(world, [cache.member]) if gap_s else lambda: None
    world.run(gap_s)
    for one in (whole, cache) if is_cache_last else (cache, whole):
        text = later if isinstance(later, str) else later[one is cache]
        write(one, text.replace("V", "1" if one is cache else "2"))
        world.run(0.002)
    heal()
    world.run(3)
    settle_all(world)
    values = [stored(one, "k") for one in (cache, whole, *others)]
    assert values == values[:1] * count
    return world, values[0]


@pytest.mark.parametrize("is_cache_last", [True, False])
@pytest.mark.parametrize(("count", "gap_s"), [(2, 0), (2, 2.5), (3, 0), (3, 2.5)])
@pytest.mark.parametrize(
    ("first", "later", "expected"),
    [("SET k 120", "INCRBY k V", b"123"), ("RPUSH k 3", "RPUSH k V", [b"1", b"2", b"3"]),
     ("SADD k 3", "SADD k V", [b"1", b"2", b"3"]), ("HSET k 3 v", "HSET k V v", [b"1", b"2", b"3"])],
)  # fmt: skip
def test_concurrent_writes_of_an_evicted_key_keep_its_older_part(first, later, expected, count, gap_s, is_cache_last):
    world, value = after_writes_of_an_evicted_key(first, later, count, gap_s, is_cache_last=is_cache_last)
    assert sorted(value) == sorted(expected) and not conflicts_in(world)


@pytest.mark.parametrize("is_cache_last", [True, False])
def test_a_whole_value_is_set_aside_if_it_loses_a_conflict_to_an_evicted_key(is_cache_last):
    world, value = after_writes_of_an_evicted_key("SET k old", "APPEND k V", 2, 0, is_cache_last=is_cache_last)
    assert (value, b"k" in conflicts_in(world)) == ((b"1", True) if is_cache_last else (b"old2", False))


@pytest.mark.parametrize("seed", [0, 1])
def test_a_datacenter_that_keeps_evicting_costs_the_others_no_addition(seed):
    assert steady_eviction.problems_of(seed) == []


@pytest.mark.parametrize(("text", "expected"), [("HINCRBY k f 1", {b"f": b"8", b"old": b"1"}), ("SADD k m", {b"m"})])
def test_one_write_of_an_evicted_hash_is_merged_or_sets_the_hash_aside(text, expected, monkeypatch):
    monkeypatch.setattr(Keys, "has_field_deadlines", True)
    world, cache, whole = with_cache()
    write(whole, "HSET k f 7 old 1")
    world.run(4)
    cache.store.evict(b"k")
    write(cache, f"HSETEX other PXAT {cache.wall_us() // 1000 + 900_000} FIELDS 1 f 1", text)
    world.run(3)
    assert [stored(one, "k") for one in (cache, whole)] == [expected] * 2
    assert (b"k" in conflicts_in(world)) == text.startswith("SADD")


def test_a_repair_copies_nothing_from_a_datacenter_that_evicts():
    world, cache, whole = with_cache()
    write(whole, "SET k v")
    world.run(4)
    cache.store.keys.set(b"k", b"part")
    whole.happen(whole._life, whole.node.want_keys, world.shards_by_datacenter["dc2"][0], "dc1", [b"k"])
    world.run(3)
    assert stored(whole, "k") == b"v"


@pytest.mark.parametrize("is_cache_last", [True, False])
@pytest.mark.parametrize(("count", "gap_s"), [(2, 0), (2, 2.5), (3, 0), (3, 2.5)])
@pytest.mark.parametrize(
    ("first", "increment", "creation", "expected"),
    [("SET k 1000", "INCR k", "SET k 0 NX", b"1001"),
     ("HSET k f 1000 g 1", "HINCRBY k f 1", "HSETNX k f 0", {b"f": b"1001", b"g": b"1"})],
)  # fmt: skip
def test_a_creation_of_an_evicted_key_does_not_reset_a_concurrent_increment(
    first, increment, creation, expected, count, gap_s, is_cache_last
):
    world, value = after_writes_of_an_evicted_key(
        first, (increment, creation), count, gap_s, is_cache_last=is_cache_last
    )
    assert value == expected or (count == 3 and b"k" in conflicts_in(world))
