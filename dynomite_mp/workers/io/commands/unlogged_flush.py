"""Keeps the item of a delayed flush_all at a single node, which has no log. Nodes that join need that item.

Invariant: the first io worker stores the item again after an eviction or a step of the clock. It stops shortly before
the deadline, because memcached's own flush must delete the item.
"""

import time
from typing import Final

from dynomite_mp.datastore.memcached.delayed_flush import KEY, READ, DelayedFlush, flush_in
from dynomite_mp.protocol.dnode.questions import OWN_NODE
from dynomite_mp.protocol.memcache.items import item_in, line_of
from dynomite_mp.protocol.redis.replies import is_error
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.workers.io.commands.context import CommandContext

VERB: Final = "unlogged_flush"
MARGIN_S: Final = 3.0  # memcached counts whole seconds, and flushes one early


class UnloggedFlush:
    def __init__(self, context: CommandContext) -> None:
        self._context = context
        self._flush: DelayedFlush | None = None
        self._due_s = 0.0  # by the monotonic clock
        self._is_known = False
        context.broadcasts.handlers[VERB] = self._note

    async def replace(self, flush: DelayedFlush | None) -> None:
        """The deadline is a Unix time."""
        await self._context.broadcasts.ask(OWN_NODE, VERB, flush)

    def on_new_datastore(self) -> None:
        self._flush, self._is_known = None, False

    def tick(self) -> None:
        context = self._context
        if not (context.is_alone and context.command_path.is_first_worker):
            return
        if not self._is_known:
            context.spawn(self._read())
        elif self._flush and (left_s := self._due_s - time.monotonic()) > MARGIN_S:
            context.send(None, self._flush._replace(deadline_ms=round(1000 * (time.time() + left_s))).request())

    def _note(self, fields: tuple[int, int, bytes] | None) -> None:
        self._flush, self._is_known = DelayedFlush(*fields) if fields else None, True
        if self._flush:
            self._due_s = time.monotonic() + self._flush.deadline_ms / 1000 - time.time()

    async def _read(self) -> None:
        """`me` comes first, because it counts no miss in memcached's statistics."""
        reply = await self._context.send(None, request(b"mc:local", line_of(b"me", KEY)))
        if reply.startswith(b"ME"):
            reply = await self._context.send(None, request(b"mc:local", READ))
        if not (self._is_known or is_error(reply)):
            self._note(flush_in(item.value) if (item := item_in(reply, 0)) else None)
