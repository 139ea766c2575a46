"""A world whose datastores are caches. They speak Redis, but the log treats them like memcached."""

from typing import Any

import hiredis

from dynomite_mp.datastore.interface import StoreOptions
from dynomite_mp.protocol.log.entries import KIND, OVERWRITE, Write
from dynomite_mp.replication.log.ports import Limits
from dynomite_mp.replication.log.shards import Shard

from .store import SimulatedRedis
from .world import Machine, World


class Rules:
    """The part of FlushRules that a run without flushes, deadlines and conflicts needs."""

    record_bytes_most = 1 << 20

    def is_whole(self, write: Write) -> bool:
        return write[KIND] == OVERWRITE

    replaces = is_whole

    def deletion(self, key: bytes) -> Write:
        return OVERWRITE, 0, (key,), hiredis.pack_command((b"DEL", key)), b"", 0

    def outlives_flush(self, key: bytes) -> bool:
        return False

    def for_clock(self, write: Write, ahead_ms: int) -> Write:
        return write


class SimulatedCache(SimulatedRedis):
    flush_rules = Rules()


class CacheMachine(Machine):
    def datastore(self, shard: Shard) -> SimulatedCache:
        return SimulatedCache(shard.name, self.keys_in(shard), StoreOptions(clock_ms=lambda: self.wall_us() // 1000))


def cache_world(seed: int, racks: int, **limits: Any) -> World:
    """Return two datacenters that have not started. The second one has one rack."""
    world = World(seed, racks, limits=Limits(is_cache=True, **limits), remote=[(1, 1)], delay_ms=10)
    world.machines = {member: CacheMachine(world, member) for member in world.machines}
    return world
