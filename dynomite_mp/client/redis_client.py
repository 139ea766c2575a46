"""DynoRedis for applications without an event loop. `client.asyncio.redis_client` is its twin."""

import contextlib
import os
import socket
import weakref
from collections.abc import Callable, Sequence
from typing import Any, Self

import redis
from redis.client import Pipeline, PubSub
from redis.connection import Connection, SSLConnection

from dynomite_mp.client import redis_options
from dynomite_mp.client.calls import Call
from dynomite_mp.client.cluster import Cluster
from dynomite_mp.client.config import options_of_url, take_config
from dynomite_mp.client.errors import TRANSPORT
from dynomite_mp.client.gateway import Gateway
from dynomite_mp.client.health import State
from dynomite_mp.client.hosts import Host
from dynomite_mp.client.pool import Asked, Lease
from dynomite_mp.client.redis_plans import RedisPlans
from dynomite_mp.client.redis_versions import CONNECT_HOOK, MAJOR, is_connected, reconnect_options
from dynomite_mp.client.roaming import Roaming
from dynomite_mp.client.runtime import Threads, finish


class RedisLine:
    """A pool.Line."""

    def __init__(self, connection: Any, consistency: str) -> None:
        self.connection = connection
        self._consistency = consistency

    async def open(self) -> None:
        self.connection.connect()
        if self._consistency:
            self._call("DYNO_CONFIG:CONN_CONSISTENCY", self._consistency)

    async def close(self) -> None:
        self.connection.disconnect()

    async def is_stale(self) -> bool:
        try:
            return not is_connected(self.connection) or bool(self.connection.can_read())
        except TRANSPORT:
            return True

    async def send(self, requests: Sequence[Asked]) -> None:
        self.connection.send_packed_command(redis_options.packed(self.connection, requests))

    async def read(self, requests: Sequence[Asked], replies: list[Any], parse: Any) -> None:
        for request in requests:
            try:
                replies.append(parse(self.connection, request.args[0], **request.options))
            except redis.ResponseError as error:
                replies.append(error)

    async def ping(self) -> None:
        self._call("PING")

    async def topology(self) -> Any:
        return self._call("DYNO", "TOPOLOGY")

    def _call(self, *words: str) -> Any:
        self.connection.send_command(*words)
        return self.connection.read_response()


def _roaming(kind: type[Connection], roaming: Roaming, consistency: str) -> type[Connection]:
    class RoamingConnection(kind):  # type: ignore[valid-type,misc]
        on_disconnect: Callable[[Any], None] | None = None

        def disconnect(self, *args: Any, **options: Any) -> None:
            """An event loop must unregister the socket while it is open. If a forked child has a copy, epoll would
            otherwise keep reporting it, under a number that the next socket gets. A child shares its parent's epoll."""
            try:
                if self.on_disconnect and self.pid == os.getpid():
                    self.on_disconnect(self)
            finally:
                super().disconnect(*args, **options)

        def _connect(self) -> Any:
            return finish(roaming.connect(self, self._connect_there))

        async def _connect_there(self) -> Any:
            return super()._connect()

        def abort(self) -> None:
            """End the connection from another thread. Its owner then reads the end of the stream."""
            if (sock := self._sock) is not None:
                with contextlib.suppress(OSError):  # it has ended already
                    socket.socket.shutdown(sock, socket.SHUT_RDWR)  # SSLSocket's own method is not thread-safe

        def _log_in(self, *args: Any, **options: Any) -> None:
            getattr(super(), CONNECT_HOOK)(*args, **options)
            if consistency:
                self.send_command("DYNO_CONFIG:CONN_CONSISTENCY", consistency, check_health=False)
                self.read_response()

        if MAJOR < 8:  # a subscription of these versions does not reconnect on request

            def _leave_drained_host(self) -> None:
                if self._connect_callbacks and roaming.must_move(self):
                    self.disconnect()
                    self.connect()

        def can_read(self, *args: Any, **options: Any) -> Any:
            if MAJOR < 8:
                self._leave_drained_host()
            try:
                return super().can_read(*args, **options)
            except redis.RedisError as problem:
                if self._connect_callbacks:  # a subscription, and no idle connection that a pool is checking
                    roaming.note_refusal(self, problem)
                raise

        def read_response(self, *args: Any, **options: Any) -> Any:
            if MAJOR < 8 and options.get("push_request"):
                self._leave_drained_host()
            try:
                return super().read_response(*args, **options)
            except redis.RedisError as problem:
                roaming.note_refusal(self, problem)
                raise

    setattr(RoamingConnection, CONNECT_HOOK, RoamingConnection._log_in)
    return RoamingConnection


