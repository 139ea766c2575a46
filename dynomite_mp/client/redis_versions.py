"""Hides the differences between redis-py 5.2 and redis-py 8 from the rest of the client."""

import importlib.util
from typing import Any, Final

import redis

MAJOR, MINOR = map(int, redis.__version__.split(".")[:2])
CONNECT_HOOK: Final = "on_connect_check_health" if MAJOR >= 6 else "on_connect"
"""The method of a connection that logs in and selects the database."""


def connection_options(*, is_asyncio: bool) -> dict[str, Any]:
    """Return the options that keep redis-py from moving a connection to another host on its own."""
    first_version = (8, 1) if is_asyncio else (7, 0)
    if first_version > (MAJOR, MINOR):
        return {}
    config = importlib.import_module("redis.maint_notifications").MaintNotificationsConfig
    return {"maint_notifications_config": config(enabled=False)}


def library_options(options: dict[str, Any]) -> dict[str, Any]:
    """Return the options that add this client to the library's name, unless the caller has turned that name off.

    A node that cannot serve closes the connections of machines with Sentinel clients, except those with this name.
    """
    if options.get("driver_info", True) is None or options.get("lib_name", True) is None:
        return {}
    name = options.get("lib_name", "redis-py")
    if importlib.util.find_spec("redis.driver_info") is None:
        return {"lib_name": f"{name}(dynomite-mp)"}
    kind = importlib.import_module("redis.driver_info").DriverInfo
    given = options.get("driver_info") or kind(name=name)
    version = options.get("lib_version", given.lib_version)
    return {"driver_info": kind(name=f"{given.formatted_name}(dynomite-mp)", lib_version=version)}


def reconnect_options() -> dict[str, Any]:
    """Return the options that make a subscription reconnect after an error, which is the default since redis-py 6."""
    return {} if MAJOR >= 6 else {"retry_on_error": [redis.ConnectionError, redis.TimeoutError]}


def retries_of(retry: Any) -> int:
    """Return how often a Retry object allows a retry. A negative number means without limit."""
    return int(retry._retries)


def allows_retry(retry: Any, error: Exception) -> bool:
    """Apply the `is_retryable` function of a Retry object, which only redis-py 8 has."""
    is_retryable = getattr(retry, "is_retryable", None)
    return is_retryable is None or bool(is_retryable(error))


def is_connected(connection: Any) -> bool:
    """Return whether a synchronous connection has a socket."""
    return connection._sock is not None


async def can_read(connection: Any) -> bool:
    """Return whether an asyncio connection has unread data."""
    return bool(await (connection.can_read() if MAJOR >= 8 else connection.can_read_destructive()))
