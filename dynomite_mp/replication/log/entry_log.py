"""A replica's log: its entries, the term in which each was made, and the keys of the entries that it had no room for.

Invariants:
- log matching: two logs that have an entry with the same term, epoch id and sequence number are equal up to it;
- an entry that somebody needs leaves the log only when the table of changed keys has its keys. The exception is a full
  disk without other datacenters, where a missing key costs only a full sync.
"""

import logging
from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import pairwise
from operator import itemgetter
from typing import Final

from dynomite_mp.datastore.interface import ALL_KEYS as ALL_KEYS
from dynomite_mp.datastore.interface import Datastore
from dynomite_mp.protocol.log.entries import (
    EPOCH,
    FIRST_SEQ,
    KEYS,
    OVERWRITE,
    SEQ,
    SEQ_BITS,
    START,
    TERM,
    Entry,
    Position,
    Terms,
    entry_of,
)
from dynomite_mp.protocol.log.messages import Role, role_of
from dynomite_mp.protocol.log.slices import Writes, as_writes
from dynomite_mp.replication.datacenters.marks import FLOOR_KEY, Marks, marked_keys, note_marks
from dynomite_mp.replication.log.change_table import ChangeTable, request_rows
from dynomite_mp.replication.log.checked_records import entries_in
from dynomite_mp.replication.log.checkpointed_overwrites import BLIND_REPLY as BLIND_REPLY
from dynomite_mp.replication.log.checkpointed_overwrites import Overwritten, in_reply
from dynomite_mp.replication.log.checksums import sealed, unsealed
from dynomite_mp.replication.log.election import FENCE_EPOCHS
from dynomite_mp.replication.log.ports import Change, Disk
from dynomite_mp.replication.log.rebased_changes import REBASE_KEY

log = logging.getLogger("dynomite_mp.io")

TERMS_KEPT: Final = 64
READ_BYTES: Final = 256 << 10
COMPACTED_BYTES: Final = 64 << 10  # between two requests
INDEXED_BYTES: Final = 32 << 10  # of one read by `index_slice`
INDEXED_READS_MOST: Final = 4
UNLIMITED: Final = 1 << 62
KEYS_OF: Final = itemgetter(KEYS)


def may_write_any_key(entry: Entry) -> bool:
    """Return whether an entry may write keys that it does not name. A flush names no key, and neither does a script
    whose effect is unknown."""
    for _, _, _, _, writes, _ in entry.operations:
        if writes.has_keyless if type(writes) is Writes else not all(map(KEYS_OF, writes)):
            return True
    return False


def overwrites_in(entries: Sequence[Entry]) -> list[Overwritten]:
    found: list[Overwritten] = []
    for entry in entries:
        for origin, _, timestamp, reply, writes, _ in entry.operations:
            if timestamp and (keys := as_writes(writes).keys_of(OVERWRITE)):
                found.append((origin, timestamp, reply == BLIND_REPLY, keys))
            elif not origin:
                found += in_reply(reply)
    return found


def shared_through(terms: Sequence[tuple[int, int]], seen: Position) -> int:
    """Return the last entry of a log with these terms that can have been committed at that position.

    If the log has neither that epoch nor an ordinary election across it, the replicas may have forgotten it. A lower
    epoch that was reached by a skip may then be the later one.
    """
    epoch, seq = seen
    elections = list(pairwise([0, *[term for term, _ in terms if role_of(term) is Role.LEADER]]))
    if not [won for old, won in elections if epoch == won or old < epoch < won < old + FENCE_EPOCHS]:
        epoch = min([epoch] + [old for old, won in elections if won >= old + FENCE_EPOCHS])
    for term, first in reversed(terms):
        if role_of(term) is Role.LEADER and term <= epoch:
            return seq
        seq = min(seq, first - 1)
    return seq if len(terms) < TERMS_KEPT else 0  # an older term may have used that number again


