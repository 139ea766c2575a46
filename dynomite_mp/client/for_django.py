"""Django's cache through DynoRedis: `"BACKEND": "dynomite_mp.client.for_django.DynoCache"`, a URL as LOCATION."""

from typing import Any

from django.core.cache.backends.redis import RedisCache, RedisCacheClient

from dynomite_mp.client.redis_client import DynoPool, DynoRedis

_POOLS: dict[str, dict[int, DynoPool]] = {}
"""Django makes a cache for each thread and each task; they share what is known of the cluster."""


class DynoCacheClient(RedisCacheClient):  # type: ignore[misc]
    def __init__(self, servers: list[str], **options: Any) -> None:
        super().__init__([",".join(servers)], pool_class=DynoPool, **options)  # Django has cut the URL at its commas
        self._client = DynoRedis
        self._pools = _POOLS.setdefault(repr((servers, options)), {})


class DynoCache(RedisCache):  # type: ignore[misc]
    def __init__(self, server: str | list[str], params: dict[str, Any]) -> None:
        super().__init__(server, params)
        self._class = DynoCacheClient
