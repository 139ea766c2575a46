"""DynoRedis for asyncio: the twin of `client.redis_client`."""

import asyncio
import weakref
from collections.abc import Sequence
from typing import Any, Self

import redis
import redis.asyncio
from redis.asyncio.client import Pipeline
from redis.asyncio.connection import Connection, SSLConnection, parse_url
from redis.asyncio.retry import Retry

from dynomite_mp.client import redis_options
from dynomite_mp.client.asyncio.runtime import Tasks, check_interceptors
from dynomite_mp.client.calls import Call
from dynomite_mp.client.cluster import Cluster
from dynomite_mp.client.config import DynoConfig, options_of_url, take_config
from dynomite_mp.client.errors import TRANSPORT
from dynomite_mp.client.gateway import Gateway
from dynomite_mp.client.health import State
from dynomite_mp.client.hosts import Host
from dynomite_mp.client.pool import Asked, Lease
from dynomite_mp.client.redis_plans import RedisPlans
from dynomite_mp.client.redis_versions import CONNECT_HOOK, can_read, reconnect_options, retries_of
from dynomite_mp.client.roaming import Roaming


class RedisLine:
    """A pool.Line. `socket_timeout` is for all replies of a part together: a timer for each would cost more than to
    read it. The connection has its own only while a transaction uses it."""

    def __init__(self, connection: Any, config: DynoConfig) -> None:
        self.connection = connection
        self._config = config

    async def open(self) -> None:
        await self.connection.connect()
        if self._config.consistency:
            await self._call("DYNO_CONFIG:CONN_CONSISTENCY", self._config.consistency)

    async def close(self) -> None:
        await self.connection.disconnect(nowait=True)

    async def is_stale(self) -> bool:
        try:
            return not self.connection.is_connected or await can_read(self.connection)
        except TRANSPORT:
            return True

    async def send(self, requests: Sequence[Asked]) -> None:
        """With the reading: other parts are tasks of their own."""

    async def read(self, requests: Sequence[Asked], replies: list[Any], parse: Any) -> None:
        connection = self.connection
        packed = redis_options.packed(connection, requests)
        connection.socket_timeout = None
        try:
            async with asyncio.timeout(self._config.socket_timeout):
                await connection.send_packed_command(packed)
                for request in requests:
                    try:
                        replies.append(await parse(connection, request.args[0], **request.options))
                    except redis.ResponseError as error:
                        replies.append(error)
        except TimeoutError:
            raise redis.TimeoutError(f"Timeout reading from {connection.host}:{connection.port}") from None
        finally:
            connection.socket_timeout = self._config.socket_timeout

    async def ping(self) -> None:
        await self._call("PING")

    async def topology(self) -> Any:
        return await self._call("DYNO", "TOPOLOGY")

    async def _call(self, *words: str) -> Any:
        await self.connection.send_command(*words)
        return await self.connection.read_response()


def _roaming(kind: type[Connection], roaming: Roaming, consistency: str) -> type[Connection]:
    class RoamingConnection(kind):  # type: ignore[valid-type,misc]
        async def _connect(self) -> None:
            await roaming.connect(self, super()._connect)

        def abort(self) -> None:
            if self._writer is not None:
                self._writer.transport.abort()

        async def _log_in(self, *args: Any, **options: Any) -> None:
            await getattr(super(), CONNECT_HOOK)(*args, **options)
            if consistency:
                await self.send_command("DYNO_CONFIG:CONN_CONSISTENCY", consistency, check_health=False)
                await self.read_response()

        async def read_response(self, *args: Any, **options: Any) -> Any:
            if options.get("push_request") and roaming.must_move(self):  # only a subscription asks for pushes
                await self.disconnect()
                await self.connect()
            try:
                return await super().read_response(*args, **options)
            except redis.RedisError as problem:
                roaming.note_refusal(self, problem)
                raise

    setattr(RoamingConnection, CONNECT_HOOK, RoamingConnection._log_in)
    return RoamingConnection


class DynoPool(redis.asyncio.ConnectionPool):
    """All connections to one cluster; several clients may share it. What it lends as a ConnectionPool, as for pubsub(),
    goes to the nearest host that is there."""

    def __init__(self, connection_class: type[Connection] = Connection, **options: Any) -> None:
        options.setdefault("secure_ports", issubclass(connection_class, SSLConnection) or None)
        self.config = config = take_config(options)
        check_interceptors(config)
        options = redis_options.of_connections(config, options, is_asyncio=True)
        of_lines, database = redis_options.of_lines(options), int(options.get("db") or 0)

        def connect(host: str, port: int) -> RedisLine:
            return RedisLine(connection_class(host=host, port=port, **of_lines), config)

        self.cluster = Cluster(config, connect, Tasks)
        self._roaming = Roaming(self.cluster, database)
        kind = _roaming(connection_class, self._roaming, config.consistency)
        retry = Retry(config.retry._backoff, retries_of(config.retry))  # the setting may be of either kind
        super().__init__(kind, config.max_connections, retry=retry, **options | reconnect_options())
        self.plans = RedisPlans(self.get_encoder(), database, config.connect_to_datastore)
        self.gateway = Gateway(self.cluster, self.plans)
        self.leases: dict[Any, Lease] = {}
        weakref.finalize(self, self.cluster.stop)

    @classmethod
    def from_url(cls, url: str, **options: Any) -> Self:
        return cls(**options | options_of_url(url, parse_url))

    async def release(self, connection: Any) -> None:
        if lease := self.leases.pop(connection, None):
            await lease.pool.give_back(lease, connection.is_connected)
        else:
            if self._roaming.must_move(connection):
                await connection.disconnect()
            await super().release(connection)

    async def disconnect(self, inuse_connections: bool = True) -> None:
        await self.cluster.close()
        await super().disconnect(inuse_connections)


