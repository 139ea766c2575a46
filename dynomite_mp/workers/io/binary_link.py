"""A second connection to memcached, for protocol.memcache.conditional_stores. A connection has only one protocol.

A memcached without the binary protocol gets each `ms` as it is, unless it refuses a trial of that size.

Invariant: the first connection has no request in flight meanwhile, and both connections end together.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Sequence
from typing import Final

from dynomite_mp.datastore.dialect import Dialect
from dynomite_mp.datastore.question import DatastoreUnreachable
from dynomite_mp.protocol.memcache.conditional_stores import (
    HEADER,
    REPLY_MAGIC,
    REQUEST_MAGIC,
    meta_reply,
    packet_of,
    trial_of,
)
from dynomite_mp.protocol.memcache.effects import FAILED
from dynomite_mp.workers.base import DatastoreAddress
from dynomite_mp.workers.links.store_stream import open_store

log = logging.getLogger("dynomite_mp.io")

NO_OP: Final = HEADER.pack(REQUEST_MAGIC, 0x0A, 0, 0, 0, 0, 0, b"", int.from_bytes(b"\r\n"))
"""As text it is two lines, because its opcode is a line feed. The reply to each is ERROR."""
IDLE_S: Final = 1.0  # after that, memcached's idle_timeout or a firewall may have ended the connection
SILENT_S: Final = 60.0


class BinaryLink:
    def __init__(self, store: DatastoreAddress, dialect: Dialect) -> None:
        self._store, self._dialect = store, dialect
        self._stream: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None
        self._task: asyncio.Task[None] | None = None
        self._is_binary, self._used_s = True, 0.0

    def send(self, texts: Sequence[bytes], done: Callable[[list[bytes]], None], failed: Callable[[], None]) -> None:
        async def run() -> None:
            try:
                async with asyncio.timeout(SILENT_S):
                    replies = await self._replies(texts)
            except (OSError, EOFError, ValueError, DatastoreUnreachable) as problem:
                log.warning("a binary request to memcached has failed, so the node connects again: %r", problem)
                failed()
            else:
                self._used_s = time.monotonic()
                done(replies)

        self._task = asyncio.create_task(run())

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
        self._disconnect()

    def _disconnect(self) -> None:
        if self._stream is not None:
            self._stream[1].transport.abort()
            self._stream = None

    async def _connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        if self._stream is None or time.monotonic() > self._used_s + IDLE_S:
            self._disconnect()
            reader, writer = self._stream = await open_store(self._store, self._dialect)
            writer.write(NO_OP)
            self._is_binary = ord(await reader.readexactly(1)) == REPLY_MAGIC
            if self._is_binary:
                await reader.readexactly(HEADER.size - 1)
            else:
                await reader.readuntil()
                await reader.readuntil()
        return self._stream

    async def _replies(self, texts: Sequence[bytes]) -> list[bytes]:
        reader, writer = await self._connect()
        replies = []
        if self._is_binary:
            writer.write(b"".join(map(packet_of, texts)))
        for text in texts:
            if self._is_binary:
                *_, status, body_bytes, _, cas_id = HEADER.unpack(await reader.readexactly(HEADER.size))
                await reader.readexactly(body_bytes)
                reply = meta_reply(text, status, cas_id)
            else:
                writer.write(trial_of(text))
                if not (reply := await reader.readuntil()).startswith(FAILED):
                    writer.write(text)
                    reply = await reader.readuntil()
            replies.append(reply)
        return replies
