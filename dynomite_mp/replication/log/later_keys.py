"""The keys that a merged flush keeps: those whose value was stored after it."""

from bisect import bisect_left
from typing import Final

from dynomite_mp.datastore.interface import Ranges
from dynomite_mp.protocol.log.entries import (
    CHECKPOINT,
    FROM_REMOTE,
    FROM_REMOTE_VALUE,
    KEYS,
    KIND,
    RESERVED,
    Entry,
    Write,
    entry_of,
    unpack,
)
from dynomite_mp.replication.datacenters.marks import VALUE_KEY, VALUE_MARKS, Marks
from dynomite_mp.replication.datacenters.write_times import AHEAD, timed_operations, wall_time
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.ports import Change
from dynomite_mp.replication.log.scans import Scan

ROWS_AT_ONCE: Final = 2000


class LaterKeys:
    """`fork`: the flush is an isolated leader's, which had the entries up to that one. None: another datacenter's.
    `step`: see EntryClock.unseen_step. Only the wall clock since that entry can then be compared with the flush.

    Only the marks of a copied value show its age. Without them it keeps no key, because a miss is better than a flushed
    value.
    """

    def __init__(
        self, env: Environment, copy: LocalCopy, timestamp: int, fork: int | None = None, step: int = 0
    ) -> None:
        self._step = step
        assert copy.datastore.flush_rules is not None
        self.timestamp, self._log, self._rules = timestamp, copy.log, copy.datastore.flush_rules
        self._env, self._is_remote, self._fork = env, fork is None, fork or 0
        if fork is None:
            earlier = bisect_left(range(copy.log.first, copy.log.last + 1), timestamp, key=self._clock_at)
            fork = copy.log.first + earlier - 1 if earlier else 0
        self._scan = Scan(fork, fork)
        self._cursor: bytes | None = None  # in the table of changed keys
        self._keys: set[bytes] = set()
        self._late: set[bytes] = set()  # stored before the flush, and logged after it

    def _clock_at(self, seq: int) -> int:
        return next((entry_of(one).clock for one in self._log.read(seq, 0)), 0)

    def read_some(self) -> bool:
        """Return whether it has reached the end of the log."""
        log, scan = self._log, self._scan
        if scan.seq + 1 < log.first and self._cursor is None:
            scan.seq, self._cursor = log.first - 1, b""
        if scan.seq + 1 >= log.first:
            for entry in scan.next_entries(log):
                self._note(entry)
        if self._cursor is not None:
            rows = log.changes.page(self._cursor, ROWS_AT_ONCE)
            self._cursor = max(rows) + b"\0" if len(rows) == ROWS_AT_ONCE else None
            later = (key for key, row in rows.items() if self._is_later(row))
            self._keys.update(key for key in later if not key.startswith(RESERVED))
        return self._cursor is None and scan.seq >= log.last

    def _is_later(self, row: Change) -> bool:
        """Only a row's timestamps show a late write. They are by the wall clock, which may have stepped, and so
        cannot be compared with a flush that is ahead of it."""
        if self._step:
            return self._log.number_of(row.replaced_seq) >= self._step and row.replaced_us >= self.timestamp
        if self._is_remote:
            is_later = self._has_later_mark(row.marks)
            if not is_later or self.timestamp > self._env.wall_us():
                return is_later
        return row.replaced_after(self._fork) >= self.timestamp

    def _has_later_mark(self, marks: bytes) -> bool:
        return any(one.overwritten >= self.timestamp for one in Marks.unpacked(marks).writes.values())

    def _note_copied(self, reply: bytes) -> None:
        """Keep a value that a catch-up has taken, if its source keeps it too. Marks have only the clocks of entries."""
        fields = unpack(reply)
        if self._is_remote and not self._step and fields[VALUE_MARKS:] and self._has_later_mark(fields[VALUE_MARKS]):
            self._keys.add(fields[VALUE_KEY])

    def _note(self, entry: Entry) -> None:
        for (_, _, timestamp, reply, writes, source), time, _ in timed_operations(entry):
            if source == FROM_REMOTE_VALUE:
                if reply and writes:
                    self._note_copied(reply)
                continue
            when = time if self._is_remote else wall_time(entry, timestamp, source)
            if self._step:
                when = time - entry.seen.get(AHEAD, 0) if self._log.number_of(entry.seq) >= self._step else 0
            is_late = source != FROM_REMOTE and when < self.timestamp <= entry.clock
            note = self._keys.update if when >= self.timestamp else self._keys.difference_update
            note_late = self._late.update if is_late else self._late.difference_update
            for write in writes:
                if write[KIND] != CHECKPOINT and self._rules.is_whole(write):
                    note(write[KEYS])
                    note_late(write[KEYS])

    def misses(self) -> list[Write]:
        """Return deletions for the other datacenters. Release 0.3.0 and a catch-up know a write only by the clock of
        its entry, so they keep an older one that has reached this log late, from an outbox or a hand-over."""
        return [self._rules.miss(key) for key in sorted(self._late - self._keys) if not self._rules.outlives_flush(key)]

    def flush(self, ranges: Ranges = ()) -> Write:
        self._env.note_many(len(self._keys))
        return self._rules.flush_except(self._keys, ranges)
