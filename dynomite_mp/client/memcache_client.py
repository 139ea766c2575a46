"""DynoMemcache for applications without an event loop: pymemcache's Client, over the ring."""

import select
import weakref
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Self

import redis

from dynomite_mp.client.cluster import Cluster
from dynomite_mp.client.config import note_memcache_tls, options_of_url, take_config
from dynomite_mp.client.errors import DynoUnsupportedError
from dynomite_mp.client.gateway import Gateway
from dynomite_mp.client.health import State
from dynomite_mp.client.hosts import Host
from dynomite_mp.client.memcache_plans import MemcachePlans
from dynomite_mp.client.pool import Asked
from dynomite_mp.client.runtime import Threads, finish

Key = str | bytes


class MemcacheLine:
    """A pool.Line; pymemcache sends and reads in one call."""

    def __init__(self, client: Any, errors: Any) -> None:
        self._client = client
        self._errors = errors

    async def open(self) -> None:
        await self.ping()

    async def close(self) -> None:
        self._client.close()

    async def is_stale(self) -> bool:
        if self._client.sock is None:
            return True
        poll = select.poll()
        poll.register(self._client.sock, select.POLLIN)
        return bool(poll.poll(0))

    async def send(self, requests: Sequence[Asked]) -> None:
        pass

    async def read(self, requests: Sequence[Asked], replies: list[Any], parse: Any) -> None:
        for request in requests:
            try:
                replies.append(self._call(*request.args, **request.options))
            except self._errors.MemcacheError as error:
                replies.append(error)

    async def ping(self) -> None:
        self._call("version")

    async def topology(self) -> None:
        return None

    def _call(self, method: str, /, *args: Any, **options: Any) -> Any:
        try:
            return getattr(self._client, method)(*args, **options)
        except TimeoutError as problem:
            raise redis.TimeoutError(f"no reply from {self._client.server}") from problem
        except (OSError, self._errors.MemcacheUnexpectedCloseError) as problem:
            raise redis.ConnectionError(f"{self._client.server}: {problem!r}") from problem


def _with_gat(library_client: type[Any]) -> type[Any]:
    """Add gat and gats to pymemcache's Client, which does not have them in version 4.0."""

    class Client(library_client):  # type: ignore[misc]
        def gat(self, key: Key, expire: int = 0, default: Any = None) -> Any:
            return self._get_and_touch(b"gat", key, expire).get(key, default)

        def gats(self, key: Key, expire: int = 0, default: Any = None, cas_default: Any = None) -> Any:
            return self._get_and_touch(b"gats", key, expire).get(key, (default, cas_default))

        def _get_and_touch(self, verb: bytes, key: Key, expire: int) -> Any:
            command = b"%b %b" % (verb, self._check_integer(expire, "expire"))
            return self._fetch_cmd(command, [key], verb == b"gats", key_prefix=self.key_prefix)

    return library_client if hasattr(library_client, "gat") else Client


def _keyed(method: str) -> Callable[..., Any]:
    def call(self: "DynoMemcache", key: Key, *args: Any, **options: Any) -> Any:
        return self._call(method, key, *args, **options)

    call.__name__, call.__doc__ = method, f"As pymemcache's Client.{method}."
    return call


class DynoMemcache:
    """With the keywords of DynoConfig and of pymemcache's Client. Writes wait for their reply, unless
    `default_noreply` says otherwise: without one nobody knows that another rack has to be asked."""

    def __init__(self, host: str = "localhost", port: int | None = None, **options: Any) -> None:
        try:
            from pymemcache import Client, exceptions
        except ImportError:
            raise DynoUnsupportedError("DynoMemcache needs pymemcache: pip install pymemcache aiomcache") from None
        options |= {"host": host, "port": port}
        note_memcache_tls(options, options.get("tls_context") is not None, "tls_context=...")
        config = take_config(options)
        if options.get("ignore_exc") or config.consistency:
            raise DynoUnsupportedError("ignore_exc would hide what fails over, and memcached's levels are the nodes'")
        timeouts = {"timeout": config.socket_timeout, "connect_timeout": config.socket_connect_timeout}
        options = {"default_noreply": False, "no_delay": True, **timeouts, **options}
        kind = _with_gat(Client)
        self._template = kind((host, 0), **options)  # never connects
        self._cluster = Cluster(config, lambda *at: MemcacheLine(kind(at, **options), exceptions), Threads)
        self._gateway = Gateway(self._cluster, MemcachePlans(self._template.key_prefix, config.connect_to_datastore))
        weakref.finalize(self, self._cluster.stop)

    @classmethod
    def from_url(cls, url: str, **options: Any) -> Self:
        return cls(**options | options_of_url(url))

    def get_many(self, keys: Iterable[Key]) -> dict[Key, Any]:
        return dict(self._call("get_many", list(keys)))

    def gets_many(self, keys: Iterable[Key]) -> dict[Key, Any]:
        return dict(self._call("gets_many", list(keys)))

    def set_many(self, values: Mapping[Key, Any], *args: Any, **options: Any) -> list[Key]:
        """The keys that were not stored."""
        self._checked(values)
        return list(self._call("set_many", values, *args, **options))

    def delete_many(self, keys: Iterable[Key], *args: Any, **options: Any) -> bool:
        return bool(self._call("delete_many", self._checked(keys), *args, **options))

    def flush_all(self, delay: int = 0, noreply: bool | None = None) -> bool:
        return bool(self._call("flush_all", delay=delay, noreply=noreply))

    def check_key(self, key: Key, key_prefix: bytes) -> bytes:
        return bytes(self._template.check_key(key, key_prefix))

    def __getitem__(self, key: Key) -> Any:
        if (value := self.get(key)) is None:
            raise KeyError(key)
        return value

    def __setitem__(self, key: Key, value: Any) -> None:
        self.set(key, value)

    def __delitem__(self, key: Key) -> None:
        self.delete(key)

    def version(self) -> bytes:
        return bytes(self._call("version"))

    def drain(self, host: Host | str, timeout_s: float = 30.0) -> bool:
        return finish(self._cluster.drain(host, timeout_s))

    def undrain(self, host: Host | str) -> None:
        finish(self._cluster.undrain(host))

    def topology(self) -> dict[str, dict[str, dict[int, tuple[str, State]]]]:
        return finish(self._cluster.view())

    def stats(self) -> dict[str, Any]:
        """Of this client."""
        return self._cluster.statistics()

    def close(self) -> None:
        finish(self._cluster.close())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _checked(self, keys: Iterable[Key]) -> list[Key]:
        """Validate all keys before any host is sent its share, so that a bad key leaves nothing half written."""
        found = list(keys)
        for key in found:
            self.check_key(key, self._template.key_prefix)
        return found

    def _call(self, *args: Any, **options: Any) -> Any:
        return finish(self._gateway.one(args, options, None))

    get, gets, gat, gats, touch = map(_keyed, ("get", "gets", "gat", "gats", "touch"))
    set, add, replace, cas, delete = map(_keyed, ("set", "add", "replace", "cas", "delete"))
    append, prepend, incr, decr = map(_keyed, ("append", "prepend", "incr", "decr"))
    get_multi, set_multi, delete_multi = get_many, set_many, delete_many
    quit = disconnect_all = close
