"""What the two kinds of DynoRedis make of their keywords, and of a batch."""

from collections.abc import Callable, Sequence
from typing import Any, Final

from dynomite_mp.client.calls import Command
from dynomite_mp.client.config import SETTINGS, DynoConfig
from dynomite_mp.client.errors import DynoUnsupportedError
from dynomite_mp.client.hosts import CLIENT_PORT
from dynomite_mp.client.pool import Asked
from dynomite_mp.client.redis_versions import connection_options, library_options

OF_THE_TEMPLATE: Final = ("maint_", "orig_", "maintenance_", "oss_cluster_")


def of_client(kind: Callable[..., Any], args: Sequence[Any], options: dict[str, Any]) -> dict[str, Any]:
    """Those of a client as those of a pool: `kind`, redis-py's own client, knows how."""
    own = {name: options.pop(name) for name in (SETTINGS | {"config"}) & options.keys()}
    if options.get("cache") or options.get("cache_config") or options.get("unix_socket_path"):
        raise DynoUnsupportedError("client-side caching and unix sockets are for one server; use redis.Redis")
    if len(args) < 2:
        options.setdefault("port", CLIENT_PORT)
    found = of_pool(kind(*args, **options).connection_pool)
    return {name: value for name, value in found.items() if name not in SETTINGS} | own


def of_pool(pool: Any) -> dict[str, Any]:
    found = {name: value for name, value in pool.connection_kwargs.items() if not name.startswith(OF_THE_TEMPLATE)}
    return found | {"connection_class": pool.connection_class, "max_connections": pool.max_connections}


def of_connections(config: DynoConfig, options: dict[str, Any], *, is_asyncio: bool = False) -> dict[str, Any]:
    timeouts = {"socket_timeout": config.socket_timeout, "socket_connect_timeout": config.socket_connect_timeout}
    return options | timeouts | connection_options(is_asyncio=is_asyncio) | library_options(options)


def of_lines(options: dict[str, Any]) -> dict[str, Any]:
    """Without retries of their own: those know neither other hosts nor what may be sent twice."""
    left_out = ("retry", "retry_on_error", "retry_on_timeout", "health_check_interval", "host", "port")
    return {name: value for name, value in options.items() if name not in left_out}


def packed(connection: Any, requests: Sequence[Asked]) -> Any:
    if len(requests) == 1:
        return connection.pack_command(*requests[0].args)
    return connection.pack_commands([request.args for request in requests])


def raise_first(pipeline: Any, commands: Sequence[Command], results: list[Any]) -> None:
    for place, result in enumerate(results):
        if isinstance(result, Exception):
            pipeline.annotate_exception(result, place + 1, commands[place][0])
            result.partial_results = results  # type: ignore[attr-defined]
            raise result
