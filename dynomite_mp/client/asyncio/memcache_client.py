"""DynoMemcache for asyncio: aiomcache's Client, over the ring."""

import asyncio
import operator
import weakref
from collections.abc import Callable, Coroutine, Mapping, Sequence
from functools import partial
from typing import Any, Self

import redis

from dynomite_mp.client.asyncio.runtime import Tasks, check_interceptors
from dynomite_mp.client.cluster import Cluster
from dynomite_mp.client.config import note_memcache_tls, options_of_url, take_config
from dynomite_mp.client.errors import DynoUnsupportedError, fate_of
from dynomite_mp.client.gateway import Gateway
from dynomite_mp.client.health import State
from dynomite_mp.client.hosts import Host
from dynomite_mp.client.memcache_plans import MemcachePlans
from dynomite_mp.client.pool import Asked


class Stream:
    """One connection, which stands in for aiomcache's pool and for the reader and writer that the pool lends.

    With its own pool, aiomcache closes the connection after any error, so an error reply looks like a lost host. It
    also reads in an endless loop if the host closes the connection during a write.
    """

    _reader: asyncio.StreamReader
    _writer: asyncio.StreamWriter

    def __init__(self, host: str, port: int, options: Mapping[str, Any]) -> None:
        self._open = partial(asyncio.open_connection, host, port, **options)
        self._is_open = False
        self.last_line = b""
        self.touches_for_s: int | None = None
        """If set, get and gets are sent as gat and gats with this expiry time. aiomcache has neither."""

    @property
    def is_usable(self) -> bool:
        return self._is_open and not (self._reader.at_eof() or self._reader.exception())

    async def acquire(self) -> Any:
        from aiomcache.pool import Connection

        if not self._is_open:
            self._reader, self._writer = await self._open()
            self._is_open = True
        self.last_line = b""
        return Connection(self, self)  # type: ignore[arg-type]

    def release(self, _connection: object) -> None:
        """Keep the connection for the next call."""

    def set_exception(self, _error: BaseException) -> None:
        self.close()  # a part of the reply may be unread

    def close(self) -> None:
        if self._is_open:
            self._is_open = False
            self._writer.close()

    def write(self, request: bytes) -> None:
        if self.touches_for_s is not None:
            verb, _, keys = request.partition(b" ")
            request = b"%b %d %b" % (verb.replace(b"get", b"gat"), self.touches_for_s, keys)
        self._writer.write(request)

    async def drain(self) -> None:
        await self._writer.drain()

    async def readline(self) -> bytes:
        self.last_line = await self._reader.readuntil(b"\n")  # raises an EOFError if the host has closed
        return self.last_line

    async def readexactly(self, size: int) -> bytes:
        return await self._reader.readexactly(size)


class MemcacheLine:
    """A pool.Line that consists of an aiomcache client with one connection."""

    def __init__(self, client: Any, stream: Stream, error: type[Exception], timeout_s: float | None) -> None:
        self._client = client
        self._stream = client._pool = stream
        self._error = error
        self._timeout_s = timeout_s

    async def open(self) -> None:
        await self.ping()

    async def close(self) -> None:
        self._stream.close()

    async def is_stale(self) -> bool:
        return not self._stream.is_usable

    async def send(self, requests: Sequence[Asked]) -> None:
        pass

    async def read(self, requests: Sequence[Asked], replies: list[Any], parse: Any) -> None:
        for request in requests:
            method, *args = request.args
            try:
                replies.append(await self._call(method, args[0] if method == "multi_get" else args, request.options))
            except self._error as error:
                replies.append(error)

    async def ping(self) -> None:
        try:
            await self._call("version", (), {})
        except self._error as error:
            raise redis.ConnectionError(f"no memcached answers: {error}") from error

    async def topology(self) -> None:
        return None

    async def _call(self, method: str, args: Sequence[Any], options: dict[str, Any]) -> Any:
        self._stream.touches_for_s = None
        if method in ("gat", "gats"):
            method, (key, self._stream.touches_for_s, *rest) = method.replace("gat", "get"), args
            args = (key, *rest)
        try:
            async with asyncio.timeout(self._timeout_s):
                return await getattr(self._client, method)(*args, **options)
        except TimeoutError as problem:
            self._stream.close()
            raise redis.TimeoutError("no reply from memcached") from problem
        except (OSError, EOFError) as problem:
            raise redis.ConnectionError(repr(problem)) from problem
        except self._error as error:
            said = self._stream.last_line.removeprefix(b"SERVER_ERROR ").rstrip()
            if fate_of(Exception(said)):  # an error of the node, after which another host may be tried
                error.args = (said.decode(),)
            raise


