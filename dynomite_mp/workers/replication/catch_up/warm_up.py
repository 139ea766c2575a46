"""Filling this node's datastore from the other racks: an empty or replaced node, a datastore that was started anew.

A step of the way back (workers.replication.catch_up.catch_up): meanwhile this node takes writes and serves no reads.

    why       a warm-up was not finished, or none begun by a node that is new or whose datastore keeps nothing over a
              | restart (a file says so: what clients write meanwhile would hide it)
              | the datastore is not the one of before
              | it holds less than half of what the other racks hold of its range, and the writes that are kept for it
              | are many, or, if it was started, not the rest | warm_up: force
    first     scan of the own datastore --> what the source does not have is deleted
    then      scan of every node of the rack that is the source --> keys of this node's range --> KeysFromLeads.fetch

Few keys are there at first, and what is deleted later is deleted here too. Where there are many, they are copied as a
whole instead (store_copy).

A datastore with another identity is filled whatever it has kept: what its last second or its last snapshot lacks is
not to be told from outside.

Where all nodes that have the same keys are to be filled, one takes first what the others have more (filling_turns).
Where no rack of its datacenter is whole, it takes the keys of another datacenter as well.

What it is not: it moves no value itself: the leads of the keys publish them, in order with the writes of clients, and
key_copies fetch what has no lead that does.

Invariants: killed at any point and started again it ends the same; it skips when every source is empty, or away for
longer than a moment, and no other datacenter has a whole rack with keys.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from pathlib import Path
from typing import Any, Final, TypeVar

from dynomite_mp.cluster.topology import Node
from dynomite_mp.enums import WarmUpMode
from dynomite_mp.errors import StoreError
from dynomite_mp.ipc.counters import SlabWriter
from dynomite_mp.store.dialect import reply_of
from dynomite_mp.store.question import DatastoreLoading, DatastoreUnreachable, Question, Requests, answer
from dynomite_mp.workers.replication.calls import CallError, PeerCalls
from dynomite_mp.workers.replication.catch_up.filling_turns import Filled, FillingTurns
from dynomite_mp.workers.replication.catch_up.keys_from_leads import KeysFromLeads
from dynomite_mp.workers.replication.catch_up.store_copy import StoreCopy
from dynomite_mp.workers.replication.key_copies.copies import CopyError, KeyCopies
from dynomite_mp.workers.replication.key_copies.offers import FORCED
from dynomite_mp.workers.replication.store_client import StoreClient

log = logging.getLogger("dynomite_mp.replication")

SCAN_KEYS: Final = 1000
LISTING_MS: Final = 600_000
IN_FLIGHT: Final = 8  # pages of a scan whose keys are being copied
WHOLE_FROM: Final = 5_000  # keys: with fewer their leads are quicker
MANY_MISSED: Final = 100_000  # writes: to copy the whole datastore is quicker
ROUNDS: Final = 20
ROUND_PAUSE_S: Final = 1.0
NEW: Final = "this node is new"
KEEPS_NOTHING: Final = "the datastore keeps nothing over a restart of the node"
UNFINISHED: Final = "the last one was not finished"
STARTED_ANEW: Final = "the datastore was started anew"
UNANSWERED: Final = "the connection to the datastore ended during writes"
FORGOTTEN: Final = b"forgotten"  # no datastore has this identity
TOLD_POLL_S: Final = 0.01
TOLD_S: Final = 5.0  # so long other datacenters may take for what they were sent
AWAY_S: Final = 5.0  # all sources: then they are down, and who asks this node gets what it has
STORE_WAIT_S: Final = 30.0

T = TypeVar("T")


class WarmUp:
    """One a replication process. `state_file` exists while a warm-up is not finished. `takes_over`: the node runs on,
    but the process before this one has ended; which datastore it knew is on file. `knows_across_starts`: that counts
    after a start of the node too, as the datastore keeps nothing, or keeps its identity with its keys."""

    def __init__(
        self,
        calls: PeerCalls,
        copies: KeyCopies,
        from_leads: KeysFromLeads,
        store_copy: StoreCopy | None,
        store: StoreClient,
        slab: SlabWriter,
        *,
        mode: WarmUpMode,
        state_file: Path,
        own_rack_nodes: Callable[[], int],
        missed: Callable[[], Awaitable[int]],
        untold_ms: Callable[[], int] = lambda: 0,
        takes_over: bool = False,
        knows_across_starts: bool = False,
    ) -> None:
        self._calls = calls
        self._copies = copies
        self._from_leads = from_leads
        self._store_copy = store_copy
        self._store = store
        self._slab = slab
        self._mode = mode
        self._state_file = state_file
        self._own_rack_nodes = own_rack_nodes
        self._missed = missed  # how many writes are kept for this node
        self._untold_ms = untold_ms  # how old the oldest write is that only this node's datastore may have had
        self._identity_file = state_file.with_name("datastore_run_id")
        self._whole = self._identity_file.read_bytes() if takes_over and self._identity_file.exists() else b""
        self._identity = self._whole
        if knows_across_starts and self._identity_file.exists():
            self._identity = self._identity_file.read_bytes()
        self._is_first = not takes_over
        self._is_any_away = False  # of the sources, when they were asked last
        self._turns = FillingTurns(calls, lambda: copies.sources.local_address, lambda: copies.sources.sharing())
        if takes_over and not state_file.exists():
            self._turns.state = Filled.WHOLE
        calls.handlers["keys_page"] = lambda cursor: store.ask(store.dialect.page(cursor, SCAN_KEYS))

    def mark_empty(self, why: str) -> None:
        """The datastore has nothing yet, NEW or KEEPS_NOTHING: it is filled, whatever it gets before that begins."""
        if self._mode is not WarmUpMode.OFF and not self._state_file.exists():
            self._state_file.write_text(why + "\n")

    def forget_identity(self) -> None:
        """The datastore may lack writes that count as applied: it is filled, whichever it says it is."""
        self._identity = self._whole = FORGOTTEN
        self._identity_file.write_bytes(self._identity)

    def is_whole(self, identity: bytes) -> bool:
        """Whether the datastore of this identity has what it is to have, as far as other racks could fill it.
        One that was started since may look empty, and its node still remembers what it had."""
        return self._mode is WarmUpMode.OFF or not self._copies.sources.holders() or identity == self._whole

    async def step(self, reason: str) -> None:
        """Fill the datastore if it needs it."""
        self._turns.look_anew()
        try:
            if self._mode is WarmUpMode.OFF or not self._copies.sources.holders():
                return
            why = await self._why()
            if why:
                await self._fill(why)
            self._whole = self._identity
            self._identity_file.write_bytes(self._identity)
        finally:
            self._turns.state = Filled.WHOLE  # as far as it will be

    async def _fill(self, why: str) -> None:
        if why == UNFINISHED and self._store_copy is not None:
            await self._store_copy.give_up()
        source = await (self._choose_source() if why == NEW else self._reach_source())  # others may be new as well
        if source is not None:
            self._state_file.write_text(f"begun: {why}\n")
            self._turns.begin(await self._store.ask(self._store.dialect.count()))
            if not await self._turns.wait():
                await self._take_more(why)
                await self._take_from_afar(why)
                self._state_file.unlink(missing_ok=True)
                return
            await self._tell_others()
            source = await self._reach_source()
        if source is None:  # what the others have got since then comes here by itself
            if not await self._take_from_afar(why):
                log.info("no warm-up (%s): every source is empty or away", why)
            self._state_file.unlink(missing_ok=True)
            return
        nodes, total = source
        log.warning("warm-up from rack %s: %s; about %d keys", nodes[0].rack, why, total)
        self._slab.set_gauge("warm_up_keys", total)
        self._slab.set_gauge("warm_up_copied_keys", 0)
        begun_s = asyncio.get_running_loop().time()
        if total >= WHOLE_FROM and await self._copy_whole(nodes):
            self._slab.set_gauge("warm_up_copied_keys", total)
        else:
            failed = await self._copy_all(self._extra_keys())
            failed += await self._copy_all(self._keys_of_source(nodes))
            await self._mend(failed)
        self._state_file.unlink(missing_ok=True)
        log.warning("warm-up is done after %.1f s", asyncio.get_running_loop().time() - begun_s)

    async def _tell_others(self) -> None:
        """What this node had answered, and was still to send to another datacenter, is to come back from there."""
        loop = asyncio.get_running_loop()
        begun_s = loop.time()
        while self._untold_ms() > (loop.time() - begun_s) * 1000 and loop.time() < begun_s + TOLD_S:
            await asyncio.sleep(TOLD_POLL_S)

    async def _copy_whole(self, nodes: Sequence[Node]) -> bool:
        owners = self._copies.sources.keys_at(nodes)
        if not owners or self._store_copy is None:
            return False
        return await self._store_copy.take(owners, self._copies.sources.twin(nodes))

    async def _take_more(self, why: str) -> None:
        """Of the nodes with the same keys, which all are to be filled, this one comes first: it keeps what it has, and
        takes what any of them has more."""
        log.warning("no node is whole that has keys of this one (%s): it takes what the others have more", why)
        for address in sorted(self._turns.filling):
            try:
                failed = await self._copy_all(self._missing_here(address), address)
            except CallError as problem:
                log.warning("warm-up: %s", problem)
            else:
                if failed:
                    log.error("warm-up: %d keys of %s could not be copied", len(failed), address)

    async def _take_from_afar(self, why: str) -> bool:
        """Whether it has. All keys, not only those that are missing: what that datacenter has sent meanwhile was
        counted and appended to nothing. A datastore that has kept most of its keys is left as it is."""
        racks = self._copies.sources.far_holders()
        sizes = await asyncio.gather(*(self._whole_size(nodes) for nodes in racks))
        size, nodes = max(zip(sizes, racks, strict=True), key=lambda one: one[0], default=(0, []))
        if not size:
            return False
        total, own = size // max(1, self._own_rack_nodes()), await self._store.ask(self._store.dialect.count())
        if own * 2 >= total and why not in (NEW, KEEPS_NOTHING, UNFINISHED):
            return False
        log.warning("warm-up from datacenter %s, as no rack here is whole: %s; about %d keys", nodes[0].dc, why, total)
        self._state_file.write_text(f"begun: {why}\n")
        self._turns.begin(own)
        self._slab.set_gauge("warm_up_keys", total)
        self._slab.set_gauge("warm_up_copied_keys", 0)
        await self._tell_others()
        for node in nodes:
            await self._mend(await self._copy_all(self._keys_of(node.address), far=node.address), (node.address,))
        return True

    async def _whole_size(self, nodes: Sequence[Node]) -> int:
        """Keys of a rack; 0 unless all its nodes answer, and none is to be filled itself."""
        are_whole = await asyncio.gather(*(self._turns.is_whole(node.address) for node in nodes))
        return await self._size(nodes) or 0 if all(are_whole) else 0

    # ---- whether, and from where

    async def _why(self) -> str:
        is_first, self._is_first = self._is_first, False
        before = self._identity
        self._identity, own = await self._look()
        if self._state_file.exists():
            said = self._state_file.read_text().strip()
            return said if said in (NEW, KEEPS_NOTHING) else UNFINISHED
        if is_first and self._mode is WarmUpMode.FORCE:
            return "warm_up: force"
        if before and before != self._identity:
            return UNANSWERED if before == FORGOTTEN else STARTED_ANEW
        expected = await self._expected()
        if own * 2 >= expected:
            return ""
        missed = await self._missed()
        if missed < MANY_MISSED and (before == self._identity or own + missed >= expected):
            return ""
        return f"the datastore holds {own} of about {expected} keys"

    async def _look(self) -> tuple[bytes, int]:
        """Identity and number of keys of the own datastore, which may still be loading."""
        end_s = asyncio.get_running_loop().time() + STORE_WAIT_S
        while True:
            try:
                identity = await self._store.ask(self._store.dialect.identity())
                if identity != self._identity and (lacks := await self._store.ask(self._store.dialect.shortcoming())):
                    log.warning("the own datastore will not do: %s", lacks)
                return identity, await self._store.ask(self._store.dialect.count())
            except DatastoreUnreachable as problem:
                if not isinstance(problem, DatastoreLoading) and asyncio.get_running_loop().time() > end_s:
                    raise
                await asyncio.sleep(0.1)

    async def _expected(self) -> int:
        """How many keys this node would have if it held what the fullest other rack holds of its range."""
        sizes = await asyncio.gather(*(self._size(nodes) for nodes in self._copies.sources.holders()))
        return max((size for size in sizes if size is not None), default=0) // max(1, self._own_rack_nodes())

    async def _size(self, nodes: Sequence[Node]) -> int | None:
        """Keys of a rack; None when a node of it does not answer."""
        try:
            return sum(await asyncio.gather(*(self._count(node.address) for node in nodes)))
        except CallError:
            return None

    async def _count(self, address: str) -> int:
        try:  # a C node would close the connection
            return await self._ask(address, self._store.dialect.count(), is_hasty=True, is_ours=True)
        except StoreError:  # the node answers, and has no keys to give
            return 0

    async def _ask(self, address: str, question: Question[T], *, is_hasty: bool = False, is_ours: bool = False) -> T:
        """What another node's datastore says."""

        async def exchange(asked: Requests) -> list[Any]:
            extensions = [FORCED] * len(asked.payloads)
            replies = await self._calls.ask_many(
                address, asked.payloads, extensions=extensions, is_hasty=is_hasty, is_ours=is_ours
            )
            return [reply_of(self._store.dialect, reply) for reply, _ in replies]

        return await answer(question, exchange)

    async def _reach_source(self) -> tuple[Sequence[Node], int] | None:
        """The connections may be lost for a moment, what this node had for good."""
        end_s = asyncio.get_running_loop().time() + AWAY_S
        while True:
            source = await self._choose_source()
            if source is not None or not self._is_any_away or asyncio.get_running_loop().time() >= end_s:
                return source
            await asyncio.sleep(0.1)

    async def _choose_source(self) -> tuple[Sequence[Node], int] | None:
        """(nodes of the rack to read from, about how many keys come): the first of the fullest, those before others in
        which no node is still to be filled itself."""
        holders = self._copies.sources.holders()
        sizes = await asyncio.gather(*(self._size(nodes) for nodes in holders))
        there = [(size, nodes) for size, nodes in zip(sizes, holders, strict=True) if size is not None]
        self._is_any_away = len(there) < len(holders)
        whole = [one for one in there if self._turns.filling.isdisjoint(node.address for node in one[1])]
        best, chosen = max(whole or there, key=lambda one: one[0], default=(0, []))
        return (chosen, best // max(1, self._own_rack_nodes())) if best else None

    # ---- keys

    async def _keys_of_source(self, nodes: Iterable[Node]) -> AsyncIterator[list[bytes]]:
        """Keys of this node's range, page by page."""
        for node in nodes:
            async for keys in self._keys_of(node.address):
                yield keys

    async def _keys_of(self, address: str) -> AsyncIterator[list[bytes]]:
        cursor = 0
        while True:
            cursor, keys = await self._scan(address, cursor)
            yield [key for key in keys if self._copies.sources.is_own(key)]
            if cursor == 0:
                return

    async def _missing_here(self, address: str) -> AsyncIterator[list[bytes]]:
        """Keys of this node's range that only the other one has."""
        async for keys in self._keys_of(address):
            found = await self._store.ask(self._store.dialect.exist(keys))
            yield [key for key, is_here in zip(keys, found, strict=True) if is_here is False]

    async def _scan(self, address: str, cursor: int) -> tuple[int, list[bytes]]:
        why = ""
        for _ in range(ROUNDS):
            try:
                if self._store.dialect.lists_keys_directly:
                    after, keys = await self._calls.call(address, "keys_page", cursor, timeout_ms=LISTING_MS)
                    return after, keys
                return await self._ask(address, self._store.dialect.page(cursor, SCAN_KEYS))
            except (CallError, StoreError) as problem:
                why = str(problem)
            await asyncio.sleep(ROUND_PAUSE_S)
        raise CallError(f"{address} cannot be scanned: {why}")

    async def _extra_keys(self) -> AsyncIterator[list[bytes]]:
        """Keys of this node that no source has."""
        cursor = 0
        while True:
            cursor, keys = await self._store.ask(self._store.dialect.page(cursor, SCAN_KEYS))
            yield await self._missing_elsewhere([key for key in keys if self._copies.sources.is_own(key)])
            if cursor == 0:
                return

    async def _missing_elsewhere(self, keys: Sequence[bytes]) -> list[bytes]:
        by_source: dict[str, list[bytes]] = {}
        for key in keys:
            by_source.setdefault(self._copies.sources.of(key)[0], []).append(key)
        missing: list[bytes] = []
        for address, of in by_source.items():
            found = await self._ask(address, self._store.dialect.exist(of))
            missing += [key for key, is_there in zip(of, found, strict=True) if not is_there]
        return missing

    async def _copy_all(self, pages: AsyncIterator[list[bytes]], unfilled: str = "", far: str = "") -> list[bytes]:
        """The keys that could not be copied; a few pages at a time are under way. `unfilled`: only from this node, that
        may lack others. `far`: only from this one of another datacenter."""
        failed: list[bytes] = []
        room = asyncio.Semaphore(IN_FLIGHT)
        tasks: set[asyncio.Task[None]] = set()

        async def copy(keys: list[bytes]) -> None:
            try:
                if unfilled:
                    await self._copies.copy(keys, (unfilled,), is_unfilled=True)
                elif far:
                    await self._copies.copy(keys, (far,), is_lost=True)
                else:
                    await self._copies.copy(await self._from_leads.fetch(keys), is_lost=True)
            except CopyError as failure:
                failed.extend(failure.keys)
            finally:
                room.release()
            self._slab.set_gauge("warm_up_copied_keys", self._slab.get("warm_up_copied_keys") + len(keys))

        async for keys in pages:
            await room.acquire()
            task = asyncio.get_running_loop().create_task(copy(keys))
            tasks.add(task)
            task.add_done_callback(tasks.discard)
        if tasks:
            await asyncio.wait(tasks)
        return failed

    async def _mend(self, failed: list[bytes], sources: Sequence[str] = ()) -> None:
        for _ in range(ROUNDS):
            if not failed:
                return
            await asyncio.sleep(ROUND_PAUSE_S)
            try:
                await self._copies.copy(failed, sources, is_lost=True)
                return
            except CopyError as failure:
                failed = list(failure.keys)
        log.error("warm-up: %d keys could not be copied; a comparison has to mend them", len(failed))
