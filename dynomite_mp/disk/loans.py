"""Checks keys out to the helper Valkey (the workbench), and executes commands on them there.

    a command's keys --RESTORE--> workbench --its log--> the journal: so a write costs its own size, not the value's
                    records <--DUMP-- settled (written back): for a checkpoint, and to free memory in the workbench

A key stays checked out (lent) from its first such command until memory is needed. Each checkpoint also returns some
strings and hashes to the fast path. While a key is checked out, its record has one use: after a crash, the journal's
commands are applied to it (replay.py).

A script's declared keys are checked out before it starts, and any other key on first use. A large hash is checked out
only if the script needs that (script_calls.py).

The expired fields of a hash are removed before a batch or a script first uses its key (expiring_fields.py).
"""

import itertools
import re
import time
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

import msgpack  # type: ignore[import-untyped]

from dynomite_mp.disk import layout
from dynomite_mp.disk.consumers import Consumer, states_of
from dynomite_mp.disk.dump_versions import Versions
from dynomite_mp.disk.expiring_fields import ExpiringFields, carried
from dynomite_mp.disk.hash_records import as_whole, is_plain_hash, write_back
from dynomite_mp.disk.large_values import LargeValues
from dynomite_mp.disk.largest_loan import LargestLoan
from dynomite_mp.disk.layout import Record
from dynomite_mp.disk.records import Records
from dynomite_mp.disk.replayable import read_counters, replayable
from dynomite_mp.disk.string_commands import string_in
from dynomite_mp.disk.value_limit import ValueLimit, used_bytes
from dynomite_mp.disk.workbench import CLOCK, RUN_CLOCK, SELECT, UNLOGGED, Name, Workbench
from dynomite_mp.protocol.redis.mislogged import OMITTED_KEYS
from dynomite_mp.protocol.redis.replies import NULLS, elements_of, is_error, text_of
from dynomite_mp.protocol.redis.requests import request

LOAN_COST: Final = 400  # bytes that a checked-out key uses in this process
SETTLED_AT_ONCE: Final = 256
SOME: Final = 500  # keys handled in one step, while clients wait
SIZES: Final = re.compile(rb"db(\d+):keys=(\d+),expires=(\d+)(?:.*(?:subexpiry|volatile_items)=(\d+))?")
NO_FIELD: Final = -2  # from HPEXPIRETIME


class Job(NamedTuple):
    """One command for the helper Valkey."""

    requests: Sequence[bytes]
    reply_at: int
    names: Sequence[Name]
    is_write: bool
    consumers: Sequence[Consumer] = ()
    grown: Name | None = None
    """The collection to which the command adds."""
    has_fast_path: bool = False


@dataclass(slots=True)
class Loan:
    database: int
    key: bytes
    is_counted: bool = False  # its record is included in the key counts
    is_expiring: bool = False
    kind: int = layout.STRING  # also for a missing key
    is_needed: bool = False  # since the last checkpoint, by a command that has no fast path
    stored_bytes: int | None = None  # reading its record for that would copy it
    stored_fields: int | None = None
    journaled_bytes: int = 0  # since its last write-back; an estimate of its growth


