"""One replica's copy of a shard: its datastore, its log, and how the two relate.

    datastore   the keys, and the Record, which every transaction writes with them
    log         the entries; one is appended only after the datastore has executed it and the result was checked
    Ballot      what the replica has promised in elections; synced to disk before anybody hears of it

A key is dirty when its value may not be the result of the log. A follower reloads its dirty keys from the leader, and
a new leader puts its own values of them into the log.

Invariants:
- the datastore holds the result of the log up to `clean`, and apart from dirty keys up to `log.last`;
- a stored record never claims more than that, whenever the process is killed and whichever later records are lost;
- a dirty key holds a value that some leader had, or none, unless it is unconfirmed or the contents are MIXED;
- a replica that may have forgotten what it has acknowledged says so, and still keeps the position that it can verify;
- keys are UNKNOWN only if neither the record nor the files show that they are of this log. Nothing is written to them.
"""

import logging
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

from dynomite_mp.datastore.interface import FUNCTIONS, Datastore, DatastoreTrouble, InterruptedRecord, Job
from dynomite_mp.protocol.log.entries import KEYS, RESERVED, RESET, START, TERM, Entry, Position, Write, entry_of
from dynomite_mp.protocol.log.messages import Contents, Decision, Remains, Role, role_of
from dynomite_mp.protocol.log.packing import with_checksum
from dynomite_mp.protocol.log.slices import Strings
from dynomite_mp.replication.datacenters.missing_values import MissingValues
from dynomite_mp.replication.log.checked_records import CHECKSUM_BYTES, CONFIRMS, UNCHECKED, unconfirmed_names
from dynomite_mp.replication.log.checkpointed_overwrites import Overwritten, last_of_each_key
from dynomite_mp.replication.log.checksums import sealed, unsealed
from dynomite_mp.replication.log.election import PRIOR_KEYS
from dynomite_mp.replication.log.entry_log import ALL_KEYS, UNLIMITED, EntryLog, may_write_any_key, overwrites_in
from dynomite_mp.replication.log.expired_keys import joined_doubts
from dynomite_mp.replication.log.later_logs import LaterLogs
from dynomite_mp.replication.log.linked_keys import linked_keys, with_results
from dynomite_mp.replication.log.partial_reloads import PartialReloads
from dynomite_mp.replication.log.ports import Disk
from dynomite_mp.replication.log.resume import resume
from dynomite_mp.replication.log.stored_state import (
    FORMAT,
    ORIGINS,
    Ballot,
    load_ballot,
    lowest_first,
    record_in,
    without_keys,
)
from dynomite_mp.replication.log.stray_journal import with_journal
from dynomite_mp.replication.pager import in_transactions, may_be_partial

log = logging.getLogger("dynomite_mp.io")

EXPIRED: Final = RESERVED + b"expired:"
"""Among an entry's keys, before a time: the leader may be missing keys with deadlines up to then; its keys count."""
DIRTY_KEYS_STORED: Final = 1000
PAGE_KEYS: Final = 1000
CLOCK_NOTE_MS: Final = 1000  # each note is synced
LEADER, AHEAD, LOST = Role.LEADER, Contents.AHEAD, Contents.LOST  # each entry needs them

Dirty = dict[bytes, int]  # the first entry that each key does not reflect, lowest first


