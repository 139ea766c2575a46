"""All that this node is to have, out of other nodes' datastores, at the speed of their own replication.

    where one has just the same keys:
    own datastore --follows--> a port of this process ~~calls "store_pipe"~~> StoreLending --> datastore of the source
    where several have them, or the own datastore is on another machine: out of their snapshots (snapshot_copy)

    io workers: neither reads nor writes (STORE_GIVEN) until all is there

The others keep what this node misses meanwhile and send it again; what they had kept before is in the copy, and they
are told so. The copy holds whatever the source had executed SETTLE_S before it ended, or before its snapshot was asked
for: by then a write has reached the source, or is kept for it, and then there is no copy. Writes of the moment around
that may be in it; their keys come from their leads once more.

What it is not: it does not know which nodes hold the same keys, nor when a copy is wanted (warm_up).

Invariants: whatever happens, the datastore follows nobody afterwards and the io workers use it again. Nobody else can
read through the port: the datastore shows a password that is made for this copy.
"""

import asyncio
import contextlib
import functools
import logging
import secrets
from collections.abc import Callable, Collection
from typing import Any, Final

from dynomite_mp.cluster.topology import Topology
from dynomite_mp.errors import StoreError
from dynomite_mp.store.dialect import Replication
from dynomite_mp.store.question import DatastoreLoading, DatastoreUnreachable, Progress
from dynomite_mp.workers.base import DatastoreAddress
from dynomite_mp.workers.replication.calls import CallError, PeerCalls
from dynomite_mp.workers.replication.catch_up.snapshot_copy import Owners, SnapshotCopy
from dynomite_mp.workers.replication.catch_up.store_lending import LACKING, end_pipe
from dynomite_mp.workers.replication.store_client import StoreClient

log = logging.getLogger("dynomite_mp.replication")

HOST: Final = "127.0.0.1"
READ_BYTES: Final = 65536
SETTLE_S: Final = 1.0
LOOK_S: Final = 0.1
STILL_S: Final = 60.0  # without a byte, nor an end
PIPE_MS: Final = 10_000
ANSWER_MS: Final = 1000
NOT_DONE: Final = -1


