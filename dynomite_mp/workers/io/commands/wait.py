"""WAIT: counts the racks of this datacenter that have all earlier writes, minus one.

With the replication log, those are the in-sync replicas. Without it, every io worker reports the nodes for which a
write is still in flight or was missed, and compat.commands counts the other racks.
"""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator
from typing import Final

from dynomite_mp.membership.places import place_of
from dynomite_mp.protocol.redis.replies import error_line
from dynomite_mp.protocol.redis.requests import integer_of
from dynomite_mp.workers.io.commands.context import CommandContext, Handlers, Later
from dynomite_mp.workers.io.commands.sessions import Session

FIRST_REST_S, LONGEST_REST_S = 0.001, 0.25
NO_TIMEOUT: Final = b"-ERR timeout is not an integer or out of range\r\n"


class Wait:
    """The WAIT command of one io worker."""

    def __init__(self, context: CommandContext) -> None:
        self._context = context
        self._is_draining = False
        context.broadcasts.handlers["lagging"] = self._lagging
        self.handlers: Handlers = {"wait": lambda session, words: Later(self._wait(session, words))}

    def drain(self) -> None:
        self._is_draining = True

    async def _wait(self, session: Session, words: list[bytes]) -> bytes:
        wanted, timeout_ms = map(integer_of, words[1:])
        if wanted is None:
            return error_line("not_an_integer")
        if timeout_ms is None or timeout_ms < 0:
            return NO_TIMEOUT if timeout_ms is None else b"-ERR timeout is negative\r\n"
        rest_s, count, counts = FIRST_REST_S, 0, self._counts()
        session.is_blocked = True
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_ms / 1000 or None):
                while (count := await anext(counts)) < wanted:
                    if session.is_leaving or session.is_closing or self._is_draining or not self._context.is_member:
                        break
                    await asyncio.sleep(rest_s)
                    rest_s = min(2 * rest_s, LONGEST_REST_S)
        session.is_blocked = False
        return b":%d\r\n" % count

    async def _counts(self) -> AsyncIterator[int]:
        began_ns, serial = time.monotonic_ns(), None
        while self._context.command_path.is_logged:
            serial, copies = await self._context.copies(serial)
            yield max(copies - 1, 0)
        while True:
            yield await self._context.compat.count_replicas(began_ns)

    def _lagging(self, ago_ns: int) -> tuple[str, int, list[str]]:
        context = self._context
        addresses = context.command_path.lagging(ago_ns)
        places = [place_of(node) for node in context.near if node.address.encode() in addresses]
        return context.broadcasts.place, context.config.io_workers, places
