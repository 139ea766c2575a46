"""Celery through DynoRedis, with one node of the cluster in its URLs:

    broker_url = "redis://node:8102/1"
    broker_transport = "dynomite_mp.client.for_celery:Transport"
    result_backend = "dynomite_mp.client.for_celery:Backend+redis://node:8102/1"

A process that has once reached the cluster needs that node no more (known_hosts).
Rack and further seeds come from the environment (DynoConfig.from_env).
"""

import logging
import time
from typing import Any, Final

import redis
from celery.backends.redis import RedisBackend
from kombu.transport import redis as over_redis

from dynomite_mp.client.errors import DynoUnsupportedError, UnknownOutcomeReply, fate_of
from dynomite_mp.client.redis_client import DynoPool, DynoRedis

log = logging.getLogger("dynomite_mp.client")

RETRY_PAUSES_S: Final = (0.0, 0.1, 0.2, 0.5, 1.0, 2.0)  # together longer than a failover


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


class QoS(over_redis.QoS):  # type: ignore[misc]
    def append(self, message: Any, delivery_tag: str) -> None:
        """Record a popped job as unacknowledged. After an error kombu would drop the job, so retry at another node.

        The writes are idempotent.
        """
        for pause_s in RETRY_PAUSES_S:
            try:
                super().append(message, delivery_tag)
            except Transport.connection_errors as problem:
                log.warning("job %s is not yet recorded as unacknowledged: %s", delivery_tag, problem)
                time.sleep(pause_s)
            else:
                return
        super().append(message, delivery_tag)


class Channel(over_redis.Channel):  # type: ignore[misc]
    QoS = QoS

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