class StoreCopy:
    """One a replication process. `tell(is_done, contained_ms, until_ms)` reaches the io workers. `address`: of the
    own datastore, if that can follow another."""

    def __init__(
        self,
        calls: PeerCalls,
        address: DatastoreAddress | None,
        store: StoreClient,
        replication: Replication,
        tell: Callable[[bool, int, int], object],
    ) -> None:
        self._calls = calls
        self._is_near = address is not None and (bool(address.address.path) or address.address.host == HOST)
        self._store = store
        self._replication = replication
        self._tell = tell
        self._snapshots = SnapshotCopy(calls, store, replication, self._keep_closed)
        self._moved_s = 0.0
        self._trouble = ""
        self._peers: tuple[str, ...] = ()

    def swap(self, topology: Topology) -> None:
        self._peers = topology.replica_addresses()

    async def take(self, owners: Owners, twin: str = "") -> bool:
        """Whether this node's datastore has all that these have of its keys. `twin`: the only one, with no others."""
        loop = asyncio.get_running_loop()
        contained_ms, until_ms = NOT_DONE, 0
        try:
            places = await self._places()
            if twin and self._is_near:
                contained_s, until_s = await self._replicate(twin), loop.time()
            else:
                contained_s, until_s = await self._take_snapshots(owners)
            if await self._are_whole(owners):
                contained_ms = int((loop.time() - contained_s) * 1000) + 1
                until_ms = max(0, int((loop.time() - until_s) * 1000))
                await self._has_reached(places)
        except (CallError, StoreError, TimeoutError) as problem:
            log.warning("the datastores of %s could not be copied as a whole: %s", ", ".join(owners), problem)
        finally:
            self._tell(True, contained_ms, until_ms)
        return contained_ms != NOT_DONE

    async def give_up(self) -> None:
        """What a process before this one had begun."""
        if self._is_near:
            await self._unfollow()
        await self._snapshots.clear()
        self._tell(True, NOT_DONE, 0)

    async def _take_snapshots(self, owners: Owners) -> tuple[float, float]:
        """All writes of before the first of these times are there, none of after the second."""
        self._keep_closed()
        await asyncio.sleep(SETTLE_S)
        if not await self._are_whole(owners):  # what they get between this and the end would count as copied
            raise CallError("one has missed writes")
        asked_s, taken_s = await self._snapshots.take(owners)
        return asked_s - SETTLE_S, taken_s + SETTLE_S

    def _keep_closed(self) -> None:
        """Said again and again: an io worker may have been restarted."""
        self._tell(False, NOT_DONE, 0)

    async def _replicate(self, source: str) -> float:
        """When the source had executed all that is certainly in the copy; the datastore follows nobody again."""
        loop = asyncio.get_running_loop()
        if await self._calls.call(source, "store_offset") == LACKING:  # a follower would ask it again for ever
            raise CallError("it lacks writes itself, or its datastore gives no copy")
        password = secrets.token_hex(16)
        before = await self._store.ask(self._replication.settings())
        server = await asyncio.start_server(functools.partial(self._serve, source, password), HOST, 0)
        self._keep_closed()
        self._moved_s, self._trouble = loop.time(), ""
        try:
            port: int = server.sockets[0].getsockname()[1]
            await self._store.ask(self._replication.follow(HOST, port, password, before))
            return await self._until_same(source, loop.time() + SETTLE_S)
        finally:
            server.close()
            await self._unfollow()
            await self._store.ask(self._replication.restore(before))

    async def _unfollow(self) -> None:
        """What has come of a copy is loaded first, whatever becomes of it."""
        end_s = asyncio.get_running_loop().time() + STILL_S
        while True:
            try:
                await self._store.ask(self._replication.unfollow())
                return
            except DatastoreUnreachable as problem:
                if not isinstance(problem, DatastoreLoading) and asyncio.get_running_loop().time() > end_s:
                    raise
            self._keep_closed()
            await asyncio.sleep(LOOK_S)

    async def _until_same(self, source: str, earliest_s: float) -> float:
        loop = asyncio.get_running_loop()
        while not (await self._progress()).is_following or loop.time() < earliest_s:
            await self._look_later()
        if not await self._are_whole((source,)):  # what it gets between this and the end would count as copied
            raise CallError("it has missed writes")
        asked_s = loop.time()
        offset = await self._calls.call(source, "store_offset")
        if offset == LACKING:
            raise CallError("it lacks writes itself")
        while (await self._progress()).offset < offset:
            await self._look_later()
        return asked_s - SETTLE_S

    async def _progress(self) -> Progress:
        return await self._store.ask(self._replication.progress())

    async def _look_later(self) -> None:
        if self._trouble:
            raise CallError(self._trouble)
        if asyncio.get_running_loop().time() - self._moved_s > STILL_S:
            raise TimeoutError("nothing comes")
        self._keep_closed()
        await asyncio.sleep(LOOK_S)

    async def _are_whole(self, sources: Collection[str]) -> bool:
        """Whether nobody holds a write for them."""
        for source in sources:
            asked = [self._calls.call(peer, "hints", source) for peer in self._peers if peer != source]
            answers = await asyncio.gather(self._calls.handlers["hints"](source), *asked)
            if any(answer[0] or answer[1] for answer in answers):
                log.info("the copy of %s is not used: that node has missed writes", source)
                return False
        return True

    # ---- what others keep for this node

    async def _places(self) -> dict[str, int]:
        """The ends of their logs, by node. As the copy goes on for SETTLE_S at least, it holds all that is before."""
        nodes = [self._calls.local_address, *self._peers]
        found = await asyncio.gather(*(self._of_log(node, "hints_place") for node in nodes))
        return {node: place for node, place in zip(nodes, found, strict=True) if place is not None}

    async def _has_reached(self, places: dict[str, int]) -> None:
        await asyncio.gather(*(self._of_log(node, "hints_reached", place) for node, place in places.items()))

    async def _of_log(self, node: str, verb: str, *place: int) -> Any:
        """None of a node that does not answer, or does not know the question: it sends everything again."""
        own = self._calls.local_address
        if node == own:
            return await self._calls.handlers[verb](own, *place)
        try:
            return await self._calls.call(node, verb, own, *place, timeout_ms=ANSWER_MS)
        except CallError as problem:
            log.debug("%s at %s: %s", verb, node, problem)
            return None

    # ---- between the two datastores

    async def _serve(
        self, source: str, password: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """The own datastore takes this for the one that it copies."""
        pipe_id = secrets.randbits(62)
        said = self._replication.follower(password)
        reading = asyncio.create_task(reader.read(READ_BYTES))
        try:
            while True:
                asked = b""
                if reading.done():
                    data = reading.result()
                    if not data:
                        return
                    answered, asked = said.feed(data)
                    writer.write(answered)
                    if said.is_stranger:
                        return
                    reading = asyncio.create_task(reader.read(READ_BYTES))
                if not said.is_known:
                    await asyncio.wait((reading,))
                    continue
                found = await self._calls.call(source, "store_pipe", pipe_id, asked, timeout_ms=PIPE_MS)
                if writer.is_closing():
                    return
                if found:
                    self._moved_s = asyncio.get_running_loop().time()
                    writer.write(found)
                    await writer.drain()
        except (CallError, OSError) as problem:
            self._trouble = str(problem)
        finally:
            reading.cancel()
            with contextlib.suppress(OSError):
                writer.close()
            await end_pipe(self._calls, source, pipe_id)
