"""The keys of this node out of snapshots of the datastores that have them, where no single one has just the same.

    each owner's datastore --its snapshot, by calls "store_pipe"--> keys of this node --> own datastore, aside

They gather in a place of the own datastore that clients do not see, and then take that of all others: until they are
there, it keeps what it has.

What it is not: what is written meanwhile does not come with the snapshots, and whoever wants them closes the own
datastore before (store_copy).

Invariants: as much is in memory as one call brings, or one value; a key comes only from a node that owns it; one key
that the own datastore refuses ends the copy.
"""

import asyncio
import secrets
from collections.abc import Callable, Mapping
from typing import Final

from dynomite_mp.store.dialect import Replication
from dynomite_mp.workers.replication.calls import CallError, PeerCalls
from dynomite_mp.workers.replication.catch_up.store_lending import LACKING, end_pipe
from dynomite_mp.workers.replication.store_client import StoreClient

PIPE_MS: Final = 10_000
STILL_S: Final = 60.0  # without a byte

Owners = Mapping[str, Callable[[bytes], bool]]
"""Nodes, and which keys are wanted from each."""


class SnapshotCopy:
    """One a replication process. `is_going_on` is called as long as something comes."""

    def __init__(
        self, calls: PeerCalls, store: StoreClient, replication: Replication, is_going_on: Callable[[], object]
    ) -> None:
        self._calls = calls
        self._store = store
        self._replication = replication
        self._is_going_on = is_going_on
        self._has_failed = False
        self._aside = 0  # where they gather

    async def take(self, owners: Owners) -> tuple[float, float]:
        """Replaces all that the own datastore has by these keys. Every write that their owners executed before the
        first of these times is in it, and none of after the second."""
        await self.clear()
        self._aside = await self._store.ask(self._replication.open_aside())
        try:
            times = await self._gather(owners)
            await self._store.ask(self._replication.swap_aside(self._aside))
        finally:
            await self.clear()
        return times

    async def clear(self) -> None:
        """What this copy, or one of a process before this one, has left aside."""
        await self._store.ask(self._replication.clear_aside())

    async def _gather(self, owners: Owners) -> tuple[float, float]:
        asked_s = asyncio.get_running_loop().time()
        self._has_failed = False
        asked = (self._take_of(owner, is_wanted) for owner, is_wanted in owners.items())
        taken_s = 0.0
        for one in await asyncio.gather(*asked, return_exceptions=True):  # nothing goes on when this is over
            if isinstance(one, BaseException):
                raise one
            taken_s = max(taken_s, one)
        return asked_s, taken_s

    async def _take_of(self, owner: str, is_wanted: Callable[[bytes], bool]) -> float:
        try:
            return await self._copy_from(owner, is_wanted)
        except BaseException:
            self._has_failed = True
            raise

    async def _copy_from(self, owner: str, is_wanted: Callable[[bytes], bool]) -> float:
        """When the snapshot had been taken, at the latest. While the datastore takes some keys the next ones come."""
        pipe_id = secrets.randbits(62)
        offset = await self._calls.call(owner, "store_offset")
        if offset == LACKING:
            raise CallError(f"{owner} lacks writes itself, or its datastore gives no copy")
        snapshot = self._replication.snapshot(is_wanted)
        await self._read(owner, pipe_id, snapshot.greeting)  # the datastore wants this to have been read
        coming = asyncio.create_task(self._read(owner, pipe_id, snapshot.wish))
        going: asyncio.Task[None] | None = None
        taken_s = 0.0
        try:
            while not snapshot.is_over:
                piece = await coming
                coming = asyncio.create_task(self._read(owner, pipe_id))
                keys, commands = snapshot.feed(piece)
                if snapshot.refusal:
                    raise CallError(f"the datastore of {owner} gives no snapshot: {snapshot.refusal!r}")
                if not taken_s and snapshot.offset is not None:
                    taken_s = asyncio.get_running_loop().time()
                    if snapshot.offset < offset:
                        raise CallError(f"the datastore of {owner} offers a snapshot that was begun before")
                if going is not None:
                    await going
                going = asyncio.create_task(self._restore(keys, commands))
            if going is not None:
                await going
            return taken_s
        finally:
            coming.cancel()
            if going is not None:
                await asyncio.gather(going, return_exceptions=True)
            await end_pipe(self._calls, owner, pipe_id)

    async def _read(self, owner: str, pipe_id: int, asked: bytes = b"") -> bytes:
        """What comes next."""
        loop = asyncio.get_running_loop()
        end_s = loop.time() + STILL_S
        while loop.time() < end_s and not self._has_failed:
            found: bytes = await self._calls.call(owner, "store_pipe", pipe_id, asked, timeout_ms=PIPE_MS)
            self._is_going_on()
            if found:
                return found
            asked = b""
        raise CallError(f"nothing comes from the datastore of {owner}")

    async def _restore(self, keys: list[bytes], commands: bytes) -> None:
        if keys:
            await self._store.ask(self._replication.put_aside(self._aside, keys, commands))
