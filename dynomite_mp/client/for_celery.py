"""Celery through DynoRedis, with one node of the cluster in its URLs:

    broker_url = "redis://node:8102/1"
    broker_transport = "dynomite_mp.client.for_celery:Transport"
    result_backend = "dynomite_mp.client.for_celery:Backend+redis://node:8102/1"

A process that has once reached the cluster needs that node no more (known_hosts). A worker forks its pool before
it connects, and a child may be idle until that node has died. So the worker looks for the nodes before its first fork.
Rack and further seeds come from the environment (DynoConfig.from_env).
"""

import functools
import logging
import threading
import time
from typing import Any, Final

import redis
from celery import current_app, signals, states
from celery.app.defaults import DEFAULTS
from celery.backends.redis import RedisBackend
from kombu.transport import redis as over_redis
from kombu.transport import virtual

from dynomite_mp.client.cluster import Cluster
from dynomite_mp.client.errors import DynoUnsupportedError, UnknownOutcomeReply, fate_of
from dynomite_mp.client.redis_client import BorrowingPool, DynoPool, DynoRedis
from dynomite_mp.client.runtime import finish

log = logging.getLogger("dynomite_mp.client")

RETRY_PAUSES_S: Final = (0.0, 0.1, 0.2, 0.5, 1.0, 2.0)  # together longer than a failover
READ_RESULTS_S: Final = 2.0
TIMEOUTS: Final = ("socket_timeout", "socket_connect_timeout")
_POOLS: Final[dict[str, DynoPool]] = {}  # of this process's channels, by their options


class NodeUnavailableError(redis.ResponseError):
    """A node cannot serve the request at the moment. A worker would exit on a plain ResponseError."""


NODE_ERRORS: Final = (NodeUnavailableError, UnknownOutcomeReply)
"""Celery must treat them as errors of the connection, because another node can serve the request."""


@functools.cache  # redis-py builds a TLS context for each class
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


def _pool(options: dict[str, Any], defaults: dict[str, Any]) -> DynoPool:
    """Celery passes its own `defaults` as if the user had set them. Its timeouts would never end a wait for a node
    that hangs, or only after minutes, so the client's settings apply in their place."""
    given = {name: value for name, value in options.items() if name not in defaults or value != defaults[name]}
    return DynoPool(_with_node_errors(given.pop("connection_class", redis.Connection)), **given)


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
        """Share one view of the cluster. A worker that reconnects opens many channels, and each would otherwise ask the
        failed node again and load the system's certificates."""
        options = self._connparams(asynchronous=False)
        self.keyprefix_fanout: str = self.keyprefix_fanout.format(db=options["db"])
        # If the setting names a class, kombu puts a new instance of it into the options at each call.
        provider = getattr(self.connection.client, "credential_provider", None)
        if (owner := _POOLS.get(key := repr(options | {"credential_provider": provider}))) is None:
            defaults = {name: getattr(over_redis.Channel, name) for name in (*TIMEOUTS, "max_connections")}
            owner = _POOLS.setdefault(key, _pool(options, defaults))
        return BorrowingPool(owner, self._leave_poller if asynchronous else None)

    def _leave_poller(self, connection: redis.Connection) -> None:
        """kombu does this in a connection class for each channel, and each class would get its own TLS context."""
        if getattr(self, "_registered", True):
            self._on_connection_disconnect(connection)


class Transport(over_redis.Transport):  # type: ignore[misc]
    Channel = Channel
    connection_errors = (*over_redis.Transport.connection_errors, *NODE_ERRORS)

    def register_with_event_loop(self, connection: Any, loop: Any) -> None:
        """A subscription moves to another node without an error, so the loop must go on and register its new socket.

        kombu 5.5 stops polling after a disconnect, because it expects an error that restarts the consumer.
        """
        super().register_with_event_loop(connection, loop)
        cycle, unregister = self.cycle, self.cycle._on_connection_disconnect

        def on_disconnect(closing: Any) -> None:
            callbacks = set(loop.on_tick)
            unregister(closing)
            loop.on_tick.update(callbacks)
            for key, sock in list(cycle._chan_to_sock.items()):
                if sock is closing._sock:
                    del cycle._chan_to_sock[key]
                    cycle._fd_to_chan.pop(sock.fileno(), None)

        cycle._on_connection_disconnect = on_disconnect


class ResultConsumer(RedisBackend.ResultConsumer):  # type: ignore[misc]
    """A caller that waits also reads its results, because the message that announces one can be lost without an error.

    That happens while the subscription moves to another node, and while the worker's node cannot reach the caller's.
    """

    _read_s = 0.0

    def drain_events(self, timeout: float | None = None) -> None:
        super().drain_events(timeout)
        if time.monotonic() < self._read_s + READ_RESULTS_S or not (keys := list(self.subscribed_to)):
            return
        with self.reconnect_on_error():
            for stored in filter(None, self.backend.client.mget(keys)):
                if (result := self.backend.decode_result(stored))["status"] in states.READY_STATES:
                    self.on_state_change(result, None)
        self._read_s = time.monotonic()


class Backend(RedisBackend):  # type: ignore[misc]
    ResultConsumer = ResultConsumer
    connection_errors: tuple[type[Exception], ...]

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.connection_errors = (*self.connection_errors, *NODE_ERRORS)

    def _get_client(self) -> type[DynoRedis]:
        return DynoRedis

    def _get_pool(self, **options: Any) -> DynoPool:
        return _pool(options, {name: DEFAULTS[f"redis_{name}"] for name in TIMEOUTS})


class _UnconnectedChannel(Channel):
    """Has the options of a channel. The constructor of kombu's Redis channel would also connect."""

    __init__ = virtual.Channel.__init__


def _find_hosts(cluster: Cluster, log_level: int) -> bool:
    try:
        finish(cluster.find_hosts())
    except redis.RedisError as problem:
        log.log(log_level, "this process knows only its seeds so far: %s", problem)
        return False
    return True


@functools.cache  # a later fork must not block the worker's event loop
def _find_clusters() -> list[Cluster]:
    """Look for the nodes of the result backend and of the broker. Return the clusters that have not answered."""
    backend = current_app.backend
    pools = [backend._get_pool(**backend.connparams)] if isinstance(backend, Backend) else []
    with current_app.connection_for_write() as broker:
        if issubclass(broker.get_transport_cls(), Transport):
            pools.append(_UnconnectedChannel(broker.transport)._get_pool())
    return [pool.cluster for pool in pools if not _find_hosts(pool.cluster, logging.WARNING)]


def _before_fork(**_: Any) -> None:
    _find_clusters()


def _keep_finding(**_: Any) -> None:
    """If the worker has started before the cluster, each of its processes must find the nodes itself."""

    def until_found(cluster: Cluster) -> None:
        while not _find_hosts(cluster, logging.DEBUG):
            time.sleep(RETRY_PAUSES_S[-1])

    for cluster in _find_clusters():
        threading.Thread(target=until_found, args=(cluster,), name="dyno", daemon=True).start()


signals.worker_before_create_process.connect(_before_fork)
signals.worker_process_init.connect(_keep_finding)
signals.worker_ready.connect(_keep_finding)
