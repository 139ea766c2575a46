"""One replica's copy of a shard: its datastore, its log, and how the two relate.

    datastore   the keys, and the Record, which every transaction writes with them
    log         the entries; one is appended only after the datastore has executed it and the result was checked
    Ballot      what the replica has promised in elections; synced to disk before anybody hears of it

A key is dirty when its value may not be the result of the log. A follower reloads its dirty keys from the leader, and
a new leader puts its own values of them into the log.

Invariants:
- the datastore holds the result of the log up to `clean`, and apart from dirty keys up to `log.last`;
- a stored record never claims more than that, whenever the process is killed;
- a datastore with keys and no record is UNKNOWN, and nothing is written to it.
"""

import logging
from collections.abc import Collection, Iterable, Sequence
from dataclasses import astuple, dataclass, replace
from operator import itemgetter
from typing import Any, Final, NamedTuple

from dynomite_mp.datastore.interface import Datastore, DatastoreTrouble, InterruptedRecord, Job, JournalledRecord
from dynomite_mp.protocol.log.entries import RESERVED, RESET, START, Entry, Position, Write, entry_of, pack, unpack
from dynomite_mp.protocol.log.messages import Contents
from dynomite_mp.replication.log.entry_log import EntryLog
from dynomite_mp.replication.log.ports import Disk

log = logging.getLogger("dynomite_mp.io")

FORMAT: Final = 1
ALL_KEYS: Final = RESERVED + b"*"
"""Among dirty keys: there are more, and only a full sync finds them."""
ORIGINS: Final = RESERVED + b"origins"
"""Among dirty keys: `origins` may name requests that the log does not have."""
DIRTY_KEYS_STORED: Final = 1000
PAGE_KEYS: Final = 1000
KEYS_OF: Final = itemgetter(2)  # a write
FIRST_BEHIND_KEYS: Final = 2
"""The first entry of a log that starts from existing keys. Those keys take the place of entry 1."""

Dirty = dict[bytes, int]
"""The first entry that each key does not reflect, lowest first."""


class Record(NamedTuple):
    """The stored position."""

    format: int
    log_id: int
    term: int
    seq: int
    previous: int
    """The sequence number before the transaction that wrote this record."""
    journal: Sequence[bytes]
    """The keys of that transaction. They are dirty if the log has not got its entries."""
    contents: int
    dirty: dict[bytes, int]
    origins: dict[int, int]


@dataclass(frozen=True, slots=True)
class Ballot:
    log_id: int = 0
    """Tells this log from one that was started elsewhere. 0 until an entry is known to be committed."""
    epoch: int = 0
    voted_for: str = ""
    is_member: bool = False
    """False on a new disk, until the replica knows the highest epoch that it can have voted in."""
    remembers: bool = False
    """It knows what it has acknowledged. False on a new disk and after a power failure, until it has caught up."""
    floor: Position = START
    """It has acknowledged entries up to here, whatever it holds now."""
    is_founder: bool = False
    """It voted when no replica had a position, so its keys belong to this cluster and are still to be merged."""
    unmerged_from: int = 0
    """The first entry whose replies did not wait for a majority; 0: none."""
    unmerged_origin: int = 0
    """The origin under which those entries are handed to a leader."""
    base: int = 0
    """Changes when a founder is elected before its keys are merged. A follower with another one merges again."""


