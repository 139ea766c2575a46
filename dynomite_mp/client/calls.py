"""What interceptors see, and their chain: one around each operation, one around each attempt at a host.

    async def timed(call, proceed):         for both kinds of clients; a sync one takes a plain function as well
        began = time.monotonic()
        try:
            return await proceed()
        finally:
            note(call.name, time.monotonic() - began)
"""

import inspect
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from dynomite_mp.client.hosts import Host
from dynomite_mp.client.runtime import finish
from dynomite_mp.client.shapes import Args, Shape, shape_of

Command = tuple[Args, dict[str, Any]]
"""Its words, and redis-py's options for the reply; with memcached the method, its arguments and its keywords."""
Proceed = Callable[[], Awaitable[Any]]
Interceptor = Callable[["Call", Any], Any]


@dataclass(slots=True)
class Call:
    name: str
    """The command, PIPELINE or MULTI."""
    commands: list[Command]
    """An operation's interceptor may replace them."""
    pause: Callable[[float], Awaitable[None]]
    is_batch: bool = False
    """Its result is a list, in which errors stand in their places."""
    application: str = ""
    shape_of: Callable[[Args], Shape] = shape_of
    notes: dict[str, Any] = field(default_factory=dict)
    """For interceptors; an operation shares them with its attempts."""
    host: Host | None = None
    """Of an attempt."""
    attempt: int = 0

    @property
    def keys(self) -> list[Any]:
        return [key for args, _ in self.commands for key in self.shape_of(args).keys_in(args)]


def is_async(interceptor: Interceptor) -> bool:
    return inspect.iscoroutinefunction(interceptor) or inspect.iscoroutinefunction(type(interceptor).__call__)


class Chain:
    """The first one is the outermost."""

    def __init__(self, interceptors: Sequence[Interceptor]) -> None:
        self._links = [(one, is_async(one)) for one in interceptors]
        self.is_empty = not interceptors

    async def run(self, call: Call, act: Proceed, place: int = 0) -> Any:
        if place == len(self._links):
            return await act()
        interceptor, is_awaited = self._links[place]
        if is_awaited:
            return await interceptor(call, lambda: self.run(call, act, place + 1))
        return interceptor(call, lambda: finish(self.run(call, act, place + 1)))
