"""One datacenter loses keys or fields to its clock or its eviction, and the others have them. In the simulator."""

import pytest

from tests.sim.log.damages import DAMAGES
from tests.sim.log.datacenters import call, datacenters, settle_all, settled
from tests.sim.log.expiring_fields import state_of
from tests.sim.log.runs import partition
from tests.sim.log.scripts import stored
from tests.sim.log.store_commands import Keys
from tests.unit.replication.log.test_catch_up import write
from tests.unit.replication.log.test_deferrals import LOG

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


@pytest.mark.parametrize("count", [2, 3])
def test_a_copy_of_all_keys_from_a_cache_deletes_only_what_it_is_known_to_have_deleted(count):
    world, writer, cache, *others = with_evicted_keys(count)
    heal = partition(world, [cache.member])
    write(cache, *(f"SET {number}{'x' * 1000} 1 PX 100" for number in range(80)))  # these overflow its table
    world.run(2.5)
    write(cache, f"DEL {KEYS[0]}")
    heal()
    world.run(3)
    settle_all(world)
    for one in (writer, *others):
        assert [stored(one, key) for key in KEYS] == [None] + [b"v"] * len(KEYS[1:])


def test_an_empty_datacenter_is_filled_from_one_that_does_not_evict():
    world, cache, writer, new = datacenters(3)
    cache.store.evicts = True
    write(writer, *(f"SET {key} v" for key in KEYS))
    world.run(3)
    for key in KEYS:
        cache.store.evict(key.encode())
    new.kill()
    DAMAGES["new_disk"](world, new)
    new.start()
    world.run(3)
    settle_all(world)
    assert [stored(new, key) for key in KEYS] == [b"v"] * len(KEYS)