class DynoPool(redis.ConnectionPool):
    """All connections to one cluster; several clients may share it. What it lends as a ConnectionPool, as for pubsub(),
    goes to the nearest host that is there."""

    def __init__(self, connection_class: type[Connection] = Connection, **options: Any) -> None:
        options.setdefault("secure_ports", issubclass(connection_class, SSLConnection) or None)
        self.config = config = take_config(options)
        options = redis_options.of_connections(config, options)
        of_lines, database = redis_options.of_lines(options), int(options.get("db") or 0)

        def connect(host: str, port: int) -> RedisLine:
            return RedisLine(connection_class(host=host, port=port, **of_lines), config.consistency)

        self.cluster = Cluster(config, connect, Threads)
        self._roaming = Roaming(self.cluster, database)
        self._options = options
        self._lend(_roaming(connection_class, self._roaming, config.consistency))
        self.plans = RedisPlans(self.get_encoder(), database, config.connect_to_datastore)
        self.gateway = Gateway(self.cluster, self.plans)
        weakref.finalize(self, self.cluster.stop)

    def _lend(self, kind: type[Connection]) -> None:
        config = self.config
        super().__init__(kind, config.max_connections, retry=config.retry, **self._options | reconnect_options())
        self.leases: dict[Any, Lease] = {}

    @classmethod
    def from_url(cls, url: str, **options: Any) -> Self:
        return cls(**options | options_of_url(url))

    def release(self, connection: Any) -> None:
        if lease := self.leases.pop(connection, None):
            finish(lease.pool.give_back(lease, is_connected(connection)))
        else:
            if self._roaming.must_move(connection):
                connection.disconnect()
            super().release(connection)

    def disconnect(self, inuse_connections: bool = True) -> None:
        finish(self.cluster.close())
        super().disconnect(inuse_connections)


class BorrowingPool(DynoPool):
    """Uses the hosts of another pool, with what is known of them. It closes only the connections that it lends.

    Its connections must have the owner's class, because redis-py builds a TLS context for each class.
    """

    def __init__(self, owner: DynoPool, on_disconnect: Callable[[Any], None] | None = None) -> None:
        self.config, self.cluster, self.plans, self.gateway = owner.config, owner.cluster, owner.plans, owner.gateway
        self._roaming, self._options = owner._roaming, owner._options
        self._on_disconnect = on_disconnect
        self._lend(owner.connection_class)

    def make_connection(self) -> Any:
        connection: Any = super().make_connection()
        connection.on_disconnect = self._on_disconnect
        return connection

    def disconnect(self, inuse_connections: bool = True) -> None:
        redis.ConnectionPool.disconnect(self, inuse_connections)


class DynoPubSub(PubSub):
    def execute_command(self, *args: Any) -> None:
        """redis-py subscribes again after a reconnect only if it has taken the connection itself. Celery assigns one,
        and would wait on the new connection for ever."""
        if self.connection is not None:
            self.connection.register_connect_callback(self.on_connect)
        super().execute_command(*args)


_MADE_FOR: weakref.WeakKeyDictionary[Any, DynoPool] = weakref.WeakKeyDictionary()