class EntryLog:
    """`was_damaged`: at the start, the files did not have all that had been written to them. `was_emptied`: they
    had lost all their entries.

    `epoch_ids` has the random number that each epoch's winner has drawn. A majority whose disks were rolled back
    unnoticed elects a leader for the same epoch again, and only the id tells the two apart. An epoch has no id if it is
    from release 0.3.0 or from a topology change, or if the file was lost. It then matches any epoch with its number."""

    def __init__(self, disk: Disk, datastore: Datastore | None = None) -> None:
        self._disk = disk
        self._records = disk.records("entries")
        self.changes = ChangeTable(disk.changes(), datastore)
        self.last = self._records.last  # an attribute, because it is read dozens of times for each entry
        self._first_with_room = self._appended_bytes = self._unsliced_bytes = 0
        self._table_bytes = UNLIMITED
        self.detached: EntryLog | None = None  # reads the entries that are still in the files
        self.is_pinned = False  # its entries are being saved, so a full disk removes none
        stored = unsealed(disk.load("terms"))
        rows = [(*row, 0)[:3] for row in stored or ()]  # release 0.3.0 stored no ids
        self.terms: Terms = [(term, first) for term, first, _ in rows if first <= self.last]
        self.epoch_ids: dict[int, int] = {term: own for term, first, own in rows if own and first <= self.last}
        newest = self.read(self.last, 0)
        self.was_emptied = bool(stored and not self.last)
        self.was_damaged = self._records.was_damaged or self.was_emptied
        if self.last and (not self.terms or (newest and entry_of(newest[0]).term != self.term)):
            self.was_damaged = True
            self._find_terms()

    def announce_reads(self, note_large: Callable[[int], None]) -> None:
        """Call `note_large` before each read. A leader that reads a large entry would otherwise be replaced, and its
        successor would read the same entry."""
        self._records.before_read = note_large

    def _find_terms(self) -> None:
        """Read the terms from the entries, because their file is damaged or outdated."""

        def term_of(seq: int) -> int:
            return next((entry_of(packed).term for packed in self.read(seq, 0)), 0)

        while True:
            first = seq = self.first
            found: Terms = []
            while seq <= self.last:
                found.append((term_of(seq), seq))
                rest = range(seq, self.last + 1)
                seq += bisect_left(rest, True, 1, key=lambda one: term_of(one) != found[-1][TERM])
            if first == self.first:  # else a damaged entry has shortened the log meanwhile
                break
        if found:
            self.terms, self.epoch_ids = found, {}
            with suppress(OSError):  # on a full disk, the next start finds them again
                self._save(found)
        else:
            self.reset([], 0)

    @property
    def first(self) -> int:
        return self._records.first if self.detached is None else self.last + 1

    @property
    def term(self) -> int:
        return self.terms[-1][TERM] if self.terms else 0

    def term_at(self, seq: int) -> int:
        for term, first in reversed(self.terms):
            if first <= seq:
                return term
        return 0

    def last_terms(self, own: int) -> Terms:
        """Return Status.terms for the leader of term `own`, which may have made no entry yet."""
        return self.terms[-TERMS_KEPT:] + ([] if self.term == own else [(own, self.last + 1)])

    def position_at(self, seq: int) -> Position:
        """Return the position of the last entry up to `seq` that an elected leader made. Entries of isolated leaders do
        not count."""
        for term, first in reversed(self.terms):
            if first <= seq:
                if role_of(term) is Role.LEADER:
                    return term, seq
                seq = first - 1
        return START

    def number_of(self, seq: int) -> int:
        """Return the entry's number for other datacenters. It rises even if a sequence number is used again."""
        return self.position_at(seq)[EPOCH] << SEQ_BITS | seq

    def highest_number_of(self, seq: int) -> int:
        """Return at least the number of an entry that the log may have dropped. If the file of the terms was lost, the
        epochs before the first entry are unknown. A lower number would claim that a datacenter has their writes."""
        if not (self.terms and 0 < seq < self.terms[0][FIRST_SEQ]):
            return self.number_of(seq)
        return next((term for term, _ in self.terms if role_of(term) is Role.LEADER), 0) << SEQ_BITS | seq

    def common(self, terms: Sequence[tuple[int, int]], last: int, epoch_ids: Mapping[int, int]) -> int:
        """Return the last entry that this log shares with another."""
        theirs, ours = _ends(terms, last), _ends(self.terms, self.last)
        shared = (term for term in reversed(ours) if term in theirs and self.is_same_epoch(term, epoch_ids))
        return next((min(ours[term], theirs[term]) for term in shared), 0)

    def is_same_epoch(self, term: int, epoch_ids: Mapping[int, int]) -> bool:
        return term not in epoch_ids or self.epoch_ids.get(term) in (None, epoch_ids[term])

    def take_epoch_ids(self, epoch_ids: Mapping[int, int]) -> None:
        """Take the ids of a log that continues this one. Each is stored with the first entry of its epoch."""
        own = {term: self.epoch_ids[term] for term, _ in self.terms if term in self.epoch_ids}
        self.epoch_ids = {**epoch_ids, **own}
        if any(term in epoch_ids and term not in own for term, _ in self.terms):
            self._save(self.terms)

    def check_room(self) -> None:
        """Raise OSError unless the entries of another transaction can be appended."""
        self._records.append(())

    def append(self, entries: Sequence[Entry], packed: Sequence[bytes]) -> None:
        assert entries[0].seq == self.last + 1 and entries[-1].seq == self.last + len(entries)
        assert len(entries) == len(packed) and self.detached is None
        terms = self.terms
        for entry in entries:
            if not terms or entry.term != terms[-1][TERM]:
                terms = [*terms, (entry.term, entry.seq)]
        if terms is not self.terms:
            self._save(terms)
        self._records.append(packed)
        self.terms, self.last = terms, self._records.last
        size_bytes = sum(map(len, packed))
        self._appended_bytes = self._appended_bytes + size_bytes if self._first_with_room else 0
        self._unsliced_bytes += size_bytes

    def read(self, seq: int, size_bytes: int = READ_BYTES) -> list[bytes]:
        """Return packed entries from `seq` on; none if the log no longer has that one. A damaged entry moves
        `first`."""
        return entries_in(self._records.read(seq, size_bytes)) if self.first <= seq <= self.last else []

    def as_stored(self, seq: int) -> bytes:
        """Return the entry with its checksum of a record (checked_records.py); nothing if it is gone or damaged."""
        return b"".join(self._records.peek(seq, 0)) if self.first <= seq <= self.last else b""

    def pages(self, after: int, border: int = 0) -> Iterator[list[Entry]]:
        """Return the entries behind `after` that the log still has, a few at a time. Damage leaves a gap between two
        pages. No page goes on behind the entry `border`."""
        while (seq := max(after + 1, self.first)) <= self.last:
            if page := [entry_of(one) for one in self.read(seq)[: border + 1 - seq if seq <= border else None]]:
                after = page[-1].seq
                yield page

    def peeked_pages(self, after: int) -> Iterator[list[Entry]]:
        """Like `pages`, but the entries before a damaged one stay readable. An empty page stands for skipped ones."""
        step = 1
        while (seq := max(after + 1, self.first)) <= self.last:
            page = [entry_of(one) for one in entries_in(self._records.peek(seq, READ_BYTES))]
            after, step = (page[-1].seq, 1) if page else (seq + step - 1, 2 * step)
            yield page

    def began_us(self) -> int:
        """Return when the first elected leader began, or 0. Every leader finds the same time, so it names the log."""
        entries = (one for page in self.pages(0) for one in page)
        return next((one.clock for one in entries if role_of(one.term) is Role.LEADER and one.clock), 0)

    def truncate(self, last: int) -> None:
        assert last <= self.last and self.detached is None
        if self.changes.span.through > last:
            self.changes.reset(0)
        self._cut(self._records.truncate, last)
        self.terms = [(term, first) for term, first in self.terms if first <= last]
        self._save(self.terms)

    def reset(self, terms: Sequence[tuple[int, int]], last: int, epoch_ids: Mapping[int, int] = {}) -> None:
        """Drop all entries and continue behind `last`."""
        self.changes.reset(0)
        self.epoch_ids = dict(epoch_ids)
        self._drop_entries(terms, last)

    def detach(self, last: int) -> None:
        """Like `reset`, but the files keep their entries until the next reset; see lost_writes.py."""
        self.changes.reset(0)
        whole = self.detached = EntryLog.__new__(EntryLog)
        whole._records, whole.terms, whole.last, whole.detached = self._records, self.terms, self.last, None
        whole.epoch_ids = self.epoch_ids
        self.terms, self.last, self._first_with_room = [one for one in self.terms if one[FIRST_SEQ] <= last], last, 0

    def drop_detached(self) -> None:
        if self.detached is not None:
            self.reset(self.terms, self.last, self.epoch_ids)

    def attach(self) -> None:
        if self.detached is not None:
            self.terms, self.last, self.detached = self.detached.terms, self.detached.last, None

    def rebase(
        self, term: int, *, keeps_table: bool, has_remote: bool, reached: Position = START, least: int = 0
    ) -> None:
        """Drop all entries, and skip one of that term, which stands for unknown writes of any key. Those writes were
        never acknowledged, so they get no timestamp, and no late write loses to them.

        That entry follows `reached`, if the log has lost its end up to there. Its number is at least `least`."""
        terms, last = self.terms, max(self.last, reached[SEQ])
        if last > self.last and reached[TERM] != self.term:  # behind a gap, the earlier terms have no known end
            terms = [*(terms if last == self.last + 1 else ()), reached]
        seq, flush = max(last + 1, least), self.changes.get([ALL_KEYS]).get(ALL_KEYS)
        if keeps_table and self.changes.span.through == self.last:
            rows = {ALL_KEYS: Change(seq, flush.timestamp if flush else 0)}
            self.changes.add(seq, rows | ({REBASE_KEY: Change(seq, 0)} if has_remote else {}))
        else:
            self.changes.reset(0)
        self._drop_entries([*terms, (term, last + 1)], seq)

    def _drop_entries(self, terms: Sequence[tuple[int, int]], last: int) -> None:
        self._cut(self._records.reset, 0)
        self.terms = [(term, first) for term, first in terms if first <= last]
        self._save(self.terms)
        self._cut(self._records.reset, last)

    def _cut(self, action: Callable[[int], None], last: int) -> None:
        self._first_with_room, self.detached = 0, None
        try:
            action(last)
        finally:  # it may have failed half-way
            self.last = self._records.last

    def trim(self, keep_from: int, least_bytes: int, most_bytes: int) -> None:
        """Remove the entries that nobody needs. Those beyond `most_bytes` are left to `compact`."""
        if self.detached is not None:
            return
        self.is_pinned = False
        self._records.trim(keep_from, least_bytes, UNLIMITED)
        self._first_with_room, self._table_bytes = self._records.first_within(most_bytes), most_bytes
        after, through = self.changes.stored.span
        if after < through < keep_from:
            self.changes.reset(0)
        terms = self.terms
        oldest = min(self.first, after if after < through else UNLIMITED)
        while len(terms) > TERMS_KEPT and terms[1][FIRST_SEQ] < oldest and Role.LEADER in map(role_of, dict(terms[1:])):
            del terms[0]

    def compact(self, delays_requests: bool) -> None:
        """Replace a few entries that have no room by their keys. Called for each entry, it keeps up with any load.
        While requests wait, it works only twice as fast as the log grows."""
        if not self._first_with_room or (delays_requests and self._appended_bytes < COMPACTED_BYTES // 2):
            return
        size_bytes, self._appended_bytes = min(max(2 * self._appended_bytes, COMPACTED_BYTES), READ_BYTES), 0
        if self.index(self._first_with_room - 1, size_bytes):
            self._records.trim(self._first_with_room, 0, UNLIMITED)
            self._first_with_room = 0

    def make_room(self, keep_from: int, most_bytes: int, *, keeps_keys: bool = False) -> None:
        """Remove entries that have no room on a full disk. `keeps_keys`: each call removes only a few, whose keys it
        has put into the table. It raises OSError if the table has no room either."""
        if self.detached is not None or self.is_pinned:
            return
        first = min(keep_from, self._records.first_within(most_bytes))
        if keeps_keys and not any(self.index(first - 1) for _ in range(INDEXED_READS_MOST)):
            first = self.changes.span.through + 1
        self._records.trim(first, 0, UNLIMITED)
        if not keeps_keys and self.changes.span.through < self.first - 1:
            self.changes.reset(0)

    # ---- the table of changed keys

    def index(self, until: int, size_bytes: int = READ_BYTES) -> bool:
        """Add the keys of a few more entries to the table. Return whether it has all up to `until`."""
        changes = self.changes
        if until < self.first:
            return True
        if changes.span.through < self.first - 1 or changes.span.through > self.last:
            changes.reset(self.first - 1)
        elif changes.size_bytes > self._table_bytes:
            log.error("the table of changed keys exceeds hint_log_bytes_max, and starts anew")
            changes.reset(changes.span.through)
        packed = self.read(changes.span.through + 1, size_bytes) if changes.span.through < until else []
        if page := [entry_of(one) for one in packed]:
            span, rows = changes.span, changes.rows_of(page)
            rows = self._with_marks(page, rows) if page[-1].clock else rows
            rows |= request_rows(page)
            if span == changes.span:  # else the table was found damaged, and has lost the earlier entries
                changes.add(page[-1].seq, rows)
        return changes.span.through >= until

    def index_slice(self) -> bool:
        """Index the whole log, like `index`, in slices that fit between two turns of the clients. A slice grows with
        the bytes that were appended since the last one, so that the index gains on the log."""
        reads, self._unsliced_bytes = 1 + 2 * self._unsliced_bytes // INDEXED_BYTES, 0
        return any(self.index(self.last, INDEXED_BYTES) for _ in range(min(reads, INDEXED_READS_MOST)))

    def index_recent(self, most_bytes: int) -> bool:
        """Index the whole log, like `index`. If more than `most_bytes` are left to read, the older entries are
        removed."""
        through = self.changes.span.through
        if self.first <= self.last and through + 1 < (first := self._records.first_within(most_bytes)):
            self._records.trim(first, 0, UNLIMITED)
        return self.index(self.last)

    def _with_marks(self, page: Sequence[Entry], rows: dict[bytes, Change]) -> dict[bytes, Change]:
        """Add the keys' marks to the rows. Only with several datacenters do entries have clocks."""
        keys = marked_keys(page).union(rows)
        stored = self.changes.get(keys)
        marks = {key: Marks.unpacked(stored[key].marks if key in stored else b"") for key in keys}
        for entry in map(self.changes.as_overwrites, page):
            for key in marked_keys((entry,)):
                marks[key].note_entry(entry.seq, self.first)
            for key in note_marks(entry, self.number_of(entry.seq), marks, self.changes.replaces).difference(rows):
                rows[key] = stored.get(key, Change(0, 0))
        rows = {key: row._replace(marks=marks[key].packed) for key, row in rows.items()}
        if self.changes.span.after == self.changes.span.through:
            first = self.changes.get([FLOOR_KEY]).get(FLOOR_KEY, Change(0, page[0].clock))  # a rebase keeps older rows
            rows[FLOOR_KEY] = Change(0, first.timestamp, Marks(contains=page[0].seen).packed)
        return rows

    @property
    def known_after(self) -> int:
        """The table and the entries together name the keys of all writes behind this entry."""
        return self._named_after(*self.changes.span)

    @property
    def indexed_after(self) -> int:
        """Like `known_after`, for a reader of the table alone. A table that has overflowed can begin inside the log."""
        after, through = self.changes.span
        return max(self.known_after, after if through <= self.last else 0)

    @property
    def acknowledged_after(self) -> int:
        """Like `known_after`, but only for acknowledged writes. A rebase hides none of those."""
        return self._named_after(*self.changes.stored.span)

    def _named_after(self, after: int, through: int) -> int:
        return min(after, self.first - 1) if through + 1 >= self.first else self.first - 1

    def saved_origins(self) -> tuple[int, dict[int, int]] | None:
        """Return an entry and the origins behind it, if the log still has all later entries."""
        term, seq, origins = unsealed(self._disk.load("origins")) or (0, -1, {})
        return (seq, origins) if self.first - 1 <= seq <= self.last and self.term_at(seq) == term else None

    def save_origins(self, origins: dict[int, int]) -> None:
        """Keep a copy of the origins behind the last entry, unless the newer half of the log has one. See rebase.py."""
        seq, _ = self.saved_origins() or (-1, {})
        if seq < (max(self.first, self._first_with_room) + self.last) // 2:
            with suppress(OSError):  # a full disk is reported when an entry is appended
                self._disk.save("origins", sealed((self.term, self.last, origins)), sync=False)

    def _save(self, terms: Terms) -> None:
        rows = [(term, first, self.epoch_ids.get(term, 0)) for term, first in terms]
        self._disk.save("terms", sealed(rows), sync=False)


def _ends(terms: Sequence[tuple[int, int]], last: int) -> dict[int, int]:
    ends = [*(first - 1 for _, first in terms[1:]), last]
    return {term: end for (term, _), end in zip(terms, ends, strict=False)}
