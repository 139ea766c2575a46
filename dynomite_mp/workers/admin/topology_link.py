"""Passes requests about the topology and the log to the first io worker, which holds both."""

import asyncio
import itertools
import time
from typing import Final

from dynomite_mp.ipc.proxies import IoProxy

ANSWER_S: Final = 9.0  # below the deadline of an HTTP request


class TopologyLink:
    def __init__(self, io: IoProxy) -> None:
        self._io = io
        self._ids = itertools.count(time.monotonic_ns())  # an answer may be for an earlier admin process
        self._waiting: dict[int, asyncio.Future[tuple[int, str]]] = {}

    async def ask(self, verb: str, changes: str) -> tuple[int, str]:
        """Returns the HTTP status and the body."""
        request_id = next(self._ids)
        self._waiting[request_id] = asyncio.get_running_loop().create_future()
        try:
            if not self._io.topology_order(request_id, verb, changes):
                return 503, "the io worker has too many orders waiting; try again"
            return await asyncio.wait_for(self._waiting[request_id], ANSWER_S)
        except TimeoutError:
            return 504, f"the io worker has not answered within {ANSWER_S:.0f} s; see dynomite-mp topology status"
        finally:
            del self._waiting[request_id]

    def answered(self, request_id: int, status: int, body: str) -> None:
        waiting = self._waiting.get(request_id)
        if waiting is not None and not waiting.done():
            waiting.set_result((status, body))