class DynoRedis(redis.Redis):
    """A redis.Redis, with its keywords and those of DynoConfig. Any one node is enough for `host`."""

    connection_pool: DynoPool

    def __init__(self, *args: Any, **options: Any) -> None:
        is_single, pool = options.pop("single_connection_client", False), options.pop("connection_pool", None)
        is_own = pool is None
        if is_own:
            pool = DynoPool(**redis_options.of_client(redis.Redis, args, options))
        elif not isinstance(pool, DynoPool):
            pool = _MADE_FOR.get(pool) or _MADE_FOR.setdefault(pool, DynoPool(**redis_options.of_pool(pool)))
        super().__init__(connection_pool=pool, single_connection_client=is_single)
        self.auto_close_connection_pool = is_own

    @classmethod
    def from_url(cls, url: str, **options: Any) -> Self:
        """`dyno://h1,h2/1?rack=r1&dc=dc1`, or a URL of Redis."""
        is_single = options.pop("single_connection_client", False)
        client = cls(connection_pool=DynoPool.from_url(url, **options), single_connection_client=is_single)
        client.auto_close_connection_pool = True
        return client

    def execute_command(self, *args: Any, **options: Any) -> Any:
        if self.connection is not None:  # it was asked for one connection of its own
            return super().execute_command(*args, **options)
        return finish(self.connection_pool.gateway.one(args, options, self.parse_response))

    def pipeline(self, transaction: bool | None = None, shard_hint: Any = None, *, pin: bool = False) -> Pipeline:
        """In database 0 a batch that is split by owner, unless it is a `transaction`; in the others a transaction, as
        with redis-py. `pin`: all on one connection, and nothing is sent twice."""
        if transaction is None:
            transaction = bool(self.connection_pool.connection_kwargs.get("db")) and not pin
        return DynoPipeline(self, transaction, pin)

    def pubsub(self, **options: Any) -> PubSub:
        if dispatcher := getattr(self, "_event_dispatcher", None):
            options.setdefault("event_dispatcher", dispatcher)
        return DynoPubSub(self.connection_pool, **options)

    def drain(self, host: Host | str, timeout_s: float = 30.0) -> bool:
        """No more traffic for it; returns when what is in flight has ended, False if that takes too long."""
        return finish(self.connection_pool.cluster.drain(host, timeout_s))

    def undrain(self, host: Host | str) -> None:
        finish(self.connection_pool.cluster.undrain(host))

    def refresh(self) -> None:
        finish(self.connection_pool.cluster.refresh())

    def topology(self) -> dict[str, dict[str, dict[int, tuple[str, State]]]]:
        """Address and state, by datacenter, rack and token."""
        return finish(self.connection_pool.cluster.view())

    def owners(self, key: str | bytes) -> list[Host]:
        """In the order in which they are asked."""
        pool = self.connection_pool
        replicas = pool.plans.replicas_of(finish(pool.cluster.ring()), [(("GET", key), {})])
        return [one.host for one in (*replicas.near, *replicas.remote)]

    def stats(self) -> dict[str, Any]:
        return self.connection_pool.cluster.statistics()


class DynoPipeline(Pipeline):
    connection_pool: DynoPool

    def __init__(self, client: DynoRedis, transaction: bool, is_pinned: bool) -> None:
        super().__init__(client.connection_pool, client.response_callbacks, transaction, None)
        self._client = client
        self._gateway = client.connection_pool.gateway
        self._is_transaction = transaction
        self._is_pinned = is_pinned

    def immediate_execute_command(self, *args: Any, **options: Any) -> Any:
        if self.connection is None and args[0] != "WATCH":
            return self._client.execute_command(*args, **options)
        return finish(self._gateway.around(str(args[0]), [(args, options)], False, self._immediately))

    def execute(self, raise_on_error: bool = True) -> list[Any]:
        commands = self.command_stack
        try:
            if not commands and not self.watching:
                return []
            if self.scripts:
                self.load_scripts()
                self.scripts = set()
            if self._is_transaction or self.explicit_transaction or self.watching:
                results: list[Any] = finish(self._gateway.around("MULTI", commands, True, self._as_transaction))
            else:
                results = finish(self._gateway.batch(commands, self._client.parse_response, self._is_pinned))
        finally:
            self.reset()
        if raise_on_error:
            redis_options.raise_first(self, commands, results)
        return results

    async def _lease(self, call: Call) -> Lease:
        if self.connection is None:
            lease: Any = await self._gateway.lend(call.commands)
            self.connection = lease.line.connection
            self.connection_pool.leases[self.connection] = lease
        return self.connection_pool.leases[self.connection]

    async def _immediately(self, call: Call) -> Any:
        lease = await self._lease(call)
        ((args, options),) = call.commands
        try:
            return super().immediate_execute_command(*args, **options)
        except redis.RedisError as problem:
            self._gateway.cluster.note_refusal(lease.pool, problem)
            raise

    async def _as_transaction(self, call: Call) -> list[Any]:
        lease = await self._lease(call)
        self.command_stack, self.explicit_transaction = call.commands, True
        try:
            return super().execute(raise_on_error=False)
        except redis.RedisError as problem:
            judged = await self._gateway.judged(lease, problem)
            if judged is problem:
                raise
            raise judged from problem