class LocalCopy:
    def __init__(self, name: str, datastore: Datastore, disk: Disk, origins_most: int, has_crashed: bool) -> None:
        self.name, self.datastore, self._cache = name, datastore, datastore.flush_rules
        self.log = EntryLog(disk, datastore)
        self._disk, self.scratch = disk, disk.scratch
        self._later_logs = LaterLogs(name, datastore)
        self._origins_most = origins_most
        self.contents, self._remains, self.ahead = Contents.LOST, Remains.NOTHING, START
        self.dirty: Dirty = {}
        self.unconfirmed: set[bytes] = set()  # counts only for dirty keys; see checked_records.py
        self.partial = PartialReloads(datastore)
        self.unlogged: list[Overwritten] = []  # executed by the datastore, and not in the log
        self.origins: dict[int, int] = {}  # the highest request number of each; the most recent origin last
        self.missing = MissingValues()
        newest = self.log.read(self.log.last, 0)
        self.commit = entry_of(newest[0]).commit if newest else 0
        self.refusal = ""  # the datastore's last reason not to apply a write
        self.clock_ms = self.expired_ms = 0  # see Record
        self.cluster: bytes | None = None  # see Record
        self.expiry_doubts = 0  # counts the reasons for `expired_ms`
        self.expires_early = 0  # at the last reading of the datastore's clock, so a reload would be in vain
        self.other_shards: Collection[str] = ()  # of its datacenter, which this node has no replica of
        self.before_replay: Callable[[Sequence[Entry]], Job[None]] = lambda _: datastore.pause()  # if not committed
        self.on_strays: Callable[[Sequence[bytes]], None] = lambda _: None  # of a journal; see strays.py
        self.carried: list[bytes] = []  # every record's journal gets these
        self.has_moved_keys = False  # an entry has moved keys that it does not name
        self._loaded = load_ballot(name, disk, self.log, self.commit)
        self.ballot = self._loaded.after_cut(self.log.term, self.log.last)
        self._address = unsealed(disk.load("datastore"))  # of the datastore that has last taken a record
        self._is_claimed = self._has_read_record = False
        self.can_promise = True  # the last write of the ballot has succeeded
        if has_crashed or self.log.was_damaged:
            self.doubt("the machine or its disk has failed" if has_crashed else "its log is damaged")
        self.was_copied = disk.is_copy  # at this start
        if disk.is_copy:  # the original may since have voted, handed over entries, and seen a decision end
            self.doubt("its files are copies")
            self._lower(is_member=False, decision=Decision(), unmerged_origin=0, copied=(self.log.term, self.log.last))
        with suppress(OSError):  # on a full disk, the host tries again before the first job
            self.claim()

    def claim(self) -> None:
        """Store the doubts of this start, and then mark the files as this replica's own. Raise OSError."""
        if not self._is_claimed:
            if self.ballot != self._loaded:
                self.store_ballot(self.ballot)
            self._disk.claim()
            self._is_claimed = True

    def doubt(self, why: str) -> None:
        if self.ballot.remembers:
            log.warning("shard %s: %s, so this replica counts in no clean election until it catches up", self.name, why)
            self._lower(remembers=False)

    def _lower(self, **changes: Any) -> None:
        """Claim less than the stored ballot. That is safe to tell before `claim` has stored it."""
        if self._is_claimed:
            self.promise(**changes)
        else:
            self.ballot = replace(self.ballot, **changes)

    def promise(self, **changes: Any) -> None:
        ballot = replace(self.ballot, **changes)
        if ballot != self.ballot:
            assert ballot.epoch >= self.ballot.epoch
            self.store_ballot(ballot)

    def store_ballot(self, ballot: Ballot) -> None:
        self.can_promise = False
        self._disk.save("ballot", ballot.stored(), sync=True)
        self.ballot, self.can_promise = ballot, True

    def forget(self) -> None:
        """Start anew, for a log that this replica has not been part of."""
        assert self.contents is Contents.LOST and not self.remains
        self.log.reset([], 0)
        self.ballot, self.commit, self.origins = Ballot(may_be_outdated=self.ballot.may_be_outdated), 0, {}
        self.store_ballot(self.ballot)

    # ---- what it holds

    @property
    def has_position(self) -> bool:
        return self.contents < LOST

    @property
    def misses_evicted_keys(self) -> bool:
        """Whether keys may be missing, although clients may now rely on all of them."""
        return self.ballot.may_have_evicted and not self.datastore.evicts

    @property
    def may_miss_keys(self) -> bool:
        """Such a replica answers no reads, and leads only until a follower can take over."""
        return bool(self.expired_ms) or self.misses_evicted_keys

    @property
    def clean(self) -> int:
        if self.contents >= LOST:
            return 0
        return min(next(iter(self.dirty.values())) - 1, self.log.last) if self.dirty else self.log.last

    @property
    def position(self) -> Position:
        return self.log.position_at(self.clean)

    @property
    def likely(self) -> Position:
        """See Status."""
        if not (self.dirty and self.has_position):
            return self.ahead if self.remains is Remains.KEYS else START
        trusted = () if self.contents is Contents.MIXED else self.unconfirmed
        wrong = next((since for key, since in self.dirty.items() if key not in trusted), UNLIMITED)
        ahead = START if self.contents is Contents.EXACT else self.ahead
        return max(self.log.position_at(min(wrong - 1, self.log.last)), ahead)

    @property
    def acknowledged(self) -> Position | None:
        """Until the record has been read, the replica may have acknowledged every entry of its log."""
        is_known = self._has_read_record or self.ballot.is_partly_synced
        position = self.position if is_known else self.log.position_at(self.log.last)
        return max(self.ballot.floor, position) if self.ballot.remembers else None

    @property
    def remains(self) -> Remains:
        return self._remains if self.contents is Contents.LOST else Remains.NOTHING

    @property
    def reach(self) -> Position:
        """The datastore may have the writes up to here, although its position is lower or unknown."""
        if self.remains is Remains.PART:
            return max(self.ballot.floor, self.log.position_at(self.log.first - 1))
        if not self.has_position:
            return self.likely if self.likely > START else self.ballot.floor if self.remains else START
        is_ahead = self.contents is Contents.AHEAD or role_of(self.log.term) is Role.ISOLATED_LEADER
        return max(self.log.position_at(self.log.last) if self.dirty else START, self.ahead if is_ahead else START)

    def mark_dirty(self, keys: Iterable[bytes], seq: int) -> None:
        highest = next(reversed(self.dirty.values()), seq)
        for key in keys:
            self.dirty[key] = min(seq, self.dirty.get(key, seq))
            self.unconfirmed.discard(key)
            self.partial.fields.pop(key, None)
        if seq < highest:
            self.dirty = lowest_first(self.dirty)

    def mark_unconfirmed(self, keys: Collection[bytes], seq: int) -> None:
        """Mark keys as dirty although their values are probably right. A cache may miss writes, so it skips theirs."""
        unconfirmed = [key for key in keys if key in self.unconfirmed or key not in self.dirty]
        self.mark_dirty(keys, seq)
        self.unconfirmed.update(() if self._cache else unconfirmed)

    def mark_lost(self, remains: Remains, contents: Contents = Contents.LOST, reached: Position = START) -> None:
        """Discard the replica's position. It still votes by what it has acknowledged. `reached`: see Record.ahead."""
        self.raise_floor()
        self.contents, self._remains, self.dirty, self.ahead = contents, remains, {}, reached
        self.missing = MissingValues()

    def raise_floor(self) -> None:
        if not self.remains:  # the entries of a sync were never acknowledged
            self.promise(floor=max(self.ballot.floor, self.log.position_at(self.log.last)))

    def note_early_expiry(self, until_ms: int) -> None:
        self.expired_ms, self.expiry_doubts = joined_doubts(self.expired_ms, until_ms), self.expiry_doubts + 1

    def read_datastore_clock(self, skew_ms: int, *, is_repeated: bool = False) -> Job[None]:
        """Check the datastore's clock. If `is_repeated`, only a newly wrong one is a doubt, so a copy can go on."""
        before, self.expires_early = self.expires_early, (yield from self.datastore.may_expire_early(skew_ms))
        if self.expires_early and not (before >= self.expires_early and is_repeated):
            self.note_early_expiry(self.expires_early)
            yield from self.save()

    # ---- the record

    def record(
        self, term: int, seq: int, journal: Sequence[bytes], origins: dict[int, int], dirty: Dirty | None = None,
        overwrites: Sequence[Overwritten] = (),
    ) -> bytes:  # fmt: skip
        """Build the record for a transaction that takes the datastore from the end of the log to `seq`."""
        return self._record(term, seq, journal, self.contents, dirty or self.dirty, origins, overwrites)

    def _record(
        self, term: int, seq: int, journal: Sequence[bytes], contents: Contents, dirty: Dirty, origins: dict[int, int],
        overwrites: Sequence[Overwritten] = (),
    ) -> bytes:  # fmt: skip
        is_final = role_of(term) is LEADER or contents >= LOST  # the log says nothing about keys without a position
        ahead = self.ahead if is_final else max(self.ahead, self.log.position_at(seq))
        base = -1 if self.ballot.has_prior_keys else self.ballot.base
        journal = [*journal, *self.carried] if self.carried else journal
        if dirty and self.unconfirmed:
            journal = [*journal, *unconfirmed_names(self.unconfirmed, dirty, _stored(dirty))]
        stored = with_checksum((
            FORMAT, self.ballot.log_id, term, seq, min(seq, self.log.last), journal, contents, _stored(dirty), origins,
            self._remains, ahead, self.clock_ms, self.expired_ms, base, self.ballot.may_have_evicted,
            self.ballot.clock_ms, self.log.term if seq > self.log.last else term, self.cluster, self.missing.keys,
            [*self.unlogged, *overwrites] if self.unlogged else overwrites, self.datastore.link(),
        ))  # fmt: skip
        return without_keys(stored) if self._cache and len(stored) > self._cache.record_bytes_most else stored

    def save(self, remove: Sequence[bytes] = ()) -> Job[None]:
        yield from self.datastore.save(self.record(self.log.term, self.log.last, (), self.origins), remove)
        self.promise(is_partly_synced=self.remains is Remains.PART)
        if self.datastore.address and self._address != (self.datastore.address,):
            with suppress(OSError):  # a full disk is reported when an entry is appended
                self._disk.save("datastore", sealed((self.datastore.address,)), sync=True)
                self._address = (self.datastore.address,)

    def note_jump(self, highest_ms: int) -> None:
        """Store a clock jump in the ballot for good: a datastore can keep early expiries and lose later records."""
        self.promise(clock_ms=max(self.ballot.clock_ms + 1, highest_ms))

    def note_unstored_clock(self, reading_ms: int) -> None:
        """Store a clock reading. A replica whose disk is full stores neither a record nor a ballot. Its datastore still
        expires keys, and the last block of its file has room for that. Raise OSError."""
        if reading_ms > self._disk.noted_clock_ms + CLOCK_NOTE_MS:
            self._disk.note_clock(reading_ms)

    def origins_with(self, deltas: Iterable[dict[int, int]]) -> dict[int, int]:
        origins = dict(self.origins)
        for delta in deltas:
            for origin, number in delta.items():
                origins[origin] = max(number, origins.pop(origin, 0))
        if len(origins) > self._origins_most:
            for origin in [one for one in origins if one < RESET][: -self._origins_most]:
                del origins[origin]
        return origins

    def open(self, latest_ms: int, *, has_prior_keys: bool) -> Job[None]:
        """Read from the record what the datastore holds, on every new connection. No clock that is right shows more
        than `latest_ms`. `has_prior_keys`: see Limits. A scan for later logs would prolong the pause of that switch."""
        if (noted_ms := self._disk.noted_clock_ms) > latest_ms:  # from a full disk, or from the datastore's start
            self.note_jump(noted_ms)
            self._disk.note_clock(0)
        record = record_in(stored := (yield from self.datastore.open()))
        has_own_files = self.ballot.log_id and (self.log.last or self.ballot.remembers)  # a peer can supply the id
        if not (has_prior_keys or (record and has_own_files)):
            yield from self._later_logs.require_none()
        if record is not None:
            record = with_journal(record, stored, self.on_strays)
        self.log.attach()
        self.partial.forget()
        is_foreign = record is not None and len({record.log_id, self.ballot.log_id} - {0}) > 1
        if record is None or is_foreign or self.ballot.has_lost(record, self.log.terms):
            yield from self._open_without_record(may_be_own=record is None and not self._has_other_address)
        else:
            self.contents, self.dirty, self.origins = Contents(record.contents), record.dirty, record.origins
            self._remains, self.ahead = Remains(record.remains), record.ahead
            self.missing = MissingValues(record.missing)
            if record.base and not (self.ballot.base or self.ballot.merged_through):  # the ballot may be lost
                self.promise(base=max(record.base, 0), has_prior_keys=self.ballot.has_prior_keys or record.base < 0)
            self.promise(may_have_evicted=self.ballot.may_have_evicted or record.may_have_evicted)
            epoch = max(record.term, record.ahead[TERM], self.ballot.epoch)  # an isolated leader's term is no epoch
            self.promise(log_id=record.log_id or self.ballot.log_id, epoch=epoch)
            jump_ms = 0 if record.jump_ms == self.ballot.clock_ms else self.ballot.clock_ms
            if max(record.clock_ms, jump_ms) > latest_ms:  # it may have run on for long
                self.note_early_expiry(UNLIMITED)
            elif record.expired_ms:
                self.note_early_expiry(record.expired_ms)
            if self.has_position and not self.ballot.has_prior_keys and record.base not in (None, self.ballot.base):
                log.warning("shard %s: the datastore is from before its keys were merged; it needs a sync", self.name)
                self.mark_lost(Remains.KEYS)
            elif self.has_position:
                yield from resume(self, record, is_interrupted=isinstance(stored, InterruptedRecord))
            else:
                remains = self._remains if (yield from self.has_keys()) else Remains.NOTHING
                self.mark_lost(remains, self.contents, self.ahead)
        is_ahead = ORIGINS in self.dirty or ALL_KEYS in self.dirty or self.remains is Remains.KEYS
        self.unlogged = last_of_each_key(record.overwrites) if record is not None and is_ahead else []
        self.commit, self._has_read_record = min(self.commit, self.log.last), True
        if self.remains or (record is None and self._later_logs.has_earlier):
            self.promise(may_be_outdated=True)
        if self._has_other_address and self._misses_acknowledged:
            log.warning("shard %s: `servers` has changed, and this datastore lacks the replica's writes", self.name)
            self.promise(has_other_datastore=True)
        if self.contents is not Contents.UNKNOWN:
            yield from self.save()

    @property
    def _misses_acknowledged(self) -> bool:
        return (max(self.position, self.reach) if self.has_position else START) < self.ballot.floor

    @property
    def has_keys_elsewhere(self) -> bool:
        """Whether the former datastore may still have its keys. A leader without them would later overwrite those."""
        return self.ballot.has_other_datastore and self._misses_acknowledged

    @property
    def _has_other_address(self) -> bool:
        """Whether the files are about another datastore, so that they say nothing about the keys of this one."""
        return self._address not in (None, (self.datastore.address,))

    def _open_without_record(self, *, may_be_own: bool) -> Job[None]:
        has_keys = yield from self.has_any_keys()
        had_entries = self.log.last or (self.log.was_emptied and self.ballot.log_id)
        if has_keys and not (may_be_own and (had_entries or self.ballot.floor not in (START, PRIOR_KEYS))):
            self.mark_lost(Remains.NOTHING, Contents.UNKNOWN)
        elif has_keys or self.log.last:
            log.warning("shard %s: the datastore has lost its keys or its position; it needs a full sync", self.name)
            remains = Remains.PART if self.ballot.is_partly_synced else Remains.KEYS
            self.mark_lost(remains if has_keys else Remains.NOTHING)
        else:
            self.contents, self.dirty, self.origins, self.ahead = Contents.EXACT, {}, {}, START

    def has_any_keys(self) -> Job[bool]:
        """Look for keys. After `servers` has changed, other nodes' shards count: a sync would leave them stale."""
        found = (yield from self.datastore.positions()) if self.other_shards and self._has_other_address else ()
        return any(name in self.other_shards for name in found) or (yield from self.has_keys())

    def has_keys(self) -> Job[bool]:
        cursor = 0
        while True:
            cursor, keys = yield from self.datastore.scan(cursor, PAGE_KEYS)
            if keys or not cursor:
                return bool(keys)

    # ---- a follower's changes

    def apply(self, entries: Sequence[Entry], packed: Sequence[bytes], is_partial: bool) -> Job[None]:
        """Apply and log entries. `is_partial`: a sync is scanning, so any key may be missing or stale."""
        origins, confirmation = yield from self.execute(entries, None, is_partial)
        self.log.append(entries, [*packed[:-1], confirmation + packed[-1]])
        self.origins = origins

    def execute(
        self, entries: Sequence[Entry], stored_dirty: Dirty | None, is_partial: bool = False
    ) -> Job[tuple[dict[int, int], bytes]]:
        """Apply entries to the datastore. Return the origins that include theirs, and the record's confirmation."""
        if self.contents is AHEAD:
            self.contents = Contents.MIXED
        journal = Strings()
        for entry in entries:
            if entry.clock:
                self.missing.note(entry)
            journal.extend(entry.keys)
            if may_write_any_key(entry):
                journal.append(ALL_KEYS)
            elif not entry.operations and entry.keys and entry.keys[0].startswith(EXPIRED):
                self.note_early_expiry(int(entry.keys[0].removeprefix(EXPIRED)))
        origins = self.origins_with([entry.origins for entry in entries])
        term, seq, overwrites = entries[-1].term, entries[-1].seq, overwrites_in(entries)
        if seq > self.log.last and not self._cache:  # a replay stores its keys as dirty, and a cache has no snapshots
            journal.append(UNCHECKED)
        skipped = self._skipped_keys(entries) if self.dirty and self.unconfirmed else self.dirty
        record = self.record(term, seq, journal, origins, stored_dirty, overwrites)
        has_partial = bool(self.partial.fields)
        due = self.partial.before(entries) if has_partial else entries
        applied = yield from self.datastore.apply(due, skipped, record, is_partial)
        rows = self.partial.after(entries, applied.fields, self.dirty) if has_partial or applied.fields else None
        self.has_moved_keys |= applied.has_moved_keys
        if has_moved := applied.has_moved_keys and len(skipped) < len(self.dirty):
            self.mark_unconfirmed([ALL_KEYS], entries[0].seq)
        has_more = has_moved or not applied.dirty.keys() <= skipped.keys()
        if applied.replaced or applied.is_torn or applied.partial or has_more:
            self.refusal = applied.refusal or self.refusal
            self.dirty = {key: since for key, since in self.dirty.items() if key not in applied.replaced}
            for key, since in lowest_first(applied.dirty).items():
                self.mark_dirty((key,), since)
            if applied.is_torn and self.has_position:  # it must not checkpoint that part; only a reload ends MIXED
                self.contents = Contents.MIXED
                self.mark_dirty((ORIGINS,), seq)
            record = self.record(term, seq, [key for key in journal if key != UNCHECKED], origins, None, overwrites)
            self.partial.fields |= rows or {}
            yield from self.datastore.save(record, applied.partial)
        elif rows:
            self.partial.fields |= rows
        return origins, CONFIRMS + record[-CHECKSUM_BYTES:]

    def _skipped_keys(self, entries: Sequence[Entry]) -> Dirty:
        """Return the dirty keys whose writes must not run. The results of the other ones become unconfirmed too."""
        if keys := [key for key in self.dirty if key in self.unconfirmed]:
            self.mark_unconfirmed(with_results(keys, linked_keys(entries)), entries[0].seq)
        return {key: since for key, since in self.dirty.items() if key not in self.unconfirmed}

    def put(
        self, writes: Sequence[Write], origins: dict[int, int], asked: Sequence[bytes],
        unfinished: dict[bytes, set[bytes]] | None = None,
    ) -> Job[Collection[bytes]]:  # fmt: skip
        """Take the values of the end of this log. Return the keys that the datastore has refused.

        `unfinished` are the keys that stay dirty, with their rows for `partial`."""
        term, seq = self.log.term, self.log.last
        keys = [key for write in writes for key in write[KEYS]] if self.has_position or self.dirty else []
        refused: Dirty = {}
        is_risky = self.has_position and may_be_partial(writes, set(keys) - {FUNCTIONS})  # a crash would hide a refusal
        for part, is_whole in in_transactions(writes):
            if self.has_position:
                self.mark_dirty((key for write in part for key in write[KEYS]), seq + 1)
                self.contents = self.contents if is_whole else Contents.MIXED
            entry = Entry(term, seq, 0, [(0, 0, 0, None, part, 0)])
            stored = Contents.MIXED if is_risky else self.contents
            record = self._record(term, seq, (), stored, self.dirty, self.origins)
            applied = yield from self.datastore.apply([entry], (), record, False)
            refused, self.refusal = refused | applied.dirty, applied.refusal or self.refusal
        if (misses_functions := refused.pop(FUNCTIONS, None) is not None) or FUNCTIONS in asked:
            self.promise(misses_functions=misses_functions)
        due = list(refused)
        if refused and self.has_position and may_be_partial(writes, refused):
            self.contents = Contents.MIXED
            due.append(ORIGINS)  # only a reload ends MIXED, and an entry may overwrite the refused keys
        due += unfinished or ()
        self.mark_dirty(due, seq + 1)
        self.partial.fields |= {key: own for key, own in (unfinished or {}).items() if key not in refused}
        reloaded = {*keys, ORIGINS, *(key for key in asked if key.startswith(RESERVED))} - {*due, ALL_KEYS}
        left = {key: since for key, since in self.dirty.items() if key not in reloaded}
        contents = Contents.EXACT if self.has_position and not left else self.contents
        if self.has_position:  # the record first: an acknowledgement must not be ahead of it
            yield from self.datastore.save(self._record(term, seq, (), contents, left, origins))
        self.contents, self.dirty, self.origins = contents, left, origins
        self.ahead, self.unlogged = (self.ahead, self.unlogged) if left else (START, [])
        return [*refused, FUNCTIONS] if misses_functions else refused.keys()

    def roll_back(self, seq: int) -> Job[None]:
        """Drop the entries behind `seq`, which the leader does not have. Their keys become dirty."""
        assert seq + 1 >= self.log.first
        keys = {ORIGINS}
        for page in self.log.pages(seq):
            keys.update(key for entry in page for key in entry.keys)
            if any(map(may_write_any_key, page)):
                keys.add(ALL_KEYS)
            if len(keys) <= DIRTY_KEYS_STORED:
                self.unlogged = last_of_each_key([*self.unlogged, *overwrites_in(page)])
            yield from self.datastore.pause()
        if seq + 1 < self.log.first:
            raise DatastoreTrouble("an entry that it has to undo is damaged", "wait for its full sync")
        self.contents, self.ahead = max(self.contents, Contents.AHEAD), START
        self.mark_dirty([*sorted(keys), *(key for key, since in self.dirty.items() if since > seq)], seq + 1)
        yield from self.datastore.save(self.record(self.log.term_at(seq), seq, (), self.origins))
        self.log.truncate(seq)
        self.commit = min(self.commit, seq)


def _stored(dirty: dict[bytes, int]) -> dict[bytes, int]:
    return dirty if len(dirty) <= DIRTY_KEYS_STORED else {ALL_KEYS: next(iter(dirty.values()))}
