"""The binary connection beside a text connection to memcached, for protocol.memcache.conditional_stores.

It is opened on demand. A memcached without the binary protocol gets the trial and the `ms` on it.

Invariant: the text connection has no request in flight meanwhile, and a lost request ends both connections.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from dynomite_mp.datastore.dialect import Dialect
from dynomite_mp.datastore.question import DatastoreUnreachable
from dynomite_mp.protocol.memcache.conditional_stores import HEADER, REPLY_MAGIC, REQUEST_MAGIC, ConditionalStore
from dynomite_mp.workers.base import DatastoreAddress
from dynomite_mp.workers.links.dialling import detect_loss
from dynomite_mp.workers.links.store_stream import open_store

log = logging.getLogger("dynomite_mp.io")

NO_OP: Final = HEADER.pack(REQUEST_MAGIC, 0x0A, 0, 0, 0, 0, 0, b"", int.from_bytes(b"\r\n"))
"""As text it is two lines, because its opcode is a line feed. The reply to each is ERROR."""


class BinaryLink:
    def __init__(self, address: DatastoreAddress, dialect: Dialect) -> None:
        self._address, self._dialect = address, dialect
        self._stream: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None
        self._task: asyncio.Task[None] | None = None
        self._is_binary = True

    def send(self, store: ConditionalStore, done: Callable[[bytes], None], failed: Callable[[], None]) -> None:
        async def run() -> None:
            try:
                reply = await self._reply(store)
            except (OSError, EOFError, ValueError, DatastoreUnreachable) as problem:
                log.warning("a binary request to memcached has failed, so the node connects again: %r", problem)
                failed()
            else:
                done(reply)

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
        if self._stream is None or self._stream[0].at_eof() or self._stream[1].is_closing():
            self._disconnect()
            reader, writer = self._stream = await open_store(self._address, self._dialect)
            if not self._address.address.path:
                detect_loss(writer.get_extra_info("socket"))
            writer.write(NO_OP)
            self._is_binary = ord(await reader.readexactly(1)) == REPLY_MAGIC
            if self._is_binary:
                await reader.readexactly(HEADER.size - 1)
            else:
                await reader.readuntil()
                await reader.readuntil()
        return self._stream

    async def _reply(self, store: ConditionalStore) -> bytes:
        reader, writer = await self._connect()
        if self._is_binary:
            writer.write(store.packet())
            *_, status, body_bytes, _, cas_id = HEADER.unpack(await reader.readexactly(HEADER.size))
            await reader.readexactly(body_bytes)
            return store.packet_reply(status, cas_id)
        writer.writelines(store.first)
        if refusal := store.refusal([await reader.readuntil() for _ in store.first]):
            return refusal
        writer.write(store.last)
        return await reader.readuntil()
