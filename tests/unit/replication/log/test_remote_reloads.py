"""A shard asks another datacenter for keys that no write of its log has left incomplete. In the simulator."""

import pytest

from dynomite_mp.protocol.log.messages import Decide
from dynomite_mp.replication.log.ports import Limits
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
