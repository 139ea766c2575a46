"""The disk store's maintenance between requests: checkpoints, key expiry, and limits on memory and disk space.

    server's thread    settle, seal the segment, take the changes ................... the changes become evictable
    writer                         sync the journal, write them and last the state, drop the segment

If the engine falls behind, clients are throttled. While the engine fails or the disk is full, writes are refused.

Invariants: the engine gets a change only after the journal has synced it. Only a stop waits for the engine.
"""

import contextlib
import itertools
import logging
import secrets
import shutil
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor, wait
from typing import Any, Final

from dynomite_mp.disk import free_space, layout
from dynomite_mp.disk.checkpoint import Checkpoint
from dynomite_mp.disk.data_set import DataSet
from dynomite_mp.disk.pace import Pace
from dynomite_mp.disk.snapshot import Snapshot
from dynomite_mp.errors import StoreError

log = logging.getLogger("dynomite_mp.disk")

CHECKPOINT_S: Final = 10.0
SETTLE_SHARE: Final = 20  # timed checkpoints take at most 1/SETTLE_SHARE of the time
CHANGES_MOST: Final = 32 << 20  # clients wait while the changes are copied
JOURNAL_MOST: Final = 128 << 20  # a restart must replay it
SWEPT_AT_ONCE: Final = 256
SWEEP_S: Final = 0.01  # per tick
SWEPT_MOST: Final = 100_000  # between two checkpoints
DROPPED_AT_ONCE: Final = 1000
COMPACT_FROM: Final = 10_000  # compact after this many deleted rows, and at least as many as there are keys
DISK_LOOK_S: Final = 1.0
RESERVED_LEAST: Final = 2 << 20  # for the journal, beyond the size of a turn's requests
LAST_CHECKPOINT_S: Final = 20.0  # the supervisor kills a store that takes a minute to stop
NEVER: Final = 1 << 63


