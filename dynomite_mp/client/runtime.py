"""The runtime interface of the shared coroutines, and its implementation without an event loop.

There every wait blocks, so a coroutine never suspends, and `finish` runs it to its end in one step.
"""

import logging
import queue
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, Final, Protocol, TypeVar

log = logging.getLogger("dynomite_mp.client")

T = TypeVar("T")
Meanwhile = Callable[[], Awaitable[None]]
Job = Callable[[Meanwhile], Coroutine[Any, Any, None]]
"""It sends, awaits its argument once at most, and reads."""

NESTED_MOST: Final = 32


class Gate(Protocol):
    """So many may be inside."""

    async def enter(self, within_s: float | None) -> bool: ...

    def leave(self) -> None: ...


class Runtime(Protocol):
    def gate(self, places: int) -> Gate: ...

    async def sleep(self, seconds: float) -> None: ...

    async def rest(self, seconds: float) -> bool:
        """For what was spawned; False: it is to end."""

    async def blocking(self, work: Callable[[], T]) -> T: ...

    async def together(self, jobs: Sequence[Job]) -> None:
        """All have sent before the first one waits for a reply."""

    def spawn(self, work: Coroutine[Any, Any, None]) -> None: ...

    def stop(self) -> None: ...


async def nothing() -> None:
    pass


def finish(work: Coroutine[Any, Any, T]) -> T:
    try:
        work.send(None)
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]
    work.close()
    raise RuntimeError("an interceptor of a sync client may await only `proceed()` and `call.pause()`")


class Tickets:
    """A Gate for threads; threading.Semaphore would cost a request ten times as much."""

    def __init__(self, places: int) -> None:
        self._unmade = iter(range(places))
        self._free: queue.SimpleQueue[None] = queue.SimpleQueue()

    async def enter(self, within_s: float | None) -> bool:
        if next(self._unmade, None) is None:
            try:
                self._free.get(timeout=within_s)
            except queue.Empty:
                return False
        return True

    def leave(self) -> None:
        self._free.put(None)


class Threads:
    """A Runtime."""

    gate = Tickets

    def __init__(self) -> None:
        self._stopped = threading.Event()

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    async def rest(self, seconds: float) -> bool:
        return not self._stopped.wait(seconds)

    async def blocking(self, work: Callable[[], T]) -> T:
        return work()

    async def together(self, jobs: Sequence[Job]) -> None:
        """Each runs the rest between its sending and its reading: the hosts work at once, and no thread is needed."""
        for first in range(0, len(jobs), NESTED_MOST):
            await self._nested(list(jobs[first : first + NESTED_MOST])[::-1])

    async def _nested(self, left: list[Job]) -> None:
        while left:
            await left.pop()(lambda: self._nested(left))

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        def run() -> None:
            try:
                finish(work)
            except Exception:
                log.exception("the client's work in the background has failed")

        threading.Thread(target=run, name="dyno", daemon=True).start()

    def stop(self) -> None:
        self._stopped.set()
