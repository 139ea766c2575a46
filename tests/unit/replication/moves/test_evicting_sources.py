"""A change in a cluster in which only some datastores evict, in the simulator."""

import pytest

from tests.sim.log import runs
from tests.sim.log.moves import MovingWorld, described
from tests.unit.replication.moves.test_last_copies import KEYS, keys_at


def with_evicted_keys(racks, remote):
    """The first node has evicted all keys."""
    world = MovingWorld(1, racks, remote=remote, delay_ms=10)
    cache, *_, writer = world.machines.values()
    cache.store.evicts = True
    world.start()
    assert world.run(10, world.is_settled), described(world)
    for key in sorted(KEYS):
        assert runs.ask(writer, "SET", key.decode(), "7", level="DC_QUORUM") == b"OK"
    world.run(3)
    for key in KEYS:
        cache.store.evict(key)
    return world, cache


@pytest.mark.parametrize(
    ("racks", "remote", "place"),
    [(1, [(1, 1)], ("dc3", "r0")), (1, [(1, 1)], ("dc1", "r9")), (2, [], ("dc1", "r9")), (2, [], ("dc3", "r0"))],
)
def test_a_node_without_eviction_is_filled_from_another_such_node(racks, remote, place):
    world, _ = with_evicted_keys(racks, remote)
    world.change(add=[place])
    assert world.run(30, world.is_settled), described(world)
    assert keys_at(list(world.machines.values())[-1]) == KEYS


def test_a_replica_still_reloads_its_evicted_keys_after_a_switch():
    world, cache = with_evicted_keys(2, [])
    world.change(add=[("dc1", "r9")])
    assert world.run(30, lambda: not world.map.target, every_us=0), described(world)
    cache.kill()
    cache.store.evicts = False
    cache.start()
    assert world.run(30, lambda: keys_at(cache) == KEYS), described(world)
