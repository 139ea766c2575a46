"""Replies BUSY at once while a script blocks the datastore, to clients whose keys are all in that datastore.

    the shared connection stalls --> PING on a new one --> BUSY: the reply to nearly all commands until the stall ends

Otherwise their requests would wait behind the script until `timeout`, and end with an unknown outcome. This applies to
all clients of a single-node cluster, and to clients of a database other than 0 while this node is its leader. Other
racks answer all other clients.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from dynomite_mp.protocol.redis.databases import anchor
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.workers.base import DatastoreAddress
from dynomite_mp.workers.io.commands.context import CommandContext, Handlers, Later
from dynomite_mp.workers.io.commands.running_scripts import RunningScripts
from dynomite_mp.workers.io.commands.sessions import Session
from dynomite_mp.workers.io.commands.watches import LentConnection
from dynomite_mp.workers.io.path.request_path import RequestPath

AGAIN_S: Final = 0.05  # between checks of a datastore that was slow but not busy
STILL_SERVED: Final = frozenset(
    {"auth", "hello", "multi", "discard", "unwatch", "quit", "reset", "script|kill", "function|kill", "function|stats"}
)


class BusyStore:
    """Tracks whether the datastore is busy, for one io worker. `changed` is called when `is_busy` changes."""

    def __init__(
        self,
        context: CommandContext,
        path: RequestPath,
        store: DatastoreAddress | None,
        running: RunningScripts,
        changed: Callable[[], None],
    ) -> None:
        self._context = context
        self._path = path
        self._store = store
        self._running = running
        self._changed = changed
        self._look: asyncio.Task[None] | None = None
        self._said = b""
        self.handlers: Handlers = {
            "function|stats": lambda session, words: Later(self._stats(session, words)) if self._said else None
        }

    @property
    def is_busy(self) -> bool:
        return bool(self._said)

    def on_slow(self) -> None:
        self._running.on_slow()
        if not self._said and (self._look is None or self._look.done()):
            self._look = self._context.spawn(self._ask())

    def tick(self) -> None:
        if self._said and not self._context.command_path.is_store_slow():
            self._said = b""
            self._changed()

    def refusal(self, session: Session, name: str) -> bytes:
        """Return the BUSY error for a command, or empty bytes if the command may proceed."""
        self.tick()
        if not self._said or name in STILL_SERVED:
            return b""
        context = self._context
        is_here = context.is_alone or (session.database and context.command_path.leads(anchor(session.database)))
        return self._said if is_here else b""

    async def _ask(self) -> None:
        reply = await self._aside(None, [b"PING"])
        if reply.startswith(b"-BUSY "):
            self._said = await self._running.refusal(reply)
            self._changed()
        else:
            await asyncio.sleep(AGAIN_S)

    async def _stats(self, session: Session, words: list[bytes]) -> bytes:
        return await self._running.stats(session) or await self._aside(session, words)

    async def _aside(self, session: Session | None, words: list[bytes]) -> bytes:
        assert self._store is not None  # a request was already sent to it
        reply: asyncio.Future[bytes] = self._context.loop.create_future()
        connection = LentConnection(self._context, self._path, self._store)
        upgrade = [request(b"HELLO", 3)] if session and session.protocol == 3 else []
        connection.ask([*upgrade, request(*words)], lambda said: None if reply.done() else reply.set_result(said))
        try:
            return await reply
        finally:
            connection.close()
