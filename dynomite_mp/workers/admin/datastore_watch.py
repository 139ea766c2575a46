"""Asks the local datastore for its usage, its slow commands and its biggest keys, on behalf of monitoring.

A datastore under `servers` is checked at the start, and then once a minute, for what replication needs. Nothing else is
asked unless someone is watching. Finding the big keys needs a scan of all keys. That scan advances only while requests
for them keep coming, and it rests between pages so that it takes a small share of the datastore's time.
"""

import asyncio
import contextlib
import heapq
import logging
import time
from collections.abc import Callable, Coroutine
from dataclasses import replace
from functools import partial
from typing import Any, Final, Generic, TypeVar

from dynomite_mp.datastore import inspection
from dynomite_mp.datastore.inspection import KeySize, Usage
from dynomite_mp.datastore.question import DatastoreUnreachable, Question, Requests, answer
from dynomite_mp.enums import DataStore
from dynomite_mp.metrics.report import BigKey, SlowCommand
from dynomite_mp.metrics.samples import key_text
from dynomite_mp.node.memory_limit import memory_limit_bytes
from dynomite_mp.workers.base import WorkerContext
from dynomite_mp.workers.links.store_stream import replies_to

log = logging.getLogger(__name__)

ANSWER_S: Final = 1.0
LISTED: Final = 15
BIG_BYTES: Final = 4096
PAGE_KEYS: Final = 200
SCAN_SHARE: Final = 0.05  # of the time
WANTED_S: Final = 30.0  # the scan pauses this long after the last request
RESCAN_S: Final = 60.0
RECHECK_S: Final = 60.0
RETRY_S: Final = 5.0

T = TypeVar("T")


class Shared(Generic[T]):
    """Runs one query for all callers who ask while it is running."""

    def __init__(self, query: Callable[[], Coroutine[Any, Any, T]]) -> None:
        self._query = query
        self._task: asyncio.Task[T] | None = None

    async def get(self) -> T:
        if self._task is None or self._task.done():
            self._task = asyncio.get_running_loop().create_task(self._query())
        return await asyncio.shield(self._task)


class DatastoreWatch:
    def __init__(self, context: WorkerContext) -> None:
        self._context = context
        self._is_redis = context.config.data_store is DataStore.REDIS
        self.usage = Shared(self._usage)
        self._largest: list[KeySize] = []  # of the last complete scan, or of the first one so far
        self._scan_note = "the first scan is still running"
        self._scan: asyncio.Task[None] | None = None
        self._checks: asyncio.Task[None] | None = None
        self.shortcoming = ""
        self._wanted_s = 0.0
        self._is_wanted = asyncio.Event()

    def start(self) -> None:
        if self._context.config.datastore is not None:
            self._checks = asyncio.get_running_loop().create_task(self._keep_checking())

    def close(self) -> None:
        for task in filter(None, (self._scan, self._checks)):
            task.cancel()

    async def _keep_checking(self) -> None:
        while True:
            try:
                found = await self._ask(self._context.dialect.shortcoming(), yields_errors=True)
            except DatastoreUnreachable as failure:  # `health` reports that
                log.debug("the datastore cannot be checked yet: %s", failure.detail)
                await asyncio.sleep(ANSWER_S)
                continue
            if found and found != self.shortcoming:
                log.warning("datastore at %s: %s", self._context.config.servers[0].address, found)
            self.shortcoming = found
            await asyncio.sleep(RETRY_S if found else RECHECK_S)

    async def _usage(self) -> tuple[Usage | None, str]:
        """Return the usage, or else the error."""
        try:
            usage = await self._ask(inspection.USAGE[self._context.config.data_store](self._context.config))
        except DatastoreUnreachable as failure:
            return None, failure.detail
        if self._context.config.datastore is None:  # a managed datastore shares this process's container
            limits = filter(None, (usage.machine_bytes, memory_limit_bytes()))
            usage = replace(usage, machine_bytes=min(limits, default=0))
        return usage, ""

    async def slow_commands(self) -> tuple[tuple[SlowCommand, ...], str]:
        """Return the newest slow commands, and a note if there is no list."""
        if not self._is_redis:
            return (), "memcached has no slow log"
        try:
            entries = await self._ask(inspection.slow_entries(LISTED))
        except DatastoreUnreachable as failure:
            return (), f"the slow log cannot be read: {failure.detail}"
        return tuple(SlowCommand(one.command, key_text(one.key), one.duration_us, one.at_s) for one in entries), ""

    def big_keys(self) -> tuple[tuple[BigKey, ...], str]:
        """Return the biggest keys found so far, and a note if the list is incomplete. Keep the scan going."""
        if not self._is_redis or self._context.config.is_on_disk:  # a disk engine would have to load every value
            return (), "big keys are listed only for Redis and Valkey in memory"
        self._wanted_s = time.monotonic()
        self._is_wanted.set()
        if self._scan is None:
            self._scan = asyncio.get_running_loop().create_task(self._keep_scanning())
        found = tuple(BigKey(key_text(one.key), one.database, one.kind, one.size_bytes) for one in self._largest)
        return found, self._scan_note

    async def _keep_scanning(self) -> None:
        cursor, is_first = 0, True
        largest: list[KeySize] = []
        while True:
            if time.monotonic() > self._wanted_s + WANTED_S:
                self._is_wanted.clear()
                await self._is_wanted.wait()
            begun_s = time.monotonic()
            try:
                cursor, largest = await self._scan_page(cursor, largest)
            except DatastoreUnreachable as failure:
                self._scan_note = f"the keys cannot be scanned: {failure.detail}"
                await asyncio.sleep(RETRY_S)
                continue
            if is_first or not cursor:
                self._largest, is_first = largest, bool(cursor)
            self._scan_note = "the first scan is still running" if is_first else ""
            largest = largest if cursor else []
            await asyncio.sleep((time.monotonic() - begun_s) * (1 / SCAN_SHARE - 1) if cursor else RESCAN_S)

    async def _scan_page(self, cursor: int, largest: list[KeySize]) -> tuple[int, list[KeySize]]:
        after, names = await self._ask(self._context.dialect.page(cursor, PAGE_KEYS))
        above_bytes = largest[-1].size_bytes if len(largest) == LISTED else BIG_BYTES
        found = await self._ask(inspection.key_sizes(names, above_bytes, LISTED))
        by_key = {(one.database, one.key): one for one in (*largest, *found)}  # a scan may repeat keys
        return after, heapq.nlargest(LISTED, by_key.values())

    async def _ask(self, question: Question[T], *, yields_errors: bool = False) -> T:
        dialect, exchange = self._context.dialect, partial(self._exchange, yields_errors=yields_errors)
        try:
            async with asyncio.timeout(ANSWER_S):
                return await answer(question, lambda asked: answer(dialect.directly(asked), exchange))
        except TimeoutError:
            raise DatastoreUnreachable(f"no reply within {ANSWER_S:.0f} s") from None
        except OSError as failure:
            raise DatastoreUnreachable(failure.strerror or str(failure)) from None

    async def _exchange(self, asked: Requests, *, yields_errors: bool) -> list[Any]:
        address = self._context.datastore
        if address is None:
            raise DatastoreUnreachable("no datastore is known")
        replies: list[Any] = []
        stream = replies_to(b"".join(asked.payloads), address, self._context.dialect, yields_errors=yields_errors)
        async with contextlib.aclosing(stream):
            while len(replies) < asked.replies:
                replies += await anext(stream)
        return replies
