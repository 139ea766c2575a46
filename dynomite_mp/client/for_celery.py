"""Celery through DynoRedis, with one node of the cluster in its URLs:

    broker_url = "redis://node:8102/1"
    broker_transport = "dynomite_mp.client.for_celery:Transport"
    result_backend = "dynomite_mp.client.for_celery:Backend+redis://node:8102/1"

A process that has once reached the cluster needs that node no more (known_hosts).
Rack and further seeds come from the environment (DynoConfig.from_env).
"""

from typing import Any

import redis
from celery.backends.redis import RedisBackend
from kombu.transport import redis as over_redis

from dynomite_mp.client.errors import DynoUnsupportedError, UnknownOutcomeReply, fate_of
from dynomite_mp.client.redis_client import DynoPool, DynoRedis


class NodeUnavailableError(redis.ResponseError):
    """A node cannot serve the request at the moment. A worker would exit on a plain ResponseError."""


def _with_node_errors(kind: type[redis.Connection]) -> type[redis.Connection]:
    class Connection(kind):  # type: ignore[valid-type,misc]
        def read_response(self, *args: Any, **options: Any) -> Any:
            try:
                return super().read_response(*args, **options)
            except redis.ResponseError as error:
                if fate_of(error):
                    raise NodeUnavailableError(*error.args) from None
                raise

    return Connection


class Channel(over_redis.Channel):  # type: ignore[misc]
    def _get_client(self) -> type[DynoRedis]:
        if self.global_keyprefix:
            raise DynoUnsupportedError("global_keyprefix needs kombu's own client; use another database")
        return DynoRedis

    def _get_pool(self, asynchronous: bool = False) -> DynoPool:
        options = self._connparams(asynchronous=asynchronous)
        self.keyprefix_fanout: str = self.keyprefix_fanout.format(db=options["db"])
        return DynoPool(_with_node_errors(options.pop("connection_class")), **options)


class Transport(over_redis.Transport):  # type: ignore[misc]
    Channel = Channel
    connection_errors = (*over_redis.Transport.connection_errors, NodeUnavailableError, UnknownOutcomeReply)


class Backend(RedisBackend):  # type: ignore[misc]
    def _get_client(self) -> type[DynoRedis]:
        return DynoRedis

    def _get_pool(self, **options: Any) -> DynoPool:
        return DynoPool(**options)
