"""Copies of single keys from the nodes that hold the same: one primitive for hints, warm-up, repair and comparison.

Run by the node whose key is to be mended:

    copy([keys]) --KEY_HOLD--> io workers: new writes to these keys wait
                 <-KEY_HELD--- which are held, and which recent writes the write table here knows
                 --DYNO KEY--> the owners in the other racks: stamp, recent writes            choose(): the newest
                 --DYNO KEY, its value, DYNO KEY--> the chosen one                            valid if nothing moved
                 --KEY_APPLY-> io workers: put that value, then what was held
                 <-KEY_APPLIED

A source has to contain every recent write that this node has of the key; if it does not yet, it is asked again a
little later. A key that cannot be copied now is tried again for a few seconds; then CopyError says which. A value that
the own datastore refuses as too large comes in parts, where its type has such; what it refuses for good is said, and
not brought again.

What it is not: it does not know why a copy is wanted, and keeps no list on disk: who wants a copy keeps the reason
until `copy` has returned.

Invariants: a key is in one copy at a time; at most BATCHES batches of BATCH keys are under way; a hold is released
whatever happens.
"""

import asyncio
import contextlib
import itertools
import logging
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from dynomite_mp.cluster.replicas.comparison import WRITES_MOST
from dynomite_mp.cluster.replicas.key_sources import KEEP, Known, Sources, choose, is_contained, is_first
from dynomite_mp.errors import DynomiteError, Fate
from dynomite_mp.ipc.counters import SlabWriter
from dynomite_mp.store.dialect import Dialect
from dynomite_mp.workers.replication.calls import CallError, PeerCalls
from dynomite_mp.workers.replication.key_copies.lacking_keys import LackingKeys
from dynomite_mp.workers.replication.key_copies.offers import ASK_MS, PLAIN, KeyOffers, Terms
from dynomite_mp.workers.replication.key_copies.order import KeyOrder
from dynomite_mp.workers.replication.key_copies.portion import Portion
from dynomite_mp.workers.replication.key_copies.retries import LaterLooks
from dynomite_mp.workers.replication.key_copies.values import KeyValue

log = logging.getLogger("dynomite_mp.replication")

BATCH: Final = 64
ASK_BATCH: Final = 16  # of keys with WRITES_MOST writes each, which io workers gather between requests
SUM_BATCH: Final = 64  # of which they only add up
BATCHES: Final = 4
QUEUE_MAX: Final = 1_000_000
APPLY_BYTES: Final = 65536  # of one KEY_APPLY; a larger value goes alone
TRY_S: Final = 4.0  # a key that cannot be copied is tried again for so long
WHOLE_S: Final = 0.5  # the same where a copy may lose nothing: a key that is written all the time is compared again
RETRY_S: Final = 0.02
PASS_S: Final = 0.005
ARRIVE_S: Final = 0.3  # for writes that this node has to reach the others, those of another datacenter too
TRY_AGAIN_S: Final = (0.5, 1, 2, 4, 8, 16, 32, 64)  # a copy that failed, though nobody waits for it
REFUSALS_MOST: Final = 3  # of a value by the own datastore, which will not take it later either
HELD_S: Final = 1.0
ASKED_S: Final = 5.0
APPLIED_S: Final = 5.0


class _Untaken(str):
    """Why the own datastore will never take a value."""


class CopyError(DynomiteError):
    """Keys that could not be copied; `keys` are they. Those in `untaken` the own datastore refuses for good."""

    def __init__(self, keys: Sequence[bytes], why: str, untaken: Collection[bytes] = ()) -> None:
        super().__init__(f"{len(keys)} keys could not be copied: {why}")
        self.keys = keys
        self.untaken = untaken


class UnknownError(DynomiteError):
    """What this node knows of keys could not be found out."""


@dataclass(slots=True)
class _Batch:
    """One copy under way: what the io workers have said."""

    waiting: int  # io workers that have not answered KEY_HOLD or KEY_ASK
    held: dict[bytes, Known] = field(default_factory=dict)
    holder: dict[bytes, int] = field(default_factory=dict)  # io worker of a held key
    results: dict[bytes, bytes] = field(default_factory=dict)
    applied_wanted: int = 0
    all_held: asyncio.Event = field(default_factory=asyncio.Event)
    all_applied: asyncio.Event = field(default_factory=asyncio.Event)