class LocalCopy:
    def __init__(self, name: str, datastore: Datastore, disk: Disk, origins_most: int, has_crashed: bool) -> None:
        self.name = name
        self.datastore = datastore
        self.log = EntryLog(disk)
        self._disk = disk
        self._origins_most = origins_most
        stored = disk.load("ballot")
        self.ballot = Ballot(*_fields_of(stored, "the ballot file")[1:]) if stored else Ballot()
        self.contents = Contents.LOST
        self.dirty: Dirty = {}
        self.origins: dict[int, int] = {}  # the highest request number of each; the most recent origin last
        newest = self.log.read(self.log.last, 0)
        self.commit = entry_of(newest[0]).commit if newest else 0
        self.refusal = ""  # the datastore's last reason not to apply a write
        if has_crashed and self.ballot.remembers:
            self.promise(remembers=False)

    def promise(self, **changes: Any) -> None:
        ballot = replace(self.ballot, **changes)
        if ballot != self.ballot:
            assert ballot.epoch >= self.ballot.epoch
            self._disk.save("ballot", pack((FORMAT, *astuple(ballot))), sync=True)
            self.ballot = ballot

    def forget(self) -> None:
        """Starts anew, for a log that this replica has not been part of."""
        self.log.reset([], 0)
        self.ballot, self.commit, self.origins = Ballot(), 0, {}
        self._disk.save("ballot", pack((FORMAT, *astuple(self.ballot))), sync=True)

    # ---- what it holds

    @property
    def has_position(self) -> bool:
        return self.contents < Contents.LOST

    @property
    def clean(self) -> int:
        if self.contents >= Contents.LOST:
            return 0
        return min(next(iter(self.dirty.values())) - 1, self.log.last) if self.dirty else self.log.last

    @property
    def position(self) -> Position:
        return self.log.position_at(self.clean)

    @property
    def acknowledged(self) -> Position | None:
        return max(self.ballot.floor, self.position) if self.ballot.remembers else None

    def mark_dirty(self, keys: Iterable[bytes], seq: int) -> None:
        highest = next(reversed(self.dirty.values()), seq)
        for key in keys:
            self.dirty[key] = min(seq, self.dirty.get(key, seq))
        if seq < highest:
            self.dirty = dict(sorted(self.dirty.items(), key=lambda item: item[1]))

    def mark_lost(self, contents: Contents = Contents.LOST) -> None:
        """From now on it has no position. It still votes by what it has acknowledged."""
        self.promise(floor=max(self.ballot.floor, self.log.position_at(self.log.last)))
        self.contents, self.dirty = contents, {}

    # ---- the record

    def record(
        self, term: int, seq: int, journal: Sequence[bytes], origins: dict[int, int], dirty: Dirty | None = None
    ) -> bytes:
        """For a transaction that takes the datastore from the end of the log to `seq`."""
        fields = term, seq, min(seq, self.log.last), journal, self.contents, _stored(dirty or self.dirty), origins
        return pack((FORMAT, self.ballot.log_id, *fields))

    def save(self, remove: Sequence[bytes] = ()) -> Job[None]:
        yield from self.datastore.save(self.record(self.log.term, self.log.last, (), self.origins), remove)

    def origins_with(self, deltas: Iterable[dict[int, int]]) -> dict[int, int]:
        origins = dict(self.origins)
        for delta in deltas:
            for origin, number in delta.items():
                origins[origin] = max(number, origins.pop(origin, 0))
        if len(origins) > self._origins_most:
            for origin in [one for one in origins if one < RESET][: -self._origins_most]:
                del origins[origin]
        return origins

    def open(self) -> Job[None]:
        """Reads from the record what the datastore holds, on every new connection."""
        stored = yield from self.datastore.open()
        record = Record(*_fields_of(stored, "the stored position")) if stored else None
        if record is not None and isinstance(stored, JournalledRecord):
            record = record._replace(journal=[*(key for key in record.journal if key != ALL_KEYS), *stored.other_keys])
        is_foreign = record is not None and 0 not in (record.log_id, self.ballot.log_id)
        if record is None or (is_foreign and record.log_id != self.ballot.log_id):
            yield from self._open_without_record(is_evicted=record is None and self.datastore.evicts)
        else:
            self.contents, self.dirty, self.origins = Contents(record.contents), record.dirty, record.origins
            self.promise(log_id=record.log_id or self.ballot.log_id)
            if self.has_position:
                yield from self._meet_log(record)
                if isinstance(stored, InterruptedRecord) and ORIGINS in self.dirty:
                    # `origins` may name requests that were never executed, so this state must not lead.
                    self.contents = max(self.contents, Contents.MIXED)
            else:
                self.mark_lost(self.contents)
        self.commit = min(self.commit, self.log.last)
        if self.contents is not Contents.UNKNOWN:
            yield from self.save()

    def _open_without_record(self, *, is_evicted: bool) -> Job[None]:
        if (yield from self.has_keys()) and not (is_evicted and self.log.last):
            self.mark_lost(Contents.UNKNOWN)
        elif self.log.last:
            log.warning("shard %s: the datastore has lost its keys or its position; it needs a full sync", self.name)
            self.mark_lost()
        else:
            self.contents, self.dirty = Contents.EXACT, {}

    def has_keys(self) -> Job[bool]:
        cursor = 0
        while True:
            cursor, keys = yield from self.datastore.scan(cursor, PAGE_KEYS)
            if keys or not cursor:
                return bool(keys)

    def _meet_log(self, record: Record) -> Job[None]:
        last = self.log.last
        if record.seq <= last:
            if record.seq and self.log.term_at(record.seq) != record.term:
                self.mark_lost()
            elif record.seq < last:
                yield from self._replay(record.seq)
        elif record.previous == last or self.ballot.unmerged_from:
            # The process ended between the transaction and the log. If more is missing, the machine has failed.
            self.contents = max(self.contents, Contents.AHEAD)
            self.mark_dirty([ORIGINS, *(record.journal if record.previous == last else [ALL_KEYS])], last + 1)
        else:
            self.log.reset([(record.term, record.seq)], record.seq)
            self.mark_dirty(record.journal, record.seq + 1)

    def _replay(self, seq: int) -> Job[None]:
        """The datastore has lost its last writes, or was restored from an older copy."""
        log.warning("shard %s: the datastore is at entry %d of %d; replaying the log", self.name, seq, self.log.last)
        self.promise(floor=max(self.ballot.floor, self.log.position_at(self.log.last)))
        for page in self.log.pages(seq):
            if page[0].seq != seq + 1:
                break
            # The log has these entries, so the journal does not cover a kill before the result is checked.
            keys = (key for entry in page for key in entry.keys if key not in self.dirty)
            unchecked = dict(sorted((self.dirty | dict.fromkeys(keys, seq + 1)).items(), key=lambda item: item[1]))
            self.origins = yield from self._execute(page, unchecked)
            seq = page[-1].seq
            yield from self.datastore.save(self.record(page[-1].term, seq, (), self.origins))
        if seq < self.log.last and self.ballot.unmerged_from:
            self.mark_lost()  # the log stays, because it has entries that no other replica has
        elif seq < self.log.last:
            self.log.reset(self.log.terms, seq)

    # ---- a follower's changes

    def adopt(self, terms: Sequence[tuple[int, int]]) -> Job[None]:
        """A founder takes its own keys as the start of the leader's log. `is_founder` says that they may differ."""
        self.log.reset(terms, FIRST_BEHIND_KEYS - 1)
        self.contents = Contents.EXACT
        yield from self.save()

    def apply(self, entries: Sequence[Entry], packed: Sequence[bytes]) -> Job[None]:
        origins = yield from self._execute(entries, self.dirty)
        self.log.append(entries, packed)
        self.origins = origins

    def _execute(self, entries: Sequence[Entry], stored_dirty: Dirty) -> Job[dict[int, int]]:
        """Applies entries to the datastore, and returns the origins that include theirs."""
        if self.contents is Contents.AHEAD:
            self.contents = Contents.MIXED
        journal = [key for entry in entries for key in entry.keys]
        if any(map(_may_write_any_key, entries)):
            journal.append(ALL_KEYS)
        origins = self.origins_with(entry.origins for entry in entries)
        term, seq = entries[-1][:2]
        record = self.record(term, seq, journal, origins, stored_dirty)
        applied = yield from self.datastore.apply(entries, self.dirty, record, self.contents is Contents.LOST)
        if not applied.dirty.keys() <= self.dirty.keys():
            self.refusal = applied.refusal
            for key, since in sorted(applied.dirty.items(), key=lambda item: item[1]):
                self.mark_dirty((key,), since)
            yield from self.datastore.save(self.record(term, seq, journal, origins), applied.partial)
        return origins

    def put(self, writes: Sequence[Write], origins: dict[int, int]) -> Job[Collection[bytes]]:
        """Takes values that the leader had at the end of this log. Returns the keys that the datastore has refused."""
        keys = [write[2][0] for write in writes]
        self.mark_dirty(keys, self.log.last + 1)
        entry = Entry(self.log.term, self.log.last, 0, [(0, 0, 0, None, writes, 0)])
        record = self.record(entry.term, entry.seq, (), self.origins)
        applied = yield from self.datastore.apply([entry], (), record, False)
        self.refusal = applied.refusal
        reloaded = {*keys, ORIGINS} - applied.dirty.keys()
        left = {key: since for key, since in self.dirty.items() if key not in reloaded}
        contents = Contents.EXACT if self.has_position and not left else self.contents
        if self.has_position:  # the record first: an acknowledgement must not be ahead of it
            fields = entry.term, entry.seq, entry.seq, (), contents, _stored(left), origins
            yield from self.datastore.save(pack((FORMAT, self.ballot.log_id, *fields)))
        self.contents, self.dirty, self.origins = contents, left, origins
        return applied.dirty.keys()

    def roll_back(self, seq: int) -> Job[None]:
        """Drops the entries behind `seq`, which the leader does not have. Their keys become dirty."""
        assert seq + 1 >= self.log.first
        keys = {ORIGINS}
        for page in self.log.pages(seq):
            keys.update(key for entry in page for key in entry.keys)
            if any(map(_may_write_any_key, page)):
                keys.add(ALL_KEYS)
            yield from self.datastore.pause()
        self.contents = max(self.contents, Contents.AHEAD)
        self.mark_dirty([*keys, *(key for key, since in self.dirty.items() if since > seq)], seq + 1)
        yield from self.datastore.save(self.record(self.log.term_at(seq), seq, (), self.origins))
        self.log.truncate(seq)
        self.commit = min(self.commit, seq)

    def wipe(self) -> Job[None]:
        """Deletes the shard's keys, as the start of a full sync."""
        self.mark_lost()
        yield from self.save()
        cursor = 0
        while True:
            cursor, keys = yield from self.datastore.scan(cursor, PAGE_KEYS)
            if keys:
                yield from self.save(keys)
            if not cursor:
                return


def _may_write_any_key(entry: Entry) -> bool:
    """A flush names no key, and neither does a script whose effect is unknown."""
    return not all(all(map(KEYS_OF, operation[4])) for operation in entry.operations)


def _stored(dirty: dict[bytes, int]) -> dict[bytes, int]:
    return dirty if len(dirty) <= DIRTY_KEYS_STORED else {ALL_KEYS: next(iter(dirty.values()))}


def _fields_of(stored: bytes, what: str) -> tuple[Any, ...]:
    try:
        fields = unpack(stored)
    except ValueError:
        fields = None
    if not isinstance(fields, tuple) or not fields or fields[0] != FORMAT:
        raise DatastoreTrouble(
            f"{what} is damaged or of a later release", "run the release that wrote it, or remove it"
        )
    return fields
