"""Keeps the item of a delayed flush_all at a single node, which has no log. Nodes that join need that item.

Invariant: the item describes the flush that memcached has pending. Only memcached knows which of several concurrent
flushes came last. An item without a pending flush would empty the cache when a node joins.
"""

import asyncio
import secrets
import time
from typing import Final

from dynomite_mp.datastore.memcached.delayed_flush import KEY, DelayedFlush
from dynomite_mp.datastore.memcached.flushes import STATISTIC
from dynomite_mp.protocol.dnode.questions import OWN_NODE
from dynomite_mp.protocol.memcache.items import line_of
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.workers.io.commands.context import CommandContext

VERB: Final = "unlogged_flush"
CLOCK_START_S: Final = 60  # memcached's internal clock is its uptime plus this
ROUNDING_S: Final = 2  # memcached counts whole seconds, and flushes one early


class UnloggedFlush:
    def __init__(self, context: CommandContext) -> None:
        self._context = context
        self._flush = DelayedFlush(0, secrets.randbits(63), context.config.datacenter.encode())
        self._may_be_pending = True
        self._updating = asyncio.Lock()
        context.broadcasts.handlers[VERB] = self._note

    async def watch(self, flush: DelayedFlush) -> None:
        """Call this after memcached has got the flush. The deadline is a Unix time."""
        await self._context.broadcasts.ask(OWN_NODE, VERB, flush)

    def on_new_datastore(self) -> None:
        self._may_be_pending = True

    def tick(self) -> None:
        if self._may_be_pending and self._is_responsible() and not self._updating.locked():
            self._context.spawn(self._update())

    def _is_responsible(self) -> bool:
        return self._context.is_alone and self._context.is_member and self._context.command_path.is_first_worker

    def _note(self, fields: tuple[int, int, bytes]) -> None:
        self._flush, self._may_be_pending = DelayedFlush(*fields), True

    async def _update(self) -> None:
        """Repeat the update if memcached's flush has changed meanwhile."""
        async with self._updating:
            flush, handled_s = self._flush, None
            while (left_s := await self._left_s()) is not None and left_s != handled_s and self._is_responsible():
                handled_s = left_s
                if left_s > ROUNDING_S:
                    await self._store(left_s)
                elif not left_s and await self._delete() and self._flush == flush:
                    self._may_be_pending = False

    async def _left_s(self) -> int | None:
        """Return the seconds until memcached flushes, 0 without a pending flush, and None without an answer."""
        told = dict(STATISTIC.findall(await self._ask(b"stats settings\r\n") + await self._ask(b"stats\r\n")))
        if not {b"oldest", b"uptime"} <= told.keys():
            return None
        return max(int(told[b"oldest"]) - int(told[b"uptime"]) - CLOCK_START_S, 0)

    async def _store(self, left_s: int) -> None:
        flush, deadline_ms = self._flush, round(1000 * (time.time() + left_s))
        if abs(deadline_ms - flush.deadline_ms) > 1000 * ROUNDING_S:
            flush = flush._replace(deadline_ms=deadline_ms)
        await self._context.send(None, flush.request())

    async def _delete(self) -> bool:
        """Return whether the item is gone. `me` comes first, because it counts no miss in memcached's statistics."""
        if (reply := await self._ask(line_of(b"me", KEY))).startswith(b"ME"):
            reply = await self._ask(line_of(b"md", KEY))
        return reply.startswith((b"EN", b"HD", b"NF"))

    def _ask(self, line: bytes) -> asyncio.Future[bytes]:
        return self._context.send(None, request(b"mc:local", line))
