"""DynoMemcache for asyncio: aiomcache's Client, over the ring."""

import asyncio
import weakref
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Self

import redis

from dynomite_mp.client.asyncio.runtime import Tasks, check_interceptors
from dynomite_mp.client.cluster import Cluster
from dynomite_mp.client.config import options_of_url, take_config
from dynomite_mp.client.errors import DynoUnsupportedError
from dynomite_mp.client.gateway import Gateway
from dynomite_mp.client.health import State
from dynomite_mp.client.hosts import Host
from dynomite_mp.client.memcache_plans import MemcachePlans
from dynomite_mp.client.pool import Asked


class MemcacheLine:
    """A pool.Line: a client of aiomcache with one connection."""

    def __init__(self, client: Any, error: type[Exception], timeout_s: float | None) -> None:
        self._client = client
        self._error = error
        self._timeout_s = timeout_s
        self._reader: Any = None

    async def open(self) -> None:
        await self.ping()
        connection = await self._client._pool.acquire()  # only its reader shows that the other side has closed
        self._reader = connection.reader
        self._client._pool.release(connection)

    async def close(self) -> None:
        await self._client.close()

    async def is_stale(self) -> bool:
        return bool(self._reader.at_eof() or self._reader.exception())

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
        try:
            async with asyncio.timeout(self._timeout_s):
                return await getattr(self._client, method)(*args, **options)
        except TimeoutError as problem:
            raise redis.TimeoutError("no reply from memcached") from problem
        except (OSError, EOFError) as problem:
            raise redis.ConnectionError(repr(problem)) from problem
        except self._error as error:
            said = str(error)
            if self._reader is not None and self._reader.at_eof():  # aiomcache takes the end for a wrong reply
                raise redis.ConnectionError("closed by the other side") from error
            if "SERVER_ERROR " in said:  # for errors.fate_of
                error.args = (said.partition("SERVER_ERROR ")[2].removesuffix("'").removesuffix("\\r\\n"),)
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
        config = take_config(options)
        check_interceptors(config)
        if config.consistency:
            raise DynoUnsupportedError("memcached's levels are the nodes'; set them there")
        options |= {"pool_size": 1, "pool_minsize": 1}

        def connect(host: str, port: int) -> MemcacheLine:
            return MemcacheLine(FlagClient(host, port, **options), ClientException, config.socket_timeout)

        self._cluster = Cluster(config, connect, Tasks)
        self._gateway = Gateway(self._cluster, MemcachePlans(b"", config.connect_to_datastore))
        weakref.finalize(self, self._cluster.stop)

    @classmethod
    def from_url(cls, url: str, **options: Any) -> Self:
        return cls(**options | options_of_url(url))

    async def multi_get(self, *keys: bytes) -> tuple[Any, ...]:
        return tuple(await self._call("multi_get", keys))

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
        return self._cluster.figures()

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
