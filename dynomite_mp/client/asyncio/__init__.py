"""The clients for asyncio, under the names of `dynomite_mp.client`, which has the configuration and the errors."""

from dynomite_mp.client.asyncio.memcache_client import DynoMemcache
from dynomite_mp.client.asyncio.redis_client import DynoPool, DynoRedis

__all__ = ["DynoMemcache", "DynoPool", "DynoRedis"]
