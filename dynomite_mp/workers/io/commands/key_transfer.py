"""MOVE, and COPY with DB. Two databases can have different leaders, so the node reads, writes and deletes in steps.

Invariant: MOVE deletes only a value that the target has got. It watches the source, and copies again after a change.
"""

import asyncio
import secrets
from collections.abc import Iterable, Sequence
from typing import Final

from dynomite_mp.protocol.redis import transactions
from dynomite_mp.protocol.redis.databases import named
from dynomite_mp.protocol.redis.replies import NULLS, OK_LINE, elements_of, error_line, is_error, text_of
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.workers.io.commands.context import CommandContext
from dynomite_mp.workers.io.commands.sessions import Session

TTL_MS_MOST: Final = 1 << 62  # RESTORE adds the time, and drops the key if that overflows
DONE: Final = b":1\r\n"
NOTHING: Final = b":0\r\n"

Value = tuple[int, bytes]
"""The arguments of RESTORE: the time to live, and the payload."""


class Refused(Exception):
    """Its argument is the error reply of a step."""


class Key:
    """A key at its leader."""

    def __init__(self, context: CommandContext, session: Session, database: int, key: bytes) -> None:
        self._context, self._session, self._key, self._names = context, session, key, [named(database, key)]
        self._watch = b""

    async def read(self) -> Value | None:
        commands = request(b"DUMP", self._key), request(b"PTTL", self._key)
        reads = (self._context.read_at_leader(self._session, self._names, one) for one in commands)
        payload, left = map(_checked, await asyncio.gather(*reads))
        if payload in NULLS or int(left[1:]) in (0, -2):
            return None
        return min(max(int(left[1:]), 0), TTL_MS_MOST), text_of(payload)

    async def watch(self) -> None:
        self._watch = secrets.token_hex(8).encode() + b":1"
        await self._send(transactions.WATCH, [request(b"WATCH", self._key)], self._watch)

    async def if_unchanged(self, *commands: bytes) -> bool:
        """Run the commands as a transaction, which ends the watch."""
        watch, self._watch = self._watch, b""
        reply = await self._send(transactions.TOGETHER, commands, watch)
        return reply not in NULLS and all(map(_checked, elements_of(reply)))

    def unwatch(self) -> None:
        if self._watch:
            how = transactions.UNWATCH
            self._context.spawn(self._context.send_transaction(self._session, self._names, how, (), self._watch))

    async def _send(self, how: bytes, commands: Sequence[bytes], watch: bytes) -> bytes:
        return _checked(await self._context.send_transaction(self._session, self._names, how, commands, watch))


class KeyTransfer:
    def __init__(self, context: CommandContext, session: Session, key: bytes) -> None:
        self._context, self._session, self._key = context, session, key
        self._source = Key(context, session, session.database, key)

    async def copy(self, database: int, target: bytes, options: Iterable[bytes]) -> bytes:
        try:
            return DONE if await self._copy(database, target, options) else NOTHING
        except Refused as refusal:
            return bytes(refusal.args[0])

    async def move(self, database: int) -> bytes:
        target, copied = Key(self._context, self._session, database, self._key), None
        try:
            await self._source.watch()
            copied = await self._copy(database, self._key, ())
            return await self._delete_source(target, copied) if copied else NOTHING
        except Refused as refusal:
            return transactions.error_of_parts([refusal.args[0], *([OK_LINE] if copied else [])])
        finally:
            self._source.unwatch()
            target.unwatch()

    async def _copy(self, database: int, target: bytes, options: Iterable[bytes]) -> Value | None:
        if (value := await self._source.read()) is None:
            return None
        reply = await self._context.send(self._session, request(b"RESTORE", target, *value, *options), database)
        if reply.startswith(b"-BUSYKEY"):
            return None
        _checked(reply)
        return value

    async def _delete_source(self, target: Key, copied: Value) -> bytes:
        """The copy is never deleted, because a client that has seen it may have deleted the source."""
        loop, unlink = self._context.loop, request(b"UNLINK", self._key)
        end_s = loop.time() + self._context.config.timeout / 1000
        while not await self._source.if_unchanged(transactions.MOVED_AWAY, unlink):
            await target.watch()
            there = await target.read()
            is_untouched = there is not None and (bool(there[0]), there[1]) == (bool(copied[0]), copied[1])
            await self._source.watch()
            if (value := await self._source.read()) is None:
                break
            restore = request(b"RESTORE", self._key, *value, b"REPLACE")
            if not is_untouched or loop.time() >= end_s or not await target.if_unchanged(restore):
                return error_line("moved_key_changed")
            copied = value
        return DONE


def _checked(reply: bytes) -> bytes:
    if is_error(reply):
        raise Refused(reply)
    return reply
