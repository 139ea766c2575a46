"""MOVE, and COPY with DB. If one leader orders both keys, it runs the command itself, which is atomic.

Otherwise the node reads, writes and deletes in steps, after the leaders have the SETs in all reachable outboxes.

Invariant: MOVE deletes only a value that the target has got. It watches the source, and copies again after a change.
"""

import asyncio
import hashlib
import secrets
from collections.abc import Collection, Iterable, Sequence
from typing import Final, NamedTuple

from dynomite_mp.protocol.redis import transactions
from dynomite_mp.protocol.redis.databases import named
from dynomite_mp.protocol.redis.plain_values import unambiguous
from dynomite_mp.protocol.redis.replies import NULLS, OK_LINE, elements_of, error_line, is_error, text_of
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.workers.io.commands.context import CommandContext
from dynomite_mp.workers.io.commands.outbox_barrier import drain_outboxes
from dynomite_mp.workers.io.commands.sessions import Session

TTL_MS_MOST: Final = 1 << 62  # RESTORE adds the time, and drops the key if that overflows
DONE: Final = b":1\r\n"
NOTHING: Final = b":0\r\n"
STRING_TYPE: Final = 0  # the first byte of a payload
DIGEST: Final = b"return redis.sha1hex(redis.call('DUMP', KEYS[1]))"
EXPIRING_MS: Final = 100  # a watch fails 50 ms before its key's deadline, and two leaders' clocks differ a little


class Value(NamedTuple):
    ttl_ms: int
    payload: bytes
    deadline_ms: int
    """Not positive if the key does not expire, or if the datastore has no PEXPIRETIME, like Redis 6.2."""

    def restoring(self, key: bytes, options: Iterable[bytes]) -> bytes:
        """Return the RESTORE request. A relative expiry extends the key's life by the time between the steps."""
        if self.ttl_ms and self.deadline_ms > 0:
            return request(b"RESTORE", key, self.deadline_ms, self.payload, *options, b"ABSTTL")
        return request(b"RESTORE", key, self.ttl_ms, self.payload, *options)


class Refused(Exception):
    """Its argument is the error reply of a step."""


class Key:
    """A key at its leader."""

    def __init__(self, context: CommandContext, session: Session, database: int, key: bytes) -> None:
        self._context, self._session, self._key, self._names = context, session, key, [named(database, key)]
        self._watch = b""
        self._restored = False, b""  # whether it has got a deadline, and the digest of its DUMP

    async def read(self) -> Value | None:
        commands = (request(name, self._key) for name in (b"DUMP", b"PTTL", b"PEXPIRETIME"))
        reads = (self._context.read_at_leader(self._session, self._names, one) for one in commands)
        *replies, deadline = await asyncio.gather(*reads)
        payload, left = map(_checked, replies)
        if payload in NULLS or int(left[1:]) in (0, -2):
            return None
        deadline_ms = 0 if is_error(deadline) else int(deadline[1:])
        return Value(min(max(int(left[1:]), 0), TTL_MS_MOST), unambiguous(text_of(payload)), deadline_ms)

    async def watch(self) -> None:
        self._watch = secrets.token_hex(8).encode() + b":1"
        await self._send(transactions.WATCH, [request(b"WATCH", self._key)], self._watch)

    async def if_unchanged(self, *commands: bytes) -> bool:
        """Run the commands as a transaction, which ends the watch."""
        watch, self._watch = self._watch, b""
        reply = await self._send(transactions.TOGETHER, commands, watch)
        return reply not in NULLS and all(map(_checked, elements_of(reply)))

    async def restore(self, value: Value, *options: bytes) -> bool:
        """Return False if the key exists or its watch fails. A copy can have its elements in another order than the
        payload, so the datastore reports the digest."""
        watch, self._watch = self._watch, b""
        commands = [value.restoring(self._key, options)]
        commands += [request(b"EVAL", DIGEST, 1, self._key)] if value.payload[0] != STRING_TYPE else []
        if (reply := await self._send(transactions.TOGETHER, commands, watch)) in NULLS:
            return False
        restored, *digest = elements_of(reply)
        if restored.startswith(b"-BUSYKEY"):
            return False
        _checked(restored)
        stored = text_of(digest[0]) if digest and not is_error(digest[0]) else _digest(value)
        self._restored = bool(value.ttl_ms), stored
        return True

    def is_as_restored(self, value: Value | None) -> bool:
        return value is not None and self._restored == (bool(value.ttl_ms), _digest(value))

    def unwatch(self) -> None:
        if self._watch:
            how = transactions.UNWATCH
            self._context.spawn(self._context.send_transaction(self._session, self._names, how, (), self._watch))
            self._watch = b""

    async def _send(self, how: bytes, commands: Sequence[bytes], watch: bytes) -> bytes:
        return _checked(await self._context.send_transaction(self._session, self._names, how, commands, watch))


