"""A shard asks another datacenter for keys that no write of its log has left incomplete. In the simulator."""

import pytest

from tests.sim.log.datacenters import call, datacenters
from tests.sim.log.runs import partition
from tests.sim.log.scripts import stored
from tests.unit.replication.log.test_catch_up import write


@pytest.mark.parametrize("is_ahead", [True, False])
def test_a_repair_copies_nothing_from_a_datacenter_whose_clock_is_ahead(is_ahead):
    world, source, other = datacenters()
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
