"""One replica's missed writes: what is re-sent, what becomes a key copy, and when the replica has it.

A queue reads its log from the acknowledged position on, a batch at a time, and goes on when the replica has all of the
batch. What it is not: it does not copy a key (the replica does, see catch_up), and knows of no other
replica (hint_delivery does).

Invariants: a batch is acknowledged when the replica has said of every record that it has it or a newer one, or that the
copy is in its hands; so records come at least once. A replica that cannot be reached costs one question a second.
"""

import asyncio
import contextlib
import logging
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from dynomite_mp.compat.fanout.hint_log import HintLog
from dynomite_mp.compat.fanout.hints import DIRTY_TEXTS, Bounds, CopiedKeys, DirtyReason, Pace
from dynomite_mp.compat.fanout.missed_write import MissedWrite
from dynomite_mp.datastore.dialect import DIALECTS
from dynomite_mp.enums import DataStore
from dynomite_mp.errors import Fate
from dynomite_mp.protocol.dnode.header import EXTENSION_NOT_EXECUTED
from dynomite_mp.workers.calls.peer_calls import CallError, NetflixNodeError, PeerCalls

log = logging.getLogger("dynomite_mp.hints")

READ_BYTES: Final = 1024 * 1024
BATCH_RECORDS: Final = 5000  # a batch takes as long as the slowest of its keys, which may wait for a copy
TURN_RECORDS: Final = 500  # opened in one go: others have their turn in between
SETTLE_MS: Final = 100
BACKOFF_FIRST_S, BACKOFF_MAX_S = 0.05, 1.0
ANSWER_MS: Final = 10_000
COPY_MS: Final = 30_000
COPY_ATTEMPTS: Final = 100  # of a replica that answers, each a second apart; then a repair has to restore the key

ERROR: Final = ord("-")
TAKES_NOTHING: Final = Fate.AWAY | Fate.CLOSED


@dataclass(slots=True)
class Batch:
    """What is left of some records: writes to send again, of overwrites of the same keys the newest only, and keys to
    be copied."""

    records: int = 0
    start: int = 0  # in the log
    end: int = 0
    writes: dict[bytes, MissedWrite] = field(default_factory=dict)
    copies: dict[bytes, int] = field(default_factory=dict)  # key: when the newest of its records was logged
    unmendable: int = 0
    attempts: int = 0
    is_refused: bool = False  # the replica takes no writes

    def add(self, record: MissedWrite) -> None:
        if record.is_resent:
            other = self.writes.pop(record.name, None)
            self.writes[record.name] = record if other is None or record.is_newer(other) else other
        elif record.name:
            for key in record.keys:
                self.copies[key] = max(record.at_ms, self.copies.get(key, 0))
        else:
            self.unmendable += 1

    def keep_overwrites(self) -> None:
        """Without what must not come twice."""
        self.copies.clear()
        self.writes = {name: record for name, record in self.writes.items() if record.is_overwrite}

    def is_done(self) -> bool:
        return not self.writes and not self.copies