_MADE_FOR: weakref.WeakKeyDictionary[Any, DynoPool] = weakref.WeakKeyDictionary()


class DynoRedis(redis.asyncio.Redis):
    """A redis.asyncio.Redis, with its keywords and those of DynoConfig. Any one node is enough for `host`."""

    connection_pool: DynoPool

    def __init__(self, *args: Any, **options: Any) -> None:
        is_single, pool = options.pop("single_connection_client", False), options.pop("connection_pool", None)
        is_own = pool is None
        if is_own:
            pool = DynoPool(**redis_options.of_client(redis.asyncio.Redis, args, options))
        elif not isinstance(pool, DynoPool):
            pool = _MADE_FOR.get(pool) or _MADE_FOR.setdefault(pool, DynoPool(**redis_options.of_pool(pool)))
        super().__init__(connection_pool=pool, single_connection_client=is_single)
        self.auto_close_connection_pool = is_own

    @classmethod
    def from_url(cls, url: str, **options: Any) -> Self:  # type: ignore[override]
        """`dyno://h1,h2/1?rack=r1&dc=dc1`, or a URL of Redis."""
        is_single = options.pop("single_connection_client", False)
        client = cls(connection_pool=DynoPool.from_url(url, **options), single_connection_client=is_single)
        client.auto_close_connection_pool = True
        return client

    async def execute_command(self, *args: Any, **options: Any) -> Any:
        if self.single_connection_client or self.connection is not None:  # it was asked for one connection of its own
            return await super().execute_command(*args, **options)
        return await self.connection_pool.gateway.one(args, options, self.parse_response)

    def pipeline(self, transaction: bool | None = None, shard_hint: Any = None, *, pin: bool = False) -> Pipeline:
        """In database 0 a batch that is split by owner, unless it is a `transaction`; in the others a transaction, as
        with redis-py. `pin`: all on one connection, and nothing is sent twice."""
        if transaction is None:
            transaction = bool(self.connection_pool.connection_kwargs.get("db")) and not pin
        return DynoPipeline(self, transaction, pin)

    async def drain(self, host: Host | str, timeout_s: float = 30.0) -> bool:
        """No more traffic for it; returns when what is in flight has ended, False if that takes too long."""
        return await self.connection_pool.cluster.drain(host, timeout_s)

    async def undrain(self, host: Host | str) -> None:
        await self.connection_pool.cluster.undrain(host)

    async def refresh(self) -> None:
        await self.connection_pool.cluster.refresh()

    async def topology(self) -> dict[str, dict[str, dict[int, tuple[str, State]]]]:
        """Address and state, by datacenter, rack and token."""
        return await self.connection_pool.cluster.view()

    async def owners(self, key: str | bytes) -> list[Host]:
        """In the order in which they are asked."""
        pool = self.connection_pool
        replicas = pool.plans.replicas_of(await pool.cluster.ring(), [(("GET", key), {})])
        return [one.host for one in (*replicas.near, *replicas.remote)]

    def stats(self) -> dict[str, Any]:
        return self.connection_pool.cluster.statistics()


class DynoPipeline(Pipeline):
    connection_pool: DynoPool
    command_stack: list[Any]

    def __init__(self, client: DynoRedis, transaction: bool, is_pinned: bool) -> None:
        super().__init__(client.connection_pool, client.response_callbacks, transaction, None)
        self._client = client
        self._gateway = client.connection_pool.gateway
        self._is_transaction = transaction
        self._is_pinned = is_pinned

    async def immediate_execute_command(self, *args: Any, **options: Any) -> Any:
        if self.connection is None and args[0] != "WATCH":
            return await self._client.execute_command(*args, **options)
        return await self._gateway.around(str(args[0]), [(args, options)], False, self._immediately)

    async def execute(self, raise_on_error: bool = True) -> list[Any]:
        commands = self.command_stack
        try:
            if not commands and not self.watching:
                return []
            if self.scripts:
                await self.load_scripts()
                self.scripts = set()
            if self._is_transaction or self.explicit_transaction or self.watching:
                results: list[Any] = await self._gateway.around("MULTI", commands, True, self._as_transaction)
            else:
                results = await self._gateway.batch(commands, self._client.parse_response, self._is_pinned)
        finally:
            await self.reset()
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
            return await super().immediate_execute_command(*args, **options)
        except redis.RedisError as problem:
            self._gateway.cluster.note_refusal(lease.pool, problem)
            raise

    async def _as_transaction(self, call: Call) -> list[Any]:
        lease = await self._lease(call)
        self.command_stack, self.explicit_transaction = call.commands, True
        try:
            return await super().execute(raise_on_error=False)
        except redis.RedisError as problem:
            judged = await self._gateway.judged(lease, problem)
            if judged is problem:
                raise
            raise judged from problem