class KeyTransfer:
    def __init__(self, context: CommandContext, session: Session, key: bytes) -> None:
        self._context, self._session, self._key = context, session, key
        self._source = Key(context, session, session.database, key)

    async def copy(self, database: int, target: bytes, options: Collection[bytes]) -> bytes:
        command = request(b"COPY", self._key, target, b"DB", database, *options)
        if reply := await self._at_leader(database, target, command):
            return reply
        try:
            await self._await_outboxes(database, target)
            return DONE if await self._copy(database, target, options) else NOTHING
        except Refused as refusal:
            return bytes(refusal.args[0])

    async def move(self, database: int) -> bytes:
        if reply := await self._at_leader(database, self._key, request(b"MOVE", self._key, database)):
            return reply
        target, copied = Key(self._context, self._session, database, self._key), None
        try:
            await self._await_outboxes(database, self._key)
            await self._source.watch()
            read_s, value = self._context.loop.time(), await self._source.read()
            copied = value if value and await target.restore(value) else None
            return await self._delete_source(target, copied, read_s) if copied else NOTHING
        except Refused as refusal:
            return transactions.error_of_parts([refusal.args[0], *([OK_LINE] if copied else [])])
        finally:
            self._source.unwatch()
            target.unwatch()

    async def _at_leader(self, database: int, target: bytes, command: bytes) -> bytes | None:
        """Run the command at the leader of both keys. Return None if they may have two leaders, or one of 0.3.0."""
        context, names = self._context, [named(self._session.database, self._key), named(database, target)]
        if not context.command_path.is_logged or (context.remote and context.config.homes):
            return None
        how, watch = transactions.SINGLE, transactions.TWO_DATABASES
        reply = await context.send_transaction(self._session, names, how, [command], watch)
        return None if reply in NULLS or reply == error_line("keys_span_nodes") else reply

    async def _await_outboxes(self, database: int, target: bytes) -> None:
        names = named(self._session.database, self._key), named(database, target)
        if not all(await asyncio.gather(*(drain_outboxes(self._context, name) for name in names))):
            raise Refused(error_line("outboxes_pending"))

    async def _copy(self, database: int, target: bytes, options: Iterable[bytes]) -> bool:
        if (value := await self._source.read()) is None:
            return False
        reply = await self._context.send(self._session, value.restoring(target, options), database)
        if reply.startswith(b"-BUSYKEY"):
            return False
        _checked(reply)
        return True

    async def _delete_source(self, target: Key, copied: Value, read_s: float) -> bytes:
        """The copy is never deleted, because a client that has seen it may have deleted the source.

        If the source is gone before its deadline, another client has taken it, so this MOVE must not succeed too.
        """
        loop, unlink = self._context.loop, request(b"UNLINK", self._key)
        end_s = loop.time() + self._context.config.timeout / 1000
        while not await self._source.if_unchanged(transactions.MOVED_AWAY, unlink):
            await target.watch()
            there = await target.read()
            await self._source.watch()
            asked_s = loop.time()
            if (value := await self._source.read()) is None:
                has_expired = 0 < copied.ttl_ms <= (loop.time() - read_s) * 1000 + 1
                return DONE if has_expired else error_line("moved_key_changed")
            has_time = loop.time() < end_s
            are_expiring = all(0 < one.ttl_ms <= EXPIRING_MS for one in (value, there) if one)
            if has_time and are_expiring and value.payload == copied.payload:
                target.unwatch()
                await asyncio.sleep(value.ttl_ms / 1000)
            elif not (has_time and target.is_as_restored(there) and await target.restore(value, b"REPLACE")):
                return error_line("moved_key_changed")
            copied, read_s = value, asked_s
        return DONE


def _digest(value: Value) -> bytes:
    return hashlib.sha1(value.payload, usedforsecurity=False).hexdigest().encode()


def _checked(reply: bytes) -> bytes:
    if is_error(reply):
        raise Refused(reply)
    return reply
