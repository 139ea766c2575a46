"""Celery through DynoRedis, with one node of the cluster in its URLs:

    broker_url = "redis://node:8102/1"
    broker_transport = "dynomite_mp.client.for_celery:Transport"
    result_backend = "dynomite_mp.client.for_celery:Backend+redis://node:8102/1"

A process that has once reached the cluster needs that node no more (known_hosts).
Rack and further seeds come from the environment (DynoConfig.from_env).
"""

from typing import Any

from celery.backends.redis import RedisBackend
from kombu.transport import redis as over_redis

from dynomite_mp.client.errors import DynoUnsupportedError
from dynomite_mp.client.redis_client import DynoPool, DynoRedis


class Channel(over_redis.Channel):  # type: ignore[misc]
    def _get_client(self) -> type[DynoRedis]:
        if self.global_keyprefix:
            raise DynoUnsupportedError("global_keyprefix needs kombu's own client; use another database")
        return DynoRedis

    def _get_pool(self, asynchronous: bool = False) -> DynoPool:
        options = self._connparams(asynchronous=asynchronous)
        self.keyprefix_fanout: str = self.keyprefix_fanout.format(db=options["db"])
        return DynoPool(**options)


class Transport(over_redis.Transport):  # type: ignore[misc]
    Channel = Channel


class Backend(RedisBackend):  # type: ignore[misc]
    def _get_client(self) -> type[DynoRedis]:
        return DynoRedis

    def _get_pool(self, **options: Any) -> DynoPool:
        return DynoPool(**options)
