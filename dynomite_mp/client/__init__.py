"""A client that knows the cluster: each request goes to the owner of its key, in the nearest rack that answers.

    DynoRedis, DynoMemcache --> gateway: interceptors, statistics --> commands: keys, pieces --> batches: parts, retries
                                                                                                 |
              discovery, suppliers --> cluster: who is there, health --> ring: whose key --> pool: lines to one host

All of that is written once, as coroutines. `client.asyncio` awaits them; here they never suspend (runtime).
"""

from dynomite_mp.client.config import DynoConfig
from dynomite_mp.client.errors import (
    DynoConnectError,
    DynoError,
    DynoUnsupportedError,
    NoAvailableHostsError,
    PipelineKeyError,
    PoolTimeoutError,
    ThrottledError,
    UnknownOutcomeError,
)
from dynomite_mp.client.health import State
from dynomite_mp.client.hosts import Host
from dynomite_mp.client.memcache_client import DynoMemcache
from dynomite_mp.client.redis_client import DynoPool, DynoRedis

__all__ = [
    "DynoConfig", "DynoConnectError", "DynoError", "DynoMemcache", "DynoPool", "DynoRedis", "DynoUnsupportedError",
    "Host", "NoAvailableHostsError", "PipelineKeyError", "PoolTimeoutError", "State", "ThrottledError",
    "UnknownOutcomeError",
]  # fmt: skip