class HintQueue:
    """Brings the records of one log to one replica."""

    def __init__(
        self, address: str, hints: HintLog, calls: PeerCalls, bounds: Bounds, rate: int, data_store: DataStore
    ) -> None:
        self.address = address
        self.log = hints
        self.sent = 0
        self.copied = 0
        self.is_away = False  # the replica could not be asked
        self._calls = calls
        self._bounds = bounds
        self._data_store = data_store
        self._fate = DIALECTS[data_store].fate
        self._pace = Pace(rate, now_ms())
        self._copied_keys = CopiedKeys(SETTLE_MS)
        self._wake = asyncio.Event()
        self._is_back = asyncio.Event()
        self._trouble = ""
        self.on_progress: Callable[[str], None] = lambda _address: None
        self._task = asyncio.get_running_loop().create_task(self._run())

    def wake(self) -> None:
        """There is something new in the log."""
        self._wake.set()

    def hurry(self) -> None:
        """The replica is there, and waits."""
        self._calls.hurry(self.address)
        self._is_back.set()

    def close(self) -> None:
        self._task.cancel()
        self.log.close()

    def expire(self) -> None:
        """Records past their age are given up."""
        oldest_ms = self.log.oldest_ms()
        if oldest_ms == 0 or not self._bounds.is_too_old(oldest_ms, now_ms()):
            return
        position = self.log.acked
        while True:
            records, _ = self.log.read(position, READ_BYTES)
            old = [end for _, end, at_ms, _ in records if self._bounds.is_too_old(at_ms, now_ms())]
            if not old:
                break
            position = old[-1]
            self.log.ack(position, len(old))
        if self.log.mark_dirty(DirtyReason.OLD, now_ms()):
            log.warning("%s: %s", self.address, DIRTY_TEXTS[DirtyReason.OLD])

    async def _run(self) -> None:
        ahead = Batch()
        while True:
            batch = ahead if ahead.records and ahead.start == self.log.acked else await self._open(self.log.acked)
            if not batch.records:
                if batch.end > self.log.acked:
                    self.log.ack(batch.end, 0)
                self.on_progress(self.address)
                self._wake.clear()
                await self._wake.wait()
                continue
            await self._hold_pace(batch.records)
            async with asyncio.TaskGroup() as both:  # the replica has something to do while the next is opened
                both.create_task(self._deliver(batch))
                ahead = await self._open(batch.end)
            self.log.ack(batch.end, batch.records)
            self.on_progress(self.address)

    async def _open(self, start: int) -> Batch:
        """The records from there on; none at the end of the log."""
        records, end = self.log.read(start, READ_BYTES, BATCH_RECORDS)
        if not records:
            return Batch(start=start, end=end)
        batch = Batch(len(records), start, records[-1][1])
        for place, (_, _, at_ms, payload) in enumerate(records):
            batch.add(MissedWrite(payload, at_ms, self._data_store))
            if place % TURN_RECORDS == TURN_RECORDS - 1:
                await asyncio.sleep(0)
        return batch

    async def _hold_pace(self, wanted: int) -> None:
        while wanted := wanted - self._pace.take(wanted, now_ms()):
            await asyncio.sleep(self._pace.wait_ms() / 1000)

    async def _deliver(self, batch: Batch) -> None:
        """Returns when the replica has everything, or a repair has to see to the rest."""
        if batch.unmendable and self.log.mark_dirty(DirtyReason.UNSENDABLE, now_ms()):
            log.warning("%s missed a write that names no key; a comparison will mend it", self.address)
        backoff_s = BACKOFF_FIRST_S
        while True:
            try:
                await self._send_writes(batch)
                await self._ask_copies(batch)
                self.is_away = False
            except NetflixNodeError:  # only overwrites are sent to it again, as in a remote datacenter
                batch.keep_overwrites()
                if self.log.mark_dirty(DirtyReason.UNSENDABLE, now_ms()):
                    log.warning("%s is a C node and missed writes that must not be sent twice", self.address)
            except CallError as failure:
                self.is_away = True
                self._say(str(failure))
            if batch.is_done():
                self._trouble = ""
                return
            if batch.attempts > COPY_ATTEMPTS and not batch.writes:
                self.log.mark_dirty(DirtyReason.UNSENDABLE, now_ms())
                log.error("%s cannot copy %d keys; a comparison will mend them", self.address, len(batch.copies))
                return
            self._is_back.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(backoff_s):
                    await self._is_back.wait()
            backoff_s = min(2 * backoff_s, BACKOFF_MAX_S)

    def _say(self, trouble: str) -> None:
        if trouble != self._trouble:
            log.info("writes for %s wait: %s", self.address, trouble)
            self._trouble = trouble

    async def _send_writes(self, batch: Batch) -> None:
        if not batch.writes:
            return
        keys = list(batch.writes)
        if batch.is_refused:  # one shows whether it takes them now
            del keys[1:]
        records = [batch.writes[one] for one in keys]
        replies = await self._calls.ask_many(
            self.address,
            [record.request for record in records],
            extensions=[record.extension for record in records],
            timeout_ms=ANSWER_MS,
            is_ours=not all(record.is_overwrite for record in records),  # which know an id again
        )
        left: dict[bytes, MissedWrite] = {}
        for one, record, (reply, extension) in zip(keys, records, replies, strict=True):
            if extension is None and reply[0] != ERROR:  # nearly all, and there are many
                continue
            if extension is not None and extension.flags & EXTENSION_NOT_EXECUTED:
                self._say(f"{self.address} could not execute them")
                left[one] = record
            elif self._fate(reply) & Fate.LARGE:  # in parts, perhaps
                batch.copies.update(dict.fromkeys(record.keys, record.at_ms))
            elif self._fate(reply) & Fate.OPEN:
                self._say(reply[:100].decode(errors="replace").strip())
                left[one] = record
            elif reply[0] == ERROR:  # it would refuse it again: what the others have is copied
                batch.copies.update(dict.fromkeys(record.keys, record.at_ms))
        if batch.is_refused and not left:
            batch.is_refused = False
            del batch.writes[keys[0]]
            self.sent += 1
            await self._send_writes(batch)
            return
        batch.writes = left | batch.writes if batch.is_refused else left
        batch.is_refused = len(left) == len(records) and all(self._fate(reply) & TAKES_NOTHING for reply, _ in replies)
        self.sent += len(records) - len(left)

    async def _ask_copies(self, batch: Batch) -> None:
        """Keys whose records are older than a copy that began later need none."""
        for key in [key for key, at_ms in batch.copies.items() if self._copied_keys.covers(key, at_ms)]:
            del batch.copies[key]
        if not batch.copies:
            return
        newest_ms = max(batch.copies.values())
        await asyncio.sleep(max(0, newest_ms + SETTLE_MS - now_ms()) / 1000)
        keys = list(batch.copies)
        began_ms = now_ms()
        batch.attempts += 1
        failed = await self._calls.call(self.address, "copy", keys, (), self._calls.local_address, timeout_ms=COPY_MS)
        left = set(failed or ())
        done = [key for key in keys if key not in left]
        self._copied_keys.began(done, began_ms)
        for key in done:
            del batch.copies[key]
        self.copied += len(done)
        if left:
            self._say(f"{len(left)} keys could not be copied yet")


def now_ms() -> int:
    return time.time_ns() // 1_000_000
