"""Puts back the elements that were popped for blocked clients and cannot reach them.

    the client has disconnected ------------------------------------------------------------> put_back
    an attempt gets "outcome unknown" --> first io worker: recall its reply from the log --> put_back

Invariant: an element is put back only if its client has not got it, and the push is repeated only if it was refused.
"""

import asyncio
import logging
from collections.abc import Sequence
from typing import Any, Final

from dynomite_mp.errors import NOT_YET
from dynomite_mp.protocol.dnode.questions import OWN_NODE
from dynomite_mp.protocol.redis.blocking import NOTHING, Blocking
from dynomite_mp.protocol.redis.databases import addressed
from dynomite_mp.protocol.redis.refusals import fate
from dynomite_mp.protocol.redis.replies import elements_of, is_error
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.workers.io.commands.context import LEADER_LOST, CommandContext
from dynomite_mp.workers.io.commands.sessions import Session

log = logging.getLogger("dynomite_mp.io")

PUSH_AGAIN_S: Final = 0.25


class Undelivered:
    def __init__(self, context: CommandContext) -> None:
        self._context = context
        context.broadcasts.handlers["pop_unknown"] = self._on_unknown

    async def attempt(self, session: Session, form: Blocking, asked: bytes, key: bytes | None) -> bytes:
        """Send an attempt for `key`, or with None the transaction that pops from any of the keys."""
        database = 0 if key is None else session.database  # a transaction names its database itself
        reply = await self._context.send(session, asked, database)
        if reply == LEADER_LOST and form.is_pop:
            command, shape = addressed(asked, database) if database else asked, (form.kind, form.before, form.after)
            self._context.broadcasts.ask(OWN_NODE, "pop_unknown", command, session.database, key, shape)
        return reply

    def _on_unknown(self, command: bytes, database: int, key: bytes | None, shape: Sequence[Any]) -> None:
        if self._context.command_path.log is not None:
            self._context.spawn(self._recall(command, database, key, Blocking(shape[0], (), 0, *shape[1:])))

    async def _recall(self, command: bytes, database: int, key: bytes | None, form: Blocking) -> None:
        service = self._context.command_path.log
        found = await service.recall(command) if service else None
        if found is not None and key is None and not is_error(found):
            found = elements_of(found)[0]
        if found is not None and found not in NOTHING and not is_error(found):
            await self.put_back(None, database, form.taking_back(found if key is None else form.answer(key, found)))

    async def put_back(self, session: Session | None, database: int, words: Sequence[bytes]) -> None:
        """A push that is refused is repeated in the background, so that the client's connection can close."""
        push = request(*words)

        async def repeat(said: bytes) -> None:
            while fate(said) & NOT_YET == NOT_YET and self._context.is_member:
                await asyncio.sleep(PUSH_AGAIN_S)
                said = await self._context.send(session, push, database)
            if is_error(said):
                log.error("what was taken from %.200r for a client that has gone may be lost: %r", words[1], said)

        if is_error(said := await self._context.send(session, push, database)):
            self._context.spawn(repeat(said))