class KeyCopies:
    """One a replication process. `io(index)` is the proxy of an io worker."""

    def __init__(
        self, calls: PeerCalls, io: Callable[[int], Any], io_workers: int, sources: Sources, dialect: Dialect
    ) -> None:
        self._calls = calls
        self._io = io
        self._dialect = dialect
        self._io_workers = io_workers
        self._terms: dict[bytes, Terms] = {}  # of the keys of which more is known than that they are wanted
        self.offers = KeyOffers(calls, sources, self._terms, dialect)
        self._ids = itertools.count(1)
        self._batches: dict[int, _Batch] = {}
        self._room = asyncio.Semaphore(BATCHES)
        self._portion = Portion(BATCH, ASK_MS / 1000)
        self._under_way: dict[bytes, asyncio.Future[str]] = {}
        self._next: dict[bytes, asyncio.Future[str]] = {}  # wanted, not yet begun
        self._by_order: tuple[set[bytes], set[bytes]] = (set(), set())  # of _next and _under_way: for no other reason
        self._unawaited: dict[bytes, bool] = {}  # keys that nobody asks for again, and whether only for their order
        self._failures = LaterLooks(self._look_again, TRY_AGAIN_S)
        self._order = KeyOrder(calls, self._look_again)
        self._lacking = LackingKeys(self._copy_lacking)
        self._pump: asyncio.Task[None] | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self.copied = 0
        self.failed = 0
        self._counted: dict[str, int] = {}
        calls.handlers["copy"] = self.on_call

    @property
    def sources(self) -> Sources:
        return self.offers.sources

    @property
    def pending(self) -> int:
        """Keys that are being copied or are to be, but for those whose copy has failed before: it may never succeed."""
        lacking = self._lacking.pending
        if not self._failures:
            return max(lacking, len(self._next) + len(self._under_way))
        return max(lacking, sum(key not in self._failures for key in itertools.chain(self._next, self._under_way)))

    def left(self) -> Iterator[bytes]:
        """All that nobody will ask for again, until they are copied."""
        return itertools.chain(self._lacking, self._unawaited)

    def count(self, slab: SlabWriter) -> None:
        """Figures, once a second."""
        slab.set_gauge("key_copies_pending", self.pending)
        for name, total in (("key_copies", self.copied), ("key_copies_failed", self.failed)):
            slab.count(name, total - self._counted.get(name, 0))
            self._counted[name] = total

    async def on_call(
        self, keys: Sequence[bytes], sources: Sequence[str] = (), first: str = "", loses_nothing: bool = False
    ) -> list[bytes]:
        """Another node asks this one to copy keys of its own; answered when that is done, with those that failed.

        Of sources that know nothing of a key, or the same, `first` is taken, if it is one: who has seen that a write is
        missing here has it himself, others may have missed it too. `loses_nothing`: rather not at all than from one
        that lacks a recent write of this node. Who names no sources brings missed writes, and would bring what this
        datastore refuses for good again and again: that does not count as failed then.
        """
        terms = Terms(sources, first, is_whole=loses_nothing, is_called=True)
        return await self._failed(keys, terms, counts_untaken=bool(sources))

    async def copy(
        self, keys: Iterable[bytes], sources: Sequence[str] = (), *, is_lost: bool = False, is_unfilled: bool = False
    ) -> None:
        """Make keys of this node as they are elsewhere, of `sources` if any are given; a copy that began before does
        not count. `is_lost`: the datastore has lost them. `is_unfilled`: the sources may lack keys, but not these.
        CopyError."""
        await self._copy_on(keys, Terms(sources, is_lost=is_lost, is_unfilled=is_unfilled))

    async def _copy_lacking(self, keys: Iterable[bytes]) -> list[bytes]:
        return await self._failed(keys, Terms(is_lacking=True), counts_untaken=False)

    async def _failed(self, keys: Iterable[bytes], terms: Terms, *, counts_untaken: bool) -> list[bytes]:
        """Those that could not be copied."""
        try:
            await self._copy_on(keys, terms)
        except CopyError as failure:
            return [key for key in failure.keys if counts_untaken or key not in failure.untaken]
        return []

    async def _copy_on(self, keys: Iterable[bytes], terms: Terms) -> None:
        futures = {key: self._want(key) for key in keys}
        for key in futures if terms != PLAIN else ():
            self._terms.setdefault(key, Terms()).add(terms)
        if futures:
            await asyncio.wait(futures.values())
        failed = {key: future.result() for key, future in futures.items() if future.result()}
        if failed:
            untaken = {key for key, why in failed.items() if isinstance(why, _Untaken)}
            raise CopyError(list(failed), next(iter(failed.values())), untaken)

    def want_lacking(self, keys: Iterable[bytes], *, is_again: bool = False) -> None:
        """Keys of which this node may lack a write: until they are copied from who has them whole."""
        self._lacking.want(keys, is_again=is_again)

    def want(self, keys: Iterable[bytes], *, is_order: bool = False) -> None:
        """The same without waiting; what fails is counted. `is_order`: only because the writes came in another order
        than their stamps', so no copy is needed when a later overwrite, or another copy, has mended that."""
        for key in keys:
            self._unawaited[key] = is_order and self._unawaited.get(key, True)
            self._want(key, is_order=self._unawaited[key])

    def _want(self, key: bytes, *, is_order: bool = False) -> asyncio.Future[str]:
        if key not in self._next and len(self._next) >= QUEUE_MAX:
            raise CopyError([key], "too many copies are wanted")
        if not is_order:
            self._by_order[0].discard(key)
        elif key not in self._next:
            self._by_order[0].add(key)
        future = self._next.setdefault(key, asyncio.get_running_loop().create_future())
        if self._pump is None or self._pump.done():
            self._pump = asyncio.get_running_loop().create_task(self._run())
        return future

    async def known(
        self, keys: Sequence[bytes], bounds: Mapping[bytes, Sequence[int]] | None = None
    ) -> dict[bytes, Known]:
        """What the write tables of this node know of each of these keys; nothing of them waits. With `bounds` sums
        instead of ids. UnknownError, if that cannot be told now: it is not the same as to know nothing."""
        found: dict[bytes, Known] = {}
        size = ASK_BATCH if bounds is None else SUM_BATCH
        for start in range(0, len(keys), size):
            asked = list(keys[start : start + size])
            copy_id = next(self._ids)
            batch = self._batches[copy_id] = _Batch(self._io_workers)
            try:
                for index in range(self._io_workers):
                    if bounds is None:
                        self._io(index).key_ask(copy_id, asked, WRITES_MOST)
                    else:
                        self._io(index).key_sum(copy_id, asked, [list(bounds[key]) for key in asked])
                async with asyncio.timeout(ASKED_S):
                    await batch.all_held.wait()
            except TimeoutError:
                raise UnknownError(f"an io worker does not say what it knows of {len(asked)} keys") from None
            finally:
                del self._batches[copy_id]
            if len(batch.held) < len(set(asked)):
                raise UnknownError("the io workers do not say of some keys what they know")
            found |= batch.held
        return found

    # ---- batches

    async def _run(self) -> None:
        """Batches of what is wanted, as long as anything is."""
        while self._next:
            await self._room.acquire()
            batch = {key: self._next[key] for key in itertools.islice(self._next, BATCH) if key not in self._under_way}
            if not batch:  # all of these are under way: they come again when that is over
                self._room.release()
                await asyncio.sleep(RETRY_S)
                continue
            for key in batch:
                del self._next[key]
            self._under_way.update(batch)
            self._by_order[1].update(self._by_order[0].intersection(batch))
            self._by_order[0].difference_update(batch)
            task = asyncio.get_running_loop().create_task(self._copy_batch(batch))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _copy_batch(self, batch: dict[bytes, asyncio.Future[str]]) -> None:
        left = list(batch)
        untaken: list[bytes] = []
        why = "nobody has them"
        try:
            try_s = WHOLE_S if all(self._loses_nothing(key) for key in batch) else TRY_S
            end_s = asyncio.get_running_loop().time() + try_s
            while (time_s := asyncio.get_running_loop().time()) < end_s:
                tried = failed = left[: self._portion.size]
                try:
                    failed, why = await self._attempt(tried, is_last=time_s > end_s - try_s / 2)
                except (CallError, UnknownError, TimeoutError) as problem:
                    why = str(problem) or "an io worker does not answer"
                took_s, has_copied = asyncio.get_running_loop().time() - time_s, len(failed) < len(tried)
                self._portion.note(took_s, has_copied)
                if has_copied and len(tried) < len(left):
                    end_s += took_s + RETRY_S  # the others have not had their time
                left = left[len(tried) :] + failed
                untaken += [key for key in left if self._terms.get(key, PLAIN).refusals >= REFUSALS_MOST]
                left = [key for key in left if key not in untaken]
                if not left:
                    break
                await asyncio.sleep(RETRY_S)
        finally:
            self._room.release()
            if untaken:
                one = untaken[0][:100]
                log.error("the datastore does not take %d values, one of them that of %r: %s", len(untaken), one, why)
            for key, future in batch.items():
                self._under_way.pop(key, None)
                self._by_order[1].discard(key)
                if key not in self._next:
                    self._terms.pop(key, None)
                if not future.done():
                    future.set_result(why if key in left else _Untaken(why) if key in untaken else "")
            self._note_outcomes(batch.keys() & self._unawaited.keys() - self._next.keys(), left, why)
            self.failed += len(left) + len(untaken)
            self.copied += len(batch) - len(left) - len(untaken)

    def _note_outcomes(self, keys: Iterable[bytes], failed: Collection[bytes], why: str) -> None:
        """Nobody waits for these: what failed is tried again later."""
        for key in keys:
            if key not in failed:
                self._failures.forget(key)
            elif self._failures.again(key):
                continue
            else:
                log.error("a key could not be copied for minutes: %s; a comparison will mend it", why)
            del self._unawaited[key]

    async def _attempt(self, keys: list[bytes], *, is_last: bool) -> tuple[list[bytes], str]:
        """(keys that have to be tried again, why)."""
        copy_id = next(self._ids)
        batch = self._batches[copy_id] = _Batch(self._io_workers)
        try:
            for index in range(self._io_workers):
                self._io(index).key_hold(copy_id, keys)
            async with asyncio.timeout(HELD_S):
                await batch.all_held.wait()
            await self._let_pass(batch)
            values, why = await self._fetch_held(batch, is_last=is_last)
            if values:
                await self._apply(copy_id, batch, values)
            done = {key for key, error in batch.results.items() if not error}
            kept = [key for key in done if key not in values]
            for index in range(self._io_workers if kept else 0):
                self._io(index).key_compared(kept)
            errors = {key: error for key, error in batch.results.items() if error}
            for key, error in errors.items():
                self._note_refusal(key, error)
            why = next(iter(errors.values())).decode(errors="replace").strip() if errors else why
            return [key for key in keys if key not in done], why
        finally:
            del self._batches[copy_id]
            for index in range(self._io_workers):
                self._io(index).key_release(copy_id)

    async def _let_pass(self, batch: _Batch) -> None:
        """Until the sources have the old writes that this node has passed on to them; else a key is tried again."""
        end_s = asyncio.get_running_loop().time() + ARRIVE_S
        left = [key for key, mine in batch.held.items() if mine.is_passing]
        while left and asyncio.get_running_loop().time() < end_s:
            await asyncio.sleep(PASS_S)
            left = [key for key, mine in (await self.known(left)).items() if mine.is_passing]
        for key in left:
            del batch.held[key]

    def _note_refusal(self, key: bytes, error: bytes) -> None:
        fate = self._dialect.fate(error)
        is_reply = error.endswith(b"\r\n")  # else it is what an io worker says
        if is_reply and (fate & Fate.LARGE or not fate & Fate.OPEN):
            terms = self._terms.setdefault(key, Terms())
            terms.refusals += 1
            terms.is_large |= bool(fate & Fate.LARGE)

    async def _fetch_held(self, batch: _Batch, *, is_last: bool) -> tuple[dict[bytes, KeyValue], str]:
        """The values to take over, of those keys whose source is whole; and why of the others not. Of a key that may
        lose nothing the last writes are waited for while it is held: at other times the next are on their way."""
        end_s = asyncio.get_running_loop().time() + ARRIVE_S
        values: dict[bytes, KeyValue] = {}
        while True:
            left = [key for key in batch.held if key not in values and key not in batch.results]
            found, why = await self._fetch(batch, left, is_last=is_last)
            values |= found
            waits = any(self._loses_nothing(key) and key not in values and key not in batch.results for key in left)
            if not waits or asyncio.get_running_loop().time() >= end_s:
                return values, why
            await asyncio.sleep(RETRY_S)

    async def _fetch(self, batch: _Batch, keys: Sequence[bytes], *, is_last: bool) -> tuple[dict[bytes, KeyValue], str]:
        settled = [key for key in keys if key in self._by_order[1] and not batch.held[key].is_disordered]
        batch.results.update(dict.fromkeys(settled, b""))
        held = {
            key: batch.held[key].lacking() if self._terms.get(key, PLAIN).is_lacking else batch.held[key]
            for key in keys
            if key not in batch.results
        }
        offers = await self.offers.ask(held, is_last=is_last)
        offers.update(await self.offers.ask_far(held, offers))
        earlier = self.sources.earlier()
        wanted: dict[str, list[bytes]] = {}
        followers: dict[str, list[bytes]] = {}
        of_whole: set[bytes] = set()  # their source may skip a write before it is read, as this node has
        why = "no source answers"
        for key, mine in held.items():
            terms = self._terms.get(key, PLAIN)
            address = choose(
                mine,
                offers.get(key, []),
                is_last=is_last and not self._waits_for_others(key, offers.get(key, [])),
                earlier=earlier,
                is_lost=terms.is_lost,
                is_judged=bool(terms.sources),
                is_whole=terms.loses_nothing,
            )
            if not address and (is_last or address == KEEP):
                self._order.note(key, mine, None)
            if address == KEEP:
                batch.results[key] = b""
                if is_first(mine, offers[key], earlier) and not self._order.is_told(key, mine):
                    for follower, _theirs in offers[key]:
                        followers.setdefault(follower, []).append(key)
            elif address is None:
                why = "its sources lack recent writes" if offers.get(key) else why
            else:
                wanted.setdefault(address, []).append(key)
                if not dict(offers[key])[address].is_lacking:
                    of_whole.add(key)
        await self._order.tell(followers, held)
        values: dict[bytes, KeyValue] = {}
        found = await asyncio.gather(
            *(self.offers.values(address, keys, is_last=is_last) for address, keys in wanted.items()),
            return_exceptions=True,
        )
        for outcome in found:
            if isinstance(outcome, CallError):
                why = str(outcome)
            elif isinstance(outcome, BaseException):
                raise outcome
            else:
                values.update(
                    (key, value)
                    for key, value in outcome.items()
                    if ((is_last and not self._loses_nothing(key)) or is_contained(held[key], value.known))
                    and not (value.known.is_lacking and key in of_whole)
                )
        for key, value in values.items():
            self._order.note(key, held[key], value.known)
        return values, why

    def _waits_for_others(self, key: bytes, offers: Sequence[tuple[str, Known]]) -> bool:
        """Whether a replica that does not answer, or still gets writes, may be the only one that lacks none."""
        if not self._terms.get(key, PLAIN).is_lacking or not all(theirs.is_lacking for _address, theirs in offers):
            return False
        return self._lacking.waits(key) and not set(self.sources.of(key)) <= {address for address, _theirs in offers}

    def _look_again(self, key: bytes) -> None:
        with contextlib.suppress(CopyError):  # counted as failed where it is refused
            self.want((key,), is_order=True)

    def _loses_nothing(self, key: bytes) -> bool:
        return self._terms.get(key, PLAIN).loses_nothing

    # ---- to the io workers and back

    async def _apply(self, copy_id: int, batch: _Batch, values: dict[bytes, KeyValue]) -> None:
        batch.applied_wanted = len(values) + len(batch.results)
        rows: dict[int, list[Any]] = {}
        size = 0
        for key, one in values.items():
            commands = self._dialect.put(key, one.value)
            rows.setdefault(batch.holder[key], []).append((key, one.known.plain(), commands))
            size += sum(map(len, commands))
            if size >= APPLY_BYTES:
                self._send_apply(copy_id, rows)
                rows, size = {}, 0
        self._send_apply(copy_id, rows)
        async with asyncio.timeout(APPLIED_S):
            await batch.all_applied.wait()

    def _send_apply(self, copy_id: int, rows: dict[int, list[Any]]) -> None:
        for index, of_worker in rows.items():
            self._io(index).key_apply(copy_id, of_worker)

    def on_held(self, worker: int, copy_id: int, rows: Iterable[tuple[bytes, Any]]) -> None:
        batch = self._batches.get(copy_id)
        if batch is None:
            return
        for key, plain in rows:
            batch.held[key] = Known.of_plain(plain)
            batch.holder[key] = worker
        batch.waiting -= 1
        if batch.waiting == 0:
            batch.all_held.set()

    def on_applied(self, copy_id: int, rows: Iterable[tuple[bytes, bytes]]) -> None:
        batch = self._batches.get(copy_id)
        if batch is None:
            return
        batch.results.update(rows)
        if len(batch.results) >= batch.applied_wanted:
            batch.all_applied.set()