class Upkeep:
    """Runs the maintenance. The server calls `tick` and `after_turn` between turns, and journals their notes."""

    def __init__(self, data: DataSet) -> None:
        self._data = data
        self._records = data.records
        self._cache_bytes = self._room_bytes = data.options.cache_bytes
        self._changes_most = min(self._cache_bytes // 8, CHANGES_MOST)
        self._journal_most = min(JOURNAL_MOST, shutil.disk_usage(data.options.directory).total // 8)
        self.pace = Pace(self._changes_most)
        self._writer, self._compactor = ThreadPoolExecutor(1, "writer"), ThreadPoolExecutor(1, "compactor")
        data.loans.large_values.start_heartbeat(self._writer.submit(threading.get_ident).result())
        self._writing: Future[None] | None = None
        self._unwritten: tuple[Checkpoint, bytes, int] | None = None
        self._unwritten_bytes = 0
        (self._stored_state,) = data.engine.get([layout.STATE_ROW])
        self._dropping: Future[int] | None = None
        self._compacting: Future[None] | None = None
        self._converting: Future[bool] | None = None
        self._due_s = time.monotonic()  # when the next timed checkpoint is due
        self._looked_s = 0.0
        self._swept: list[bytes] = []  # expiry index rows for the next checkpoint to delete
        self._sweep_at, self._sweep_ms = layout.EXPIRIES, 0
        self._spaces: list[int] = []  # the spaces at the last time that no other space had rows
        self._stored_spaces = self._written_spaces = self._dropped_from = self._spaces
        self._removed = self._compacted = 0
        self._failure = self._shortage = ""
        self._checkpoints = 0
        self._may_convert = True
        self._is_settling = False  # keys are being written back for a checkpoint
        self.is_hurried = False
        """BGSAVE has requested a checkpoint."""
        self.snapshots: dict[object, Snapshot] = {}
        """By connection. The writer's thread reads a copy."""

    @property
    def is_busy(self) -> bool:
        """Whether the next tick has something to do at once."""
        return self._is_settling or self._has_expired()

    def before_turn(self, request_bytes: int) -> None:
        """Reserve journal space for requests of this total size, or refuse writes until the next look at the disk."""
        journal, needed_bytes = self._data.journal, RESERVED_LEAST + request_bytes + request_bytes // 4
        if not self._shortage and (journal.backlog or journal.reserved_bytes < needed_bytes):
            self._refuse(self._failure, self._reserve(needed_bytes + RESERVED_LEAST))

    def after_turn(self) -> None:
        is_full = self._records.changed_bytes > self._changes_most or self._data.journal.size_bytes > self._journal_most
        if is_full or self._is_settling:
            self._checkpoint()
        self._records.shrink(self._room_bytes)

    def tick(self) -> None:
        data, now_s = self._data, time.monotonic()
        if data.journal.failure is not None:
            raise data.journal.failure
        if data.bench.has_ended:
            raise ConnectionError("the workbench has ended")
        self._make_room()
        data.engine.check()
        data.loans.settle_new(are_all=False)
        self._sweep(now_s + SWEEP_S)
        self._look_at_writer()
        has_changes = self._records.changed_bytes or self._swept or data.loans.has_changes
        is_due = self.is_hurried or (has_changes and now_s > self._due_s) or len(self._swept) >= SWEPT_MOST
        if is_due or self._written_spaces != data.state.spaces:
            self._checkpoint()
        if now_s > self._looked_s + DISK_LOOK_S:
            self._looked_s = now_s
            self._look_at_disk()
            self._compact()
        self._drop()
        self._convert()

    def statistics(self) -> dict[str, object]:
        """Return the statistics for INFO."""
        data, records = self._data, self._records
        return {
            "engine": data.options.engine,
            "cache_bytes": records.used_bytes,
            "unstored_bytes": records.changed_bytes,
            "engine_reads": records.reads,
            "checkpoints": self._checkpoints,
            "snapshots": len(self.snapshots),
            "lent_keys": len(records.lent),
            "journal": f"{data.journal.number},{data.journal.size_bytes}",
            "journal_synced": "{},{}".format(*data.journal.synced),
            "takes_writes": int(records.refusal is None),
        }

    def store_changes(self) -> None:
        """Make a last checkpoint, and wait for it. If the engine fails, the changes stay in the journal."""
        end_s = time.monotonic() + LAST_CHECKPOINT_S

        def is_stored() -> bool:
            wait([self._writing] if self._writing else [], max(end_s - time.monotonic(), 0))
            self._look_at_writer()
            return self._unwritten is None

        with contextlib.suppress(ConnectionError):
            if is_stored():
                self._data.loans.settle()
                self._checkpoint()
                if is_stored() and not self._records.changed_bytes:
                    return
        log.warning("the engine has not taken the last writes, so only %s has them", self._data.options.directory)

    def close(self) -> None:
        """Stop the writer and close the engine. A compacting engine stays open: it survives that like a kill.

        So does MySQL with an unfinished write, which may wait for a lock without a limit.
        """
        if self._data.options.server and any(work and not work.done() for work in (self._writing, self._dropping)):
            return
        self._writer.shutdown()
        if self._compacting is None or self._compacting.done():
            self._data.engine.close()

    # ---- checkpoints

    def _checkpoint(self) -> None:
        self._look_at_writer()
        self._is_settling = self._unwritten is None and self._has_space_for(self._records.changed_bytes)
        if not (self._is_settling and self._data.loans.settle_some()):
            return
        data, records, began_s = self._data, self._records, time.monotonic()
        self.is_hurried = self._is_settling = False
        data.state.segment, data.state.checkpoint = data.state.segment + 1, secrets.token_bytes(16)
        state = data.settle()
        data.loans.take_back(data.loans.for_fast_path())
        data.journal.write(records.take_notes())
        records.note(layout.NOTE_STATE, state)
        data.journal.begin_next(records.take_notes())
        self._due_s = began_s + max(CHECKPOINT_S, SETTLE_SHARE * (time.monotonic() - began_s))
        self._unwritten_bytes = records.changed_bytes
        changes = records.take_changes()
        changes.remove(self._swept)
        self._swept, self._written_spaces = [], data.state.spaces
        self._unwritten = (changes, state, data.state.segment)
        self._start_writer()

    def _has_space_for(self, changed_bytes: int) -> bool:
        """Tell whether a checkpoint fits. It may use the margin, because it frees the journal's space afterwards."""
        if self._data.journal.backlog:
            return False
        return not self._shortage or shutil.disk_usage(self._data.options.directory).free > 2 * (
            changed_bytes + RESERVED_LEAST
        )

    def _start_writer(self) -> None:
        if self._unwritten is not None and not self._data.journal.backlog:
            self.pace.began(self._unwritten_bytes, time.monotonic())
            self._writing = self._writer.submit(self._write, *self._unwritten)

    def _write(self, changes: Checkpoint, state: bytes, segment: int) -> None:
        data = self._data
        data.journal.sync()
        stored, snapshots = layout.State.of(state), self.snapshots.copy().values()
        for snapshot in snapshots:
            snapshot.keep(row for row, _ in changes)
        begun = layout.begun(segment, stored.checkpoint)
        data.engine.write(itertools.chain([begun], changes, [(layout.STATE_ROW, state)]))
        for snapshot in snapshots:
            snapshot.note_checkpoint(stored)
        data.journal.drop_before(segment)

    def _look_at_writer(self) -> None:
        if self._writing is None or not self._writing.done():
            return
        problem, self._writing = _problem_of(self._writing), None
        self._refuse(f"the engine does not take writes: {problem}" if problem else "", self._shortage)
        if problem is None and self._unwritten is not None:
            if first_ms := self._unwritten[0].first_expiry_ms:
                self._sweep_at = min(self._sweep_at, layout.expiry_row(first_ms, b""))
                self._sweep_ms = min(self._sweep_ms, first_ms)
            self._records.changes_stored()
            self._stored_state = self._unwritten[1]
            self.pace.ended(time.monotonic())
            self._unwritten, self._stored_spaces = None, self._written_spaces
            self._checkpoints += 1

    def _refuse(self, failure: str, shortage: str) -> None:
        if (failure, shortage) != (self._failure, self._shortage):
            level = logging.ERROR if failure or shortage else logging.WARNING
            log.log(level, "%s", failure or shortage or "writes are accepted again")
        self._failure, self._shortage = failure, shortage
        why = " ".join((failure or shortage).split())
        for snapshot in self.snapshots.values() if why else ():
            snapshot.end(why)
        self._records.refusal = f"-MISCONF {why}\r\n".encode(errors="replace") if why else None

    def _reserve(self, size_bytes: int) -> str:
        """Reserve journal space of this size. Return why that is not possible, or ""."""
        journal, directory = self._data.journal, self._data.options.directory
        if journal.backlog:
            return f"the journal cannot be written in {directory}; free some space or enlarge the disk"
        if shortage := free_space.shortage(directory, max(0, size_bytes - journal.reserved_bytes)):
            return shortage
        try:
            journal.reserve(size_bytes)
        except OSError as problem:
            return f"{problem.strerror} in {directory}; free some space or enlarge the disk"
        return ""

    def _look_at_disk(self) -> None:
        """Refuse or accept writes according to the free space, and retry what a full disk or the engine has failed."""
        data = self._data
        backlog_bytes = sum(len(notes or b"") for notes in data.journal.backlog)
        if data.journal.backlog and shutil.disk_usage(data.options.directory).free > backlog_bytes:
            data.journal.flush()
        self._refuse(self._failure, self._reserve(2 * RESERVED_LEAST))
        if self._unwritten is None or self._writing is not None:
            return
        if not self._failure:
            self._start_writer()
        elif not self._shortage and all(
            work is None or work.done() for work in (self._dropping, self._compacting, self._converting)
        ):
            try:
                data.engine.reopen()
            except layout.Damaged:
                raise
            except Exception as problem:  # each engine has its own errors; the next start waits for space if need be
                raise StoreError(f"{data.options.engine} cannot be reopened: {problem}") from problem
            if data.engine.get([layout.STATE_ROW])[0] not in (self._stored_state, self._unwritten[1]):
                raise StoreError(f"another program has changed {data.options.engine_directory}")
            self._start_writer()

    # ---- memory

    def _make_room(self) -> None:
        loans = self._data.loans
        loans.largest.refresh()
        while (lent_bytes := loans.used_bytes()) > self._cache_bytes // 2 and len(self._records.lent) > 1:
            if lent_bytes - loans.largest.used_bytes() <= self._cache_bytes // 2:
                break
            if not (rows := loans.oldest(only_unchanged=bool(self._shortage))):  # a changed key needs journal space
                break
            loans.take_back(rows)
        self._room_bytes = self._cache_bytes - min(lent_bytes, self._cache_bytes // 2)

    # ---- the disk

    def _has_expired(self) -> bool:
        has_room = len(self._swept) < SWEPT_MOST and self._records.changed_bytes < self._changes_most
        return has_room and self._records.refusal is None and self._sweep_ms < self._records.now_ms

    def _sweep(self, until_s: float) -> None:
        """Remove the keys that are due in the expiry index."""
        records = self._records
        while self._has_expired() and time.monotonic() < until_s:
            count = max(1, min(SWEPT_AT_ONCE, (4 << 20) // (records.mean_bytes + 1)))
            listed = [row for row, _ in self._data.engine.after(self._sweep_at, count)]
            due = [row for row in listed if layout.expiry_of(row) < records.now_ms]
            rows = [row[-layout.ROW_BYTES :] for row in due]
            self._data.loans.doubt(records.lent.keys() & rows)
            records.remove_expired([row for row in rows if row not in records.lent])
            self._swept += due
            if due:
                self._sweep_at = due[-1] + b"\0"
            if len(due) < count:
                self._sweep_ms = layout.expiry_of(listed[len(due)]) if len(due) < len(listed) else NEVER

    def _drop(self) -> None:
        """Delete the rows of flushed databases, a few at a time between checkpoints."""
        if self._dropping is not None and self._dropping.done():
            done, self._dropping = self._dropping, None
            if (problem := _problem_of(done)) is not None:
                log.error("keys of an emptied database stay on the disk until the next start: %s", problem)
            if problem is not None or not done.result():
                self._spaces = self._dropped_from
            self._removed += 0 if problem else done.result()
        is_free = self._dropping is None and self._unwritten is None and not (self._shortage or self.snapshots)
        if is_free and self._spaces != self._stored_spaces:
            self._dropped_from = self._stored_spaces
            self._dropping = self._writer.submit(self._drop_some, self._stored_spaces)

    def _drop_some(self, spaces: list[int]) -> int:
        return self._drop_from(1, spaces) or self._drop_from(layout.PARTS, [layout.PARTS | one for one in spaces])

    def _drop_from(self, space: int, spaces: list[int]) -> int:
        engine, until_s, dropped = self._data.engine, time.monotonic() + 0.5, 0
        position = layout.space_row(space)
        while time.monotonic() < until_s or not dropped:
            count = max(1, min(DROPPED_AT_ONCE, (4 << 20) // (self._records.mean_bytes + 1)))
            rows = [row for row, _ in engine.after(position, 1 if space in spaces else count)]
            if not rows or (space := layout.space_of(rows[0])) > max(spaces):
                break
            if space in spaces:
                position = layout.space_row(space := space + 1)
            else:
                rows = [row for row in rows if layout.space_of(row) == space]
                engine.write([(row, None) for row in rows])
                dropped, position = dropped + len(rows), rows[-1]
        return dropped

    def _convert(self) -> None:
        """Add checksums to the values of an earlier format, a few at a time between checkpoints."""
        data, last = self._data, self._converting
        if not data.state.has_old_values or (last is not None and not last.done()):
            return
        if last is not None and (problem := _problem_of(last)):
            if self._may_convert:
                log.error("records of an earlier release have no checksums until the next start: %s", problem)
            self._may_convert = False
        elif last is not None and last.result():
            data.state.has_old_values = data.engine.accepts_old_values = False
            self.is_hurried = True  # the checkpoint stores the state
        elif self._unwritten is None and not self._shortage:
            self._converting = self._writer.submit(data.engine.add_checksums)

    def _compact(self) -> None:
        if self._compacting is not None:
            if not self._compacting.done():
                return
            if problem := _problem_of(self._compacting):
                log.error("the engine cannot compact: %s", problem)
            self._compacting = None
        removed = self._records.removed + self._removed
        keys = sum(tally[0] for tally in self._records.tallied())
        is_quiet = self._unwritten is None and self._dropping is None and not self._swept and not self.is_busy
        if is_quiet and not self._shortage and removed - self._compacted >= max(COMPACT_FROM, keys):
            self._compacted = removed
            self._compacting = self._compactor.submit(self._data.engine.compact)


def _problem_of(work: Future[Any]) -> BaseException | None:
    """Return the error of finished work. Raise it if the store must end."""
    if isinstance(problem := work.exception(), ConnectionError | layout.Damaged):
        raise problem
    return problem
