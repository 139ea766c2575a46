"""Requests for a node's report, between its admin process and its replication process.

    admin --REPORT_REQUEST--> replication --peer port--> replication --REPORT_REQUEST--> admin of the other node

The admin process makes reports, and only the replication process can call other nodes. Each of the two has one
ReportChannel, with which it asks the other and answers it. A report is opaque here.
"""

import asyncio
import itertools
import logging
import time
from collections.abc import Awaitable, Callable

from dynomite_mp.errors import DynomiteError
from dynomite_mp.ipc.proxies import WorkerProxy

log = logging.getLogger(__name__)

HEALTH, WITH_KEYS, HISTORY, POSITIONS = range(4)
"""The subjects of a report. Version 0.3 takes the last two for WITH_KEYS."""


class NoReport(DynomiteError):
    """The detail says why, in words for an operator."""


class ReportChannel:
    """`serve(address, subject)` returns a report or raises NoReport. `silence` is the error for no answer."""

    def __init__(self, other: WorkerProxy, serve: Callable[[str, int], Awaitable[bytes]], silence: str) -> None:
        self._other = other
        self._serve = serve
        self._silence = silence
        self._ids = itertools.count(time.time_ns())  # a reply to this process's predecessor must match no request
        self._waiting: dict[int, asyncio.Future[tuple[str, bytes]]] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    async def ask(self, address: str, subject: int, timeout_s: float) -> bytes:
        request_id = next(self._ids)
        self._waiting[request_id] = asyncio.get_running_loop().create_future()
        try:
            if not self._other.report_request(request_id, address, subject, time.monotonic() + timeout_s):
                raise NoReport(self._silence)
            async with asyncio.timeout(timeout_s):
                error, report = await self._waiting[request_id]
        except TimeoutError:
            raise NoReport(self._silence) from None
        finally:
            del self._waiting[request_id]
        if error:
            raise NoReport(error)
        return report

    def on_reply(self, request_id: int, error: str, report: bytes) -> None:
        if (waiting := self._waiting.get(request_id)) and not waiting.done():
            waiting.set_result((error, report))

    def on_request(self, request_id: int, address: str, subject: int, deadline_s: float) -> None:
        if time.monotonic() < deadline_s:  # requests pile up while this process is paused
            task = asyncio.get_running_loop().create_task(self._answer(request_id, address, subject))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _answer(self, request_id: int, address: str, subject: int) -> None:
        try:
            self._other.report_reply(request_id, "", await self._serve(address, subject))
        except NoReport as failure:
            self._other.report_reply(request_id, failure.detail, b"")
        except Exception:
            log.exception("a report failed")
            self._other.report_reply(request_id, "the report failed; the log has the reason", b"")