class Loans:
    """Tracks the checked-out keys and executes jobs on them.

    `found` has the keys that a Replay has loaded into the helper Valkey. Jobs for one database and protocol are batched
    until `finish`.
    """

    def __init__(
        self, records: Records, bench: Workbench, versions: Versions, found: dict[bytes, Loan], limit: ValueLimit
    ) -> None:
        self._records = records
        self._bench = bench
        self._versions = versions
        self._lent: dict[bytes, Loan] = records.lent  # least recently used first
        self._lent |= found
        self._changed = dict.fromkeys(found)
        self._unrecorded: set[bytes] = set()  # changed keys that have no record yet
        self._left = 0  # changed keys that the last `settle_some` left
        self._new: list[bytes] = []
        self._jobs: list[Job] = []
        self.consumers: list[Consumer] = []  # those that the jobs use
        self._undeclared: dict[Name, bytes] = {}  # keys checked out while a script ran, with their rows
        self._counted = [[0, 0] for _ in range(layout.DATABASES)]
        self._is_measured = False
        self._used_bytes = 0
        self.has_new_functions = True  # the journal's commands may have loaded functions
        self.limit = limit
        self.large_values = LargeValues(bench)
        self.largest = LargestLoan(bench, self._lent)
        self._expiring = ExpiringFields(self.large_values.note)
        records.note_large = self.large_values.note

    @property
    def has_changes(self) -> bool:
        return bool(self._changed) or self.has_new_functions

    # ---- commands

    def add(self, job: Job) -> None:
        for name in job.names:
            self._use(name, is_needed=not job.has_fast_path)
        self.consumers += job.consumers
        self._jobs.append(job)

    def _use(self, name: Name, *, is_needed: bool = True) -> bytes:
        """Make this key the most recently used one, and return its row. The next `_lend` loads it if necessary."""
        row = self._records.row(*name)
        if (loan := self._lent.pop(row, None)) is None:
            loan = Loan(*name)
            self._new.append(row)
        self._lent[row] = loan
        loan.is_needed |= is_needed
        if row == self.largest.row:
            self.largest.was_used = True
        return row

    def finish(self, database: int, protocol: int, *, in_multi: bool = False) -> list[bytes]:
        """Execute the gathered jobs, note their writes for the journal, and return their replies.

        With `in_multi` they run at the store's time, so that a transaction sees one time in both processes.
        """
        jobs, self._is_measured = self._jobs, False
        at_ms = self._records.now_ms if in_multi else None
        refusals = self._lend(at_ms) if self._new else {}
        refused = [next(filter(None, map(refusals.get, job.names)), None) if refusals else None for job in jobs]
        if self.limit.full:
            refused = [refusal or self.limit.refusal(job.grown) for job, refusal in zip(jobs, refused, strict=True)]
        going = [job for job, refusal in zip(jobs, refused, strict=True) if refusal is None]
        requests = [one for job in going for one in job.requests]
        self.large_values.note(max(map(len, requests), default=0))  # such as a RESTORE
        self._expire_fields((name for job in going for name in job.names), at_ms)
        said = self._bench.execute(database, requests, protocol, at_ms=at_ms)
        if commands := self._bench.written():
            self._note(database, going, commands, at_ms)
        if self.consumers:
            (note := self.large_values.note)(sum(map(len, said)))
            began_ms = self._records.now_ms
            states, whole = states_of(self._bench, self.consumers, database, commands, at_ms, began_ms, note)
            for name, state in states.items():
                self._journal(database, [name], state, is_watched=False)
            self._journal_values(whole, at_ms)
        self._jobs, self._undeclared, self.consumers = [], {}, []
        replies, at = [], 0
        for job, refusal in zip(jobs, refused, strict=True):
            replies.append(refusal or said[at + job.reply_at])
            at += 0 if refusal else len(job.requests)
        return replies

    def stored_fields(self, name: Name) -> int:
        """Return the number of fields in the record of a hash, and 0 for any other key.

        The record of a checked-out key may have left the cache, so a command must not read it each time.
        """
        loan = self._lent.get(row := self._records.row(*name))
        if loan is None:
            return self._records.summary(row)[1]
        if loan.kind == layout.HASH and loan.stored_fields is None:
            loan.stored_fields = self._records.summary(row)[1]
        return loan.stored_fields or 0

    def note_dump(self, name: Name) -> None:
        if self.is_lent(name):
            self.large_values.note(self._estimated_bytes([self._records.row(*name)]))

    def _estimated_bytes(self, rows: Sequence[bytes]) -> int:
        unknown = [row for row in rows if self._lent[row].stored_bytes is None]
        for row, record in zip(unknown, self._records.get(unknown, as_stored=True), strict=True):
            self._lent[row].stored_bytes = layout.value_bytes(record)
        return sum((self._lent[row].stored_bytes or 0) + self._lent[row].journaled_bytes for row in rows)

    def is_lent(self, name: Name) -> bool:
        return self._records.row(*name) in self._lent

    def lend_to_script(self, names: Sequence[Name], *, is_needed: bool = True) -> bytes | None:
        """Check out keys for the paused script. Return an error if the helper Valkey rejects a stored value."""
        self._undeclared.update((name, self._use(name, is_needed=is_needed)) for name in names)
        refusals = self._lend() if self._new else {}
        for name in refusals:
            del self._undeclared[name]
        self._expire_fields(names)
        return next(iter(refusals.values()), None)

    def _expire_fields(self, names: Iterable[Name], at_ms: int | None = None) -> None:
        """Remove and journal the expired fields of these keys. `at_ms` is as for `_lend`."""
        for name in names if self._expiring.used_bytes else ():
            renewed = []
            while due := self._expiring.take_due(name, self._records.now_ms):
                self.large_values.note(len(due))
                renewed += self._expire_some(name, due, at_ms)
            self._expiring.track(name, renewed)

    def _expire_some(self, name: Name, due: list[bytes], at_ms: int | None) -> list[tuple[bytes, int]]:
        """Return the fields that still have a deadline."""
        database, key = name
        head = [request(CLOCK, at_ms)] if at_ms else []
        asked = [*head, SELECT[database], request(b"HPEXPIRETIME", key, b"FIELDS", len(due), *due)]
        if (said := self._bench.ask(asked)[-1]).startswith(b"-WRONGTYPE"):
            return []
        deadlines = [(field, int(one[1:])) for field, one in zip(due, elements_of(said), strict=True)]
        hidden = [field for field, deadline in deadlines if deadline == NO_FIELD]
        removal = self._remove_hidden(key, hidden) if hidden else b""
        logged = b"" if self._bench.is_paused else self._bench.written()  # the key itself may have expired
        if logged or removal:
            self._journal(database, [name], logged + removal)
        return [one for one in deadlines if one[1] > 0]

    def _remove_hidden(self, key: bytes, fields: Sequence[bytes]) -> bytes:
        """Remove expired or missing fields in the selected database. Return the command for the journal, if any.

        HDEL ignores an expired field, except in a replay. So HSET overwrites the fields first.
        """
        overwrite = request(UNLOGGED, b"HSET", key, *(word for field in fields for word in (field, b"")))
        count = request(b"HLEN", key)
        before, _, _, after = self._bench.must([count, overwrite, request(UNLOGGED, b"HDEL", key, *fields), count])
        return b"" if before == after else request(b"HDEL", key, *fields)

    def _lend(self, at_ms: int | None = None) -> dict[Name, bytes]:
        """Load the new keys into the helper Valkey. Return an error for each rejected value, which stays stored.

        With `at_ms` its clock may stop at that time, until the caller executes its transaction.
        """
        rows, self._new = self._new, []
        stored = list(zip(rows, self._records.get(rows), strict=True))
        self.large_values.note(sum(layout.value_bytes(data) for _, data in stored))
        found = [(row, Record.of(as_whole(self._records, row, data))) for row, data in stored if data]
        if not found:
            return {}
        asked = []
        for row, record in found:
            asked += [self._select(row), request(UNLOGGED, *self._versions.placing(record))]
        head = [request(CLOCK, at_ms)] if at_ms and any(record.expires_ms for _, record in found) else []
        with self._bench.accepting(max(map(len, asked))):
            said = self._bench.ask([*head, *asked])[len(head) + 1 :: 2]
        now_ms, refusals, has_expired = int(time.time() * 1000), {}, False
        for (row, record), reply in zip(found, said, strict=True):
            if is_error(reply):
                self._changed.pop(row, None)
                refusals[self._lent.pop(row).database, record.key] = b"-ERR the stored value is not taken: " + reply[1:]
            elif 0 < record.expires_ms <= now_ms and not self._has(row):  # no deletion would be logged
                has_expired = True
                write_back(self._records, row, b"")
            else:
                self._count(self._lent[row], record)
                self.largest.loaded(row, (self._lent[row].database, record.key), len(record.value))
                self.limit.lent((self._lent[row].database, record.key), len(record.value))
                if record.kind == layout.TIMED_HASH:
                    dump = self._versions.fitted(record.value)
                    self._expiring.see_value((self._lent[row].database, record.key), dump)
        if has_expired and not self._bench.is_paused:
            self._bench.written()  # it may have logged their expiry, without naming the database
        return refusals

    def _has(self, row: bytes) -> bool:
        return self._bench.must([self._select(row), request(UNLOGGED, b"EXISTS", self._lent[row].key)])[1] == b":1\r\n"

    def _select(self, row: bytes) -> bytes:
        return SELECT[self._lent[row].database]

    def _count(self, loan: Loan, record: Record | None) -> None:
        counted = self._counted[loan.database]
        counted[0] += (record is not None) - loan.is_counted
        counted[1] += bool(record and record.expires_ms) - loan.is_expiring
        loan.is_counted, loan.is_expiring = record is not None, bool(record and record.expires_ms)
        loan.kind = layout.STRING if record is None else record.kind

    def _note(self, database: int, jobs: Sequence[Job], commands: bytes, at_ms: int | None) -> None:
        """Journal the logged commands, and mark their keys as changed.

        A read also writes if it finds an expired key. Watchers are told only about keys that the log names.
        """
        commands, has_unlogged = self._bench.without_markers(commands)
        records, kept = self._records, replayable(commands)
        is_incomplete = has_unlogged or len(kept) < len(commands)
        has_removed = b"DEL\r\n" in commands or b"UNLINK\r\n" in commands
        names = dict.fromkeys(name for job in jobs if job.is_write or has_removed for name in job.names)
        if has_unlogged:
            names |= dict.fromkeys(self._undeclared)
        elif has_removed or self._undeclared or records.written is not None:
            words = set(commands.split(b"\r\n"))
            names = {
                name: None
                for name in (*names, *self._undeclared)
                if name[1] in words
                or (b"\r\n" in name[1] and name[1] in commands)
                or (is_incomplete and name[1].lower() in OMITTED_KEYS)
            }
        self.has_new_functions = self.has_new_functions or any(job.is_write and not job.names for job in jobs)
        if self._versions.is_valkey_9:
            self._expiring.see_log(database, kept)
        elif not self._versions.has_field_expiry:
            kept += read_counters(self._bench, kept, names, at_ms)
        self._journal(database, names, kept)
        for source, target in ((records.row(*one) for one in pair) for pair in carried(database, kept)):
            if source in self._lent and target in self._lent:
                growth = self._estimated_bytes([source]) - self._estimated_bytes([target])
                self._lent[target].journaled_bytes += max(growth, 0)
        if is_incomplete:
            self._journal_values(names, at_ms)

    def _journal_values(self, names: Collection[Name], at_ms: int | None) -> None:
        """Write back the keys of a batch. In a replay, their records replace the results of the batch's commands."""
        for name in names:
            self._expiring.forget(name)  # the write-back reads the deadlines again
        self._settle_at([self._records.row(*name) for name in names], at_ms or 0)

    def _journal(self, database: int, names: Collection[Name], commands: bytes, *, is_watched: bool = True) -> None:
        records = self._records
        self.limit.written(names)
        for name in names:
            self._changed[row := records.row(*name)] = None
            self._lent[row].journaled_bytes += len(commands) // len(names)
            if not self._lent[row].is_counted:
                self._unrecorded.add(row)
            if is_watched and records.written is not None:
                records.written.append(row + name[1])
        records.note(layout.NOTE_COMMANDS, msgpack.packb((database, list(names), commands)))

    # ---- back to the records

    def doubt(self, rows: Collection[bytes]) -> None:
        """Mark checked-out keys as changed, because the expiry index says that they have expired.

        An unchanged hash with expiring fields is returned instead, because the helper Valkey would keep it after its
        last field. A changed one gets a new place in the index at the next checkpoint.
        """
        self.take_back([row for row in rows if self._lent[row].kind == layout.TIMED_HASH and row not in self._changed])
        self._changed |= {row: None for row in rows if row in self._lent}

    def settle(self) -> None:
        """Write every changed key back from the helper Valkey to its record."""
        self._settle(list(self._changed))
        self._left = 0

    def settle_some(self) -> bool:
        """Write back more keys than have changed since the last call. Return whether only a few are left."""
        if len(self._changed) > SOME:
            more = max(0, len(self._changed) - self._left) if self._left else 0
            self._settle(list(itertools.islice(self._changed, SOME + more)))
            self._left = len(self._changed)
        return len(self._changed) <= SOME

    def settle_new(self, *, are_all: bool) -> None:
        """Give new keys a record: all of them, or only if there are many. Does nothing while a script is paused."""
        if not self._bench.is_paused and (are_all or len(self._unrecorded) > SOME):
            self._settle_at(list(self._unrecorded), self._records.now_ms)

    def unrecorded(self) -> dict[bytes, bytes]:
        """While a script is paused, return the checked-out keys, by row, that may exist without a record."""
        if not self._bench.is_paused:
            return {}
        declared = (self._records.row(*name) for job in self._jobs for name in job.names)
        rows = (row for row in (*self._unrecorded, *declared, *self._undeclared.values()) if row in self._lent)
        return {row: self._lent[row].key for row in rows if not self._lent[row].is_counted}

    def _settle_at(self, rows: Sequence[bytes], at_ms: int) -> None:
        """Write keys back as of that time, so that none expires within a transaction. With 0, the clock runs."""
        if rows:
            self._bench.must([request(CLOCK, at_ms)])
            self._settle(rows)
            self._bench.must([RUN_CLOCK])

    def _settle(self, rows: Sequence[bytes]) -> None:
        records = self._records
        told, records.written = records.written, None  # a write-back is no change for watchers
        for first in range(0, len(rows), SETTLED_AT_ONCE):
            part = rows[first : first + SETTLED_AT_ONCE]
            self.large_values.note(told_bytes := self._estimated_bytes(part))
            said = self._bench.must([one for row in part for one in self._reading(row)])
            self.large_values.note(sum(map(len, said)) - told_bytes)
            for row, expiry, dump in zip(part, said[1::3], said[2::3], strict=True):
                loan = self._lent[row]
                loan.stored_bytes, loan.stored_fields, loan.journaled_bytes = None, None, 0
                record = None if dump in NULLS else _record(loan.key, int(expiry[1:]), text_of(dump))
                write_back(records, row, record.packed() if record else b"")
                self._count(loan, record)
                timed = record.value if record and record.kind == layout.TIMED_HASH else b""
                self._expiring.see_value((loan.database, loan.key), timed)
                del self._changed[row]
                self._unrecorded.discard(row)
                if record is None and told is not None and self._bench.written():  # it has expired just now
                    told.append(row + loan.key)
        records.written = told
        if rows:
            self._bench.written()

    def _reading(self, row: bytes) -> tuple[bytes, ...]:
        key = self._lent[row].key
        return self._select(row), request(b"PEXPIRETIME", key), request(b"DUMP", key)

    def take_back(self, rows: Sequence[bytes]) -> None:
        self._settle([row for row in rows if row in self._changed])
        asked = []
        for row in rows:
            asked += [self._select(row), request(b"DEL", self._lent[row].key)]
            self._count(loan := self._lent.pop(row), None)
            self.limit.returned((loan.database, loan.key))
            self._expiring.forget((loan.database, loan.key))
        self._clear(asked)

    def take_all_back(self) -> None:
        self._settle_at(list(self._changed), self._records.now_ms)
        for loan in self._lent.values():
            self.limit.returned((loan.database, loan.key))
        self._lent.clear()
        self._expiring = ExpiringFields(self.large_values.note)
        self._counted = [[0, 0] for _ in range(layout.DATABASES)]
        self._clear([request(b"FLUSHALL", b"ASYNC")])

    def _clear(self, asked: Sequence[bytes]) -> None:
        if asked:
            self._bench.must(asked)
            self._bench.written()
            self._is_measured = False

    def for_fast_path(self) -> list[bytes]:
        """Return the rows of up to SOME strings, and of hashes that have needed no other path since the last call."""
        rows: list[bytes] = []
        for row, loan in self._lent.items():
            is_idle_hash = loan.kind == layout.HASH and not loan.is_needed
            if len(rows) == SOME:
                break
            if loan.kind == layout.STRING or (is_idle_hash and is_plain_hash(self._records, row)):
                rows.append(row)
            loan.is_needed = False
        return rows

    def oldest(self, *, only_unchanged: bool) -> list[bytes]:
        """Return the rows of some least recently used keys, never that of the last one used or the largest in use."""
        older = itertools.islice(self._lent, len(self._lent) - 1)
        rows = (row for row in older if row != self.largest.row and not (only_unchanged and row in self._changed))
        return list(itertools.islice(rows, min(len(self._lent) // 4 + 1, SOME)))

    def kinds(self, database: int, keys: Sequence[bytes]) -> list[bytes]:
        """Return the TYPE of each of these checked-out keys."""
        if self._bench.is_paused:
            self.lend_to_script([(database, key) for key in keys])  # TYPE removes a key that has expired
            said = self._bench.must([SELECT[database], *(request(b"TYPE", key) for key in keys)])
            return [reply[1:-2] for reply in said[1:]]
        for key in keys:
            self.add(Job((request(b"TYPE", key),), 0, ((database, key),), False))
        return [reply[1:-2] for reply in self.finish(database, 2, in_multi=True)] if keys else []

    # ---- metrics

    def used_bytes(self) -> int:
        if self._lent and not self._is_measured:
            self._used_bytes = used_bytes(self._bench)
            self._is_measured = True
        return self._used_bytes + self._expiring.used_bytes + LOAN_COST * len(self._lent) if self._lent else 0

    def tallied(self) -> list[list[int]]:
        """Return the key counts of the records, with checked-out keys counted as the helper Valkey has them."""
        tallies = self._records.tallied()
        for tally, (keys, expiring) in zip(tallies, self._counted, strict=True):
            tally[2] = tally[2] // tally[1] if tally[1] else 0
            tally[0], tally[1] = tally[0] - keys, tally[1] - expiring
        for database, keys, expiring, timed in SIZES.findall(self._bench.info(b"keyspace") if self._lent else b""):
            tally = tallies[int(database)]
            tally[0], tally[1], tally[3] = (
                tally[0] + int(keys),
                tally[1] + int(expiring),
                max(tally[3], int(timed or 0)),
            )
        return tallies


def _record(key: bytes, expires_ms: int, dump: bytes) -> Record:
    kind = layout.KIND_OF_DUMP.get(dump[0], layout.TIMED_HASH)
    value = string_in(dump) if kind == layout.STRING else dump
    assert value is not None
    return Record(kind, max(expires_ms, 0), key, value)