def _keyed(method: str) -> Callable[..., Coroutine[Any, Any, Any]]:
    async def call(self: "DynoMemcache", key: bytes, *args: Any, **options: Any) -> Any:
        return await self._call(method, key, *args, **options)

    call.__name__, call.__doc__ = method, f"As aiomcache's Client.{method}."
    return call


class DynoMemcache:
    """With the keywords of DynoConfig and of aiomcache's FlagClient."""

    def __init__(self, host: str = "localhost", port: int | None = None, **options: Any) -> None:
        try:
            from aiomcache import ClientException, FlagClient
        except ImportError:
            raise DynoUnsupportedError("DynoMemcache needs aiomcache: pip install pymemcache aiomcache") from None
        options |= {"host": host, "port": port}
        note_memcache_tls(options, bool((options.get("conn_args") or {}).get("ssl")), 'conn_args={"ssl": ...}')
        config = take_config(options)
        check_interceptors(config)
        if config.consistency:
            raise DynoUnsupportedError("memcached's levels are the nodes'; set them there")

        def connect(host: str, port: int) -> MemcacheLine:
            stream = Stream(host, port, options.get("conn_args") or {})
            return MemcacheLine(FlagClient(host, port, **options), stream, ClientException, config.socket_timeout)

        self._cluster = Cluster(config, connect, Tasks)
        self._gateway = Gateway(self._cluster, MemcachePlans(b"", config.connect_to_datastore))
        weakref.finalize(self, self._cluster.stop)

    @classmethod
    def from_url(cls, url: str, **options: Any) -> Self:
        return cls(**options | options_of_url(url))

    async def multi_get(self, *keys: bytes) -> tuple[Any, ...]:
        return tuple(await self._call("multi_get", keys))

    async def gat(self, key: bytes, exptime: int = 0, default: Any = None) -> Any:
        """Get a value and set its expiry time."""
        return await self._call("gat", key, operator.index(exptime), default)

    async def gats(self, key: bytes, exptime: int = 0, default: Any = None) -> Any:
        """Get a value with its CAS token, and set its expiry time."""
        return await self._call("gats", key, operator.index(exptime), default)

    async def flush_all(self) -> None:
        await self._call("flush_all")

    async def version(self) -> bytes:
        return bytes(await self._call("version"))

    async def drain(self, host: Host | str, timeout_s: float = 30.0) -> bool:
        return await self._cluster.drain(host, timeout_s)

    async def undrain(self, host: Host | str) -> None:
        await self._cluster.undrain(host)

    async def topology(self) -> dict[str, dict[str, dict[int, tuple[str, State]]]]:
        return await self._cluster.view()

    def stats(self) -> dict[str, Any]:
        """Of this client."""
        return self._cluster.statistics()

    async def close(self) -> None:
        await self._cluster.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _call(self, *args: Any, **options: Any) -> Any:
        return await self._gateway.one(args, options, None)

    get, gets, touch = map(_keyed, ("get", "gets", "touch"))
    set, add, replace, cas, delete = map(_keyed, ("set", "add", "replace", "cas", "delete"))
    append, prepend, incr, decr = map(_keyed, ("append", "prepend", "incr", "decr"))
