"""The runtime of a client in an event loop."""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Sequence
from typing import Any

from dynomite_mp.client.calls import is_async
from dynomite_mp.client.config import DynoConfig
from dynomite_mp.client.runtime import Job, T, nothing

log = logging.getLogger("dynomite_mp.client")


class Places:
    """A runtime.Gate."""

    def __init__(self, places: int) -> None:
        self._free = asyncio.Semaphore(places)
        self.leave = self._free.release

    async def enter(self, within_s: float | None) -> bool:
        if not self._free.locked():
            return await self._free.acquire()
        try:
            async with asyncio.timeout(within_s):
                return await self._free.acquire()
        except TimeoutError:
            return False


class Tasks:
    """A runtime.Runtime."""

    gate = Places

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_stopped = False

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def rest(self, seconds: float) -> bool:
        await asyncio.sleep(seconds)
        return not self._is_stopped

    async def blocking(self, work: Callable[[], T]) -> T:
        return await asyncio.to_thread(work)

    async def together(self, jobs: Sequence[Job]) -> None:
        for outcome in await asyncio.gather(*(job(nothing) for job in jobs), return_exceptions=True):
            if outcome is not None:
                raise outcome

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work, name="dyno")
        self._tasks.add(task)
        task.add_done_callback(self._ended)

    def stop(self) -> None:
        self._is_stopped = True
        for task in list(self._tasks):
            if not task.get_loop().is_closed():
                task.get_loop().call_soon_threadsafe(task.cancel)  # the collector may call from any thread

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and task.exception():
            log.error("the client's work in the background has failed", exc_info=task.exception())


def check_interceptors(config: DynoConfig) -> None:
    for one in (*config.interceptors, *config.attempt_interceptors):
        if not is_async(one):
            raise TypeError(f"{one!r} would block the event loop; write it as `async def`, and `await proceed()`")
