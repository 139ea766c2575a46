"""This node's datastore as the one that another node's copies: the store's own replication, carried by calls.

    datastore there or SnapshotCopy --calls "store_pipe"--> StoreLending --> datastore here
                                    <--a snapshot, and what was written since--+

What it is not: it does not understand what it carries, and it does not know when a copy is complete (store_copy).

Invariants: only what can be sent on is read; a pipe that nobody uses for IDLE_S is closed, for the datastore keeps its
writes for it.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from dynomite_mp.errors import StoreError
from dynomite_mp.store.dialect import Replication
from dynomite_mp.workers.base import DatastoreAddress
from dynomite_mp.workers.links.store_stream import open_store
from dynomite_mp.workers.replication.calls import CallError, PeerCalls
from dynomite_mp.workers.replication.store_client import StoreClient

log = logging.getLogger("dynomite_mp.replication")

CHUNK: Final = 256 * 1024
WAIT_S: Final = 0.02  # for something to carry; twice as long each time that nothing came, up to:
WAIT_MOST_S: Final = 0.3
IDLE_S: Final = 30.0
LACKING: Final = -1


@dataclass(slots=True)
class _Pipe:
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter
    used_s: float
    wait_s: float = WAIT_S


async def end_pipe(calls: PeerCalls, address: str, pipe_id: int) -> None:
    """Nobody reads from it any more; a node that does not hear this closes it by itself."""
    with contextlib.suppress(CallError):
        await calls.call(address, "store_pipe", pipe_id, b"", True)


class StoreLending:
    """One a replication process. `is_whole()`: this node knows of no write that it lacks."""

    def __init__(
        self,
        calls: PeerCalls,
        address: DatastoreAddress | None,
        store: StoreClient,
        replication: Replication,
        is_whole: Callable[[], bool],
    ) -> None:
        self._address = address
        self._store = store
        self._replication = replication
        self._is_whole = is_whole
        self._pipes: dict[int, _Pipe] = {}
        self._before = b""  # what is to be restored when nobody copies it any more
        self._dropping: asyncio.Task[None] | None = None
        calls.handlers["store_offset"] = self._on_offset
        calls.handlers["store_pipe"] = self._on_pipe

    def close(self) -> None:
        for pipe in self._pipes.values():
            pipe.writer.close()
        self._pipes.clear()

    async def _on_offset(self) -> int:
        """How far the datastore's stream of writes is, LACKING when something is missing in it."""
        if not self._is_whole():
            return LACKING
        return await self._store.ask(self._replication.offset())

    async def _on_pipe(self, pipe_id: int, data: bytes, is_over: bool = False) -> bytes:
        """Takes bytes to the datastore and brings what it has to say, in order."""
        if is_over:
            await self._drop(pipe_id)
            return b""
        loop = asyncio.get_running_loop()
        pipe = self._pipes.get(pipe_id) or await self._open(pipe_id)
        pipe.used_s = loop.time()
        if data:
            pipe.writer.write(data)
        try:
            async with asyncio.timeout(pipe.wait_s):
                found = await pipe.reader.read(CHUNK)
        except TimeoutError:
            pipe.wait_s = min(2 * pipe.wait_s, WAIT_MOST_S)
            return b""
        pipe.wait_s = WAIT_S
        if not found:
            await self._drop(pipe_id)
            raise StoreError("the datastore has closed the connection")
        return found

    async def _open(self, pipe_id: int) -> _Pipe:
        if self._address is None:
            raise StoreError("no datastore is known")
        if not self._pipes:  # nor is there any while the first one connects
            self._before = await self._store.ask(self._replication.hurry()) or self._before
        loop = asyncio.get_running_loop()
        pipe = self._pipes[pipe_id] = _Pipe(*await open_store(self._address, self._store.dialect), loop.time())
        loop.call_later(IDLE_S, self._look_at, pipe_id)
        log.info("another node copies this node's datastore")
        return pipe

    def _look_at(self, pipe_id: int) -> None:
        pipe = self._pipes.get(pipe_id)
        if pipe is None:
            return
        loop = asyncio.get_running_loop()
        if loop.time() - pipe.used_s < IDLE_S:
            loop.call_later(IDLE_S, self._look_at, pipe_id)
        else:
            self._dropping = loop.create_task(self._drop(pipe_id))

    async def _drop(self, pipe_id: int) -> None:
        if pipe := self._pipes.pop(pipe_id, None):
            pipe.writer.close()
        if not self._pipes and self._before:
            before, self._before = self._before, b""
            await self._store.ask(self._replication.unhurry(before))
