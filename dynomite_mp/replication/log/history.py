"""What a leader looks up in its own log: the writes that a merge meets.

The log has them, so they need no replication of their own, and any new leader can read them.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from dynomite_mp.datastore.interface import EXPIRY, REPEATED_MOST, UNFOLDED_MOST, Conflicts, Job
from dynomite_mp.protocol.log.entries import (
    AT_ONE,
    CANCELLED,
    COMMAND,
    CREATE,
    DATABASE,
    DEADLINE,
    EXPECT,
    EXPECTED,
    FROM_REMOTE_VALUE,
    KEYS,
    KIND,
    MODIFY,
    NEW_KEY,
    NO_DEADLINE,
    OVERWRITE,
    REPLAY,
    SENT_VALUE,
    TIMESTAMP,
    WRITES,
    Entry,
    Operation,
    Write,
    as_kept,
    reminder_of,
    unpack,
)
from dynomite_mp.protocol.log.packing import pack
from dynomite_mp.replication.datacenters.write_times import wall_time
from dynomite_mp.replication.log.dropped_writes import DroppedWrites
from dynomite_mp.replication.log.entry_log import ALL_KEYS, UNLIMITED
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.merged_keys import KeyHistory, KeyNote
from dynomite_mp.replication.log.ports import Note, NoteKind, Scratch
from dynomite_mp.replication.log.renewals import (
    LATEST_MS,
    RENEWED,
    TRANSACTION_MS,
    Deadlines,
    Lifetime,
    by_side,
    renewed,
)
from dynomite_mp.replication.log.shared_requests import SharedRequests

LOADED_AT_ONCE: Final = 16_384  # notes; more than one transaction adds
NOTE_BYTES: Final = 300  # in memory, beside its content
KEY_BYTES: Final = 100


class Merge(DroppedWrites):
    """The leader's side of one hand-over: what its log has since the two logs diverged, by key.

    As between datacenters, those writes are in a scratch file, and at most `most_bytes` of them are in memory.

    `first_us` is the time of the other side's first write. If that side began empty, earlier writes are not concurrent
    with its own, and its whole values replace no key that the leader had. They were computed without that key.
    """

    def __init__(
        self, copy: LocalCopy, scratch: Scratch, most_bytes: int, source: int, since: int, first_us: int
    ) -> None:
        super().__init__(copy, source, since, first_us)
        self._scratch, self._most_bytes, self._loaded_bytes = scratch, most_bytes, 0
        self._was_here: dict[bytes, bool] = {}  # by key, if the other side began empty
        self._loaded: dict[bytes, KeyHistory] = {}
        self._accumulated: dict[bytes, str] = {}
        """The name from Datastore.accumulates, if all notes of the key have the same. A further write with that name
        needs none of them. Loading them for each write would make the merge of busy keys quadratic."""
        self._accumulated_room_bytes = most_bytes // 2
        self._is_unshared: dict[bytes, bool] = {}
        """By a key that `existed`: whether the other side did not have it, for example because it had lost its
        datastore. That is settled by the first write that finds no key, or by an overwrite."""
        self._overwrites_left, self._room = Counter[bytes](), REPEATED_MOST  # of the current request
        self.set_aside: list[Write] = []
        """Its overwrites on top of which too many writes would have to be repeated, and its writes that may have
        expired."""
        self.expires_here: list[bytes] = []
        self.expires_there: list[bytes] = []
        """Its keys whose values on this side, or at the sender, lose to a passed deadline of the other side."""
        self._expired: set[bytes] = set()
        self._has_lost_history: dict[bytes, bool] = {}  # by key with a lifetime, if the log is not complete
        self._missing: set[bytes] = set()  # those of the current request that the datastore does not have
        self._merged: set[bytes] = set()
        self._emptied: set[int] = set()  # the databases that were flushed or swapped
        self._flushed_us = 0  # of a cache: the time of this side's last flush, which deletes earlier writes of both
        self._last_flush_us = 0  # of either side
        self._unflushed: set[bytes] = set()  # the other side's values of these keys may be from before that flush
        self.shared = SharedRequests(copy.log)
        if copy.datastore.flush_rules and not self.is_complete:
            rows = copy.log.changes.get([ALL_KEYS]).values()
            self._flushed_us = max((one.timestamp for one in rows if one.seq > self._since), default=0)

    def reaching_back(self, timestamps: Iterable[int], *, has_older: bool) -> "Merge":
        """Return a merge that has this side's writes from those times on. The other side's first entry is not its
        oldest write if its log has overflowed, or has a late SET. `has_older`: later requests may be older still."""
        if (oldest := min(filter(None, timestamps), default=UNLIMITED)) >= self._concurrent_us:
            return self
        merge = Merge(self._copy, self._copy.scratch(), self._most_bytes, self._source, 0, 0 if has_older else oldest)
        merge._was_here, merge._unordered, merge._unflushed = self._was_here, self._unordered, self._unflushed
        return merge

    def read_some(self, keys: Mapping[bytes, str]) -> bool:
        """Return whether it has reached the end of the log, and has loaded the histories that these keys need."""
        log = self._copy.log
        notes = [note for entry in self.scan.next_entries(log) for note in self._read(entry)]
        if self.scan.missed_through:  # only the table of changed keys can stand for those entries
            self._first, self.is_complete = self.scan.missed_through + 1, False
        if notes:
            self._scratch.add(notes)
            if self._loaded_bytes > self._most_bytes:  # between two entries, the log has all that was merged
                kept = {key: one for key, one in self._loaded.items() if key in keys or one.notes > LOADED_AT_ONCE}
                self._loaded, self._loaded_bytes = kept, 0
        left = LOADED_AT_ONCE if self.scan.seq >= log.last else 0
        for key, name in keys.items():
            left -= self._load(key, left) if left and self._needs_history(key, name) else 0
        return left > 0

    def _needs_history(self, key: bytes, name: str) -> bool:
        return not name or self._accumulated.get(key) != name or key in self._loaded

    def _note_accumulated(self, key: bytes, name: str) -> None:
        if key in self._accumulated:
            self._accumulated[key] = name if self._accumulated[key] == name else ""
        elif self._accumulated_room_bytes > 0:  # it never rises, so a key is either added with its first note or never
            self._accumulated[key] = name
            self._accumulated_room_bytes -= KEY_BYTES + len(key)

    def _add_note(self, history: KeyHistory, note: KeyNote) -> None:
        history.add(note, self._copy.datastore)
        if not note.is_merged:  # the rules keep no merged write
            history.has_changed |= self._copy.log.changes.changes_value(note.write, note.timestamp)
            self._loaded_bytes += NOTE_BYTES + len(note.write[COMMAND]) + len(note.write[EXPECTED])

    def _read(self, entry: Entry) -> Iterator[Note]:
        absent = dict.fromkeys(entry.absent, NEW_KEY)
        unread = entry.present | absent
        self.shared.note(entry)
        for _, _, stamped, reply, writes, source in entry.operations:
            timestamp = wall_time(entry, stamped, source)
            has_no_new_write = source == FROM_REMOTE_VALUE and not timestamp  # see write_times.py
            has_no_new_write |= source > FROM_REMOTE_VALUE and reply == RENEWED
            if has_no_new_write or (timestamp < self._concurrent_us and source != self._source):
                continue
            is_whole_value = source >= FROM_REMOTE_VALUE and source not in entry.origins  # else it is a merged entry
            for write in (part for whole in writes for part in self._copy.datastore.by_key(whole)):
                if write[COMMAND] and not write[KEYS]:
                    self._emptied.update(self._copy.datastore.emptied_by(write))
                    self.note_flush(timestamp)
                    if self._copy.datastore.flush_rules and source != self._source:
                        self._flushed_us = max(self._flushed_us, timestamp)
                for key in write[KEYS] if write[KIND] < SENT_VALUE else ():
                    is_merged = source == self._source
                    if is_merged and self._began_empty:
                        self._merged.add(key)
                    needs_value = write[KIND] == MODIFY and not (is_merged or key in absent)
                    expires = not is_merged and max(write[DEADLINE], entry.present.get(key, 0)) > 0
                    found_ms = unread.pop(key, 0)
                    noted = self._as_creation(write) if found_ms == NEW_KEY and not is_merged else write
                    persists = found_ms == NO_DEADLINE and source <= AT_ONE
                    is_value = write[KIND] == OVERWRITE and (is_whole_value or self._copy.datastore.is_dump(write))
                    note = KeyNote(timestamp, noted, is_merged, needs_value, expires, persists, is_value)
                    if (history := self._loaded.get(key)) and history.loaded_until is None:
                        self._add_note(history, note)
                    self._note_accumulated(key, "" if expires else self._copy.datastore.accumulates(write))
                    yield key, NoteKind.WRITE, entry.seq, timestamp, 0, pack(note)

    def _as_creation(self, write: Write) -> Write:
        """Tell the merge rules that a write has found no key, so that no earlier deadline applies to it."""
        is_plain = write[KIND] == MODIFY and not (write[DEADLINE] or self._copy.datastore.flush_rules)
        return (*write[:DEADLINE], NEW_KEY) if is_plain else write

    def note_flush(self, timestamp: int) -> None:
        """Record the time of a flush. In a cache, the values from before that time conflict with no write."""
        self._last_flush_us = max(self._last_flush_us, timestamp)

    def look_up(self, keys: Iterable[bytes]) -> Job[None]:
        """Take note of the keys that the leader has, before the other side's writes of them are merged."""
        if self._began_empty and (new := [key for key in dict.fromkeys(keys) if key not in self._was_here]):
            missing = set((yield from self._copy.datastore.missing(new)))
            self._was_here |= {key: key not in missing and key not in self._merged for key in new}

    def has_written_expiring(self, keys: Iterable[bytes]) -> bool:
        """Return whether the leader's side may have written one of these loaded keys while it had a deadline."""
        return not self.is_complete or any(self._loaded[key].expires for key in keys if key in self._loaded)

    def look_for_expired(self, present: dict[bytes, int]) -> Job[None]:
        """Take the other side's deadlines. Only its whole value can stand for a key that has expired early here."""
        keys = [key for key, deadline in present.items() if 0 < deadline <= self._copy.expired_ms]
        self._expired = set((yield from self._copy.datastore.missing(keys))) if keys else set()
        if any(map(self.is_concurrent, self._expired)) and not self._copy.datastore.evicts:
            self._copy.promise(has_lost_writes=True)  # that value does not have this side's writes

    def check_deadlines(self, keys: Iterable[bytes], lifetimes: Iterable[bytes], now_ms: int) -> Job[None]:
        """Ask the datastore about the keys of which the log cannot tell whether they have expired."""
        for key in () if self.is_complete else set(lifetimes).difference(self._has_lost_history):
            self._has_lost_history[key] = bool(self._dropped_row(key).seq) or self.is_concurrent(key)
        loaded = {key for key in keys if key in self._loaded}
        yield from self._check_future_deadlines(loaded, now_ms)
        passed = {key for key in loaded if 0 < self._loaded[key].deadlines.deadline_ms < now_ms - TRANSACTION_MS}
        asked = sorted(passed.union(filter(self._has_lost_history.get, lifetimes)))
        self._missing = set((yield from self._copy.datastore.missing(asked))) if asked else set()
        for key in passed - self._missing:  # one entry has emptied it and filled it again
            self._loaded[key].note_emptied()

    def _check_future_deadlines(self, loaded: Iterable[bytes], now_ms: int) -> Job[None]:
        """No entry shows that it has emptied a key and filled it again, which withdraws the deadline."""
        unchecked = (key for key in loaded if not self._loaded[key].is_checked)
        if keys := sorted(key for key in unchecked if self._loaded[key].deadlines.deadline_ms > now_ms):
            expiring = yield from self._copy.datastore.expiring(keys, LATEST_MS)
            missing = yield from self._copy.datastore.missing(keys)
            for key in set(keys).difference(expiring, missing):
                self._loaded[key].note_emptied()
            for key in keys:
                self._loaded[key].is_checked = True

    def _note_expiry(self, timestamp: int, last: Write, lifetime: Lifetime | None, now_ms: int) -> None:
        """Take the last write of a merge rule's result. One side's deadline may end a value that the other side has
        written later."""
        key = last[KEYS][0]
        if not 0 < last[DEADLINE] <= now_ms + TRANSACTION_MS:
            return
        if last[KIND] != CANCELLED:
            self.expires_here += [key] if self.has_written(key, timestamp) else []
        elif timestamp > self._deadlines_of(key).changed_us and not (lifetime and lifetime.is_gone):
            self.expires_there.append(key)

    def has_renewed(self, key: bytes, after_us: int) -> bool:
        """Return whether this side has changed the deadline of the key's present value."""
        return self._deadlines_of(key).changed_us > max(self._deadlines_of(key).overwritten_us, after_us)

    def has_written(self, key: bytes, after_us: int = 0) -> bool:
        row, is_logged = self._dropped_row(key), not self._conflicts_of(key).merge_value(after_us)
        return is_logged or self._was_here.get(key, False) or row.timestamp > after_us or self._may_miss(after_us)

    def has_created(self, key: bytes) -> bool:
        """Return whether a client's write may have found no key here, and no SET or DEL has replaced the result."""
        history = self._history_of(key)
        return history is not None and not (history.existed or history.set_us) and self.has_written(key, 1)

    def has_overwritten(self, write: Write, after_us: int) -> bool:
        """Return whether a client of this side has set or deleted the key later."""
        key = write[KEYS][0]
        dropped_us = 0 if (row := self._dropped_row(key)).is_value else row.replaced_us
        return max(history.set_us if (history := self._history_of(key)) else 0, dropped_us) > after_us

    def loses_to_value(self, write: Write, timestamp: int) -> bool:
        """Return whether the merge drops a write for a later whole value, which was computed without it."""
        key = write[KEYS][0]
        value_us = self._loaded[key].value_us if key in self._loaded else 0
        if (row := self._dropped_row(key)).is_value:
            value_us = max(value_us, row.replaced_after(self._since))
        return value_us > timestamp and not self.has_overwritten(write, timestamp)

    def may_have_expired(self, key: bytes, lifetime: Lifetime) -> bool:
        """Return whether this side has written a value that the other has renewed, and the log cannot show its fate."""
        if self.is_complete or not lifetime.renews_shared or self._dropped_row(key).replaced_after(self._since):
            return False
        return self._has_lost_history.get(key, False) or self.is_concurrent(key)

    def has_unrepeatable_change(self, key: bytes) -> bool:
        """Return whether the log is incomplete, and this side may have changed or removed the key's value."""
        if self.is_complete:
            return False
        history, row = self._history_of(key), self._dropped_row(key)
        is_dropped = row.changed_seq > self._since and not self._is_from_source(row)
        return is_dropped or bool(history and history.has_changed) or self._was_here.get(key) or self._may_miss()

    def _load(self, key: bytes, most: int) -> int:
        """Load some more of a key's notes, and return their number."""
        history = self._loaded.get(key)
        after = history.loaded_until if history else -1
        page = [] if after is None else self._scratch.page(key, after, most)
        for number, packed in page:
            after, note = number, KeyNote(*unpack(packed))
            if history is None:
                history = self._loaded[key] = KeyHistory(self._new_conflicts(key), note.existed)
                self._loaded_bytes += NOTE_BYTES + KEY_BYTES + len(key)
            self._add_note(history, note)
        if history is not None:
            history.loaded_until = after if len(page) == most else None
        return len(page)

    def _history_of(self, key: bytes) -> KeyHistory | None:
        self._load(key, UNLIMITED)
        return self._loaded.get(key)

    def begin_request(self, operations: Sequence[Operation], following: Iterable[Operation]) -> None:
        """Prepare to merge a request. Each overwrite repeats the later writes of its key. So of a busy key, only the
        last one that waits counts."""
        writes = (write for one in operations if not self.shared.has_effect(one) for write in one[WRITES])
        keys = (key for write in writes if write[KIND] == OVERWRITE for key in set(write[KEYS]))
        self._overwrites_left = Counter(key for key in keys if self._notes_of(key) > UNFOLDED_MOST)
        for write in (write for one in following for write in one[WRITES]) if self._overwrites_left else ():
            self._overwrites_left.update(self._overwrites_left.keys() & write[KEYS] if write[KIND] == OVERWRITE else ())
        self._room, self.set_aside, self.expires_here, self.expires_there = REPEATED_MOST, [], [], []

    def _notes_of(self, key: bytes) -> int:
        return self._loaded[key].notes if key in self._loaded else 0

    def cost_of(self, writes: Iterable[Write]) -> int:
        """Return how many writes of this side may have to be repeated on top of these."""
        keys = {key for one in writes if one[KIND] in (OVERWRITE, CREATE) for key in one[KEYS]}
        return sum(map(self._notes_of, keys))

    def _conflicts_of(self, key: bytes) -> Conflicts:
        history = self._history_of(key)
        if history is not None and self._last_flush_us and (rules := self._copy.datastore.flush_rules):
            history.conflicts.outdate(self._last_flush_us, rules.flush_except(()))
        return self._new_conflicts(key) if history is None else history.conflicts

    def _new_conflicts(self, key: bytes) -> Conflicts:
        conflicts = self._copy.datastore.conflicts()
        conflicts.note_fork(not (self._began_empty and self._was_here.get(key, key not in self._merged)))
        return conflicts

    def _rules_for(self, write: Write, present: dict[bytes, int]) -> Conflicts:
        """Return the merge rules for a write. A SET NX goes underneath the leader's increments. That is wrong if those
        had built on an older value."""
        key = write[KEYS][0]
        if not self._needs_history(key, self._copy.datastore.accumulates(write)):
            if key not in present:
                self._is_unshared.setdefault(key, True)
            return self._copy.datastore.conflicts()
        if (history := self._history_of(key)) and history.existed:
            if write[KIND] == OVERWRITE:
                self._is_unshared[key] = False
            elif key not in present:
                self._is_unshared.setdefault(key, True)
            if self._is_unshared.get(key) and write[KIND] == CREATE and self._copy.datastore.creates_only_if_absent:
                return self._copy.datastore.conflicts()
        return self._conflicts_of(key)

    def is_concurrent(self, key: bytes) -> bool:
        """Return whether the leader's side may have written the key."""
        return self._was_here.get(key, False) or not self._conflicts_of(key).merge_value(0) or self._may_miss()

    def writes_for(
        self, operation: Operation, present: dict[bytes, int], lifetimes: Mapping[bytes, Lifetime], now_ms: int
    ) -> tuple[list[Write], list[bytes]]:
        """Return the writes that merge an operation, and the keys for which the other side's whole value is needed."""
        if self.shared.has_effect(operation):  # not executed, and kept in case this leader has to hand it over
            return as_kept(operation[WRITES]), []
        if self._flushed_us and not any(self._outlives_flush(key) for one in operation[WRITES] for key in one[KEYS]):
            self._unflushed.update(key for one in operation[WRITES] if one[KIND] == MODIFY for key in one[KEYS])
            if operation[TIMESTAMP] < self._flushed_us:
                return [], []
        writes: list[Write] = []
        wanted: list[bytes] = []
        replays: dict[tuple[bytes, ...], list[Write]] = {}
        for write in (write for write in operation[WRITES] if write[KIND] == REPLAY):
            replays.setdefault(write[KEYS], []).append(write)
        parts = (part for whole in operation[WRITES] for part in self._copy.datastore.by_key(whole))
        for write in (part for part in parts if self._is_due(part, operation[TIMESTAMP])):
            keys = write[KEYS]
            is_late = write[KIND] == OVERWRITE and keys in replays
            when, lifetime = operation[TIMESTAMP], lifetimes.get(keys[0]) if keys else None
            if lifetime and self._waits_for_value(write, lifetime, now_ms):
                writes.append(reminder_of(write))
                wanted += keys
                continue
            wanted += keys if lifetime and self.may_have_expired(keys[0], lifetime) else ()
            merged = self._merge_write(when, write, present, lifetime, now_ms) if keys else []
            merged = merged and self._beside_dropped(keys[0], when, merged)
            if merged is None or (merged and write[KIND] != OVERWRITE and keys[0] in self._expired):
                wanted += keys
                self.set_aside += [write] if self.cost_of([write]) > REPEATED_MOST else []
            else:
                self._room -= len(merged[1:])
                if merged:
                    self._note_expiry(when, merged[-1], lifetime, now_ms)
                repeated = self.shared.repeated(replays.pop(keys, ()), when) if merged and is_late else []
                if lifetime:
                    repeated = [self._copy.datastore.with_deadline(one, lifetime.last_ms) for one in repeated]
                writes += [*merged[:1], *repeated, *merged[1:]]
                if merged and write[KIND] == OVERWRITE and keys[0] in self._was_here:
                    self._was_here[keys[0]] = False
        return writes, wanted

    def _merge_write(
        self, timestamp: int, write: Write, present: dict[bytes, int], lifetime: Lifetime | None, now_ms: int
    ) -> list[Write] | None:
        key, rules = write[KEYS][0], self._rules_for(write, present)
        deadline: int | None = present.get(key, NO_DEADLINE)
        if lifetime:
            write = self._copy.datastore.with_deadline(write, lifetime.last_ms)
            deadline = self._deadlines_of(key).for_merge(timestamp, write, lifetime, rules, now_ms)
            if self._has_lost_history.get(key) and key not in self._missing:
                if deadline is None and write[KIND] != EXPECT and rules.kind(write) != EXPIRY:
                    self.set_aside.append(write)
                deadline = deadline and 0
        elif write[KIND] == EXPECT:
            deadline = write[DEADLINE]
        write = write if key in present else self._as_creation(write)
        return [] if deadline is None else rules.merge(timestamp, write, deadline, now_ms)

    def _deadlines_of(self, key: bytes) -> Deadlines:
        return history.deadlines if (history := self._history_of(key)) else Deadlines()

    def _waits_for_value(self, write: Write, lifetime: Lifetime, now_ms: int) -> bool:
        key = write[KEYS][0]
        if write[KIND] not in (MODIFY, CREATE, EXPECT) or self._was_here.get(key):
            return False
        if not self.is_complete:
            is_emptied = not 0 < lifetime.first_ms <= lifetime.horizon_ms(now_ms) and self.has_unrepeatable_change(key)
            is_emptied &= not (self._is_gone.get(hash(key)) or 0 < self._deadlines_of(key).deadline_ms <= now_ms)
            return key in self._missing and self.may_have_expired(key, lifetime) and not is_emptied
        return self._deadlines_of(key).needs_value(lifetime, now_ms) and self._notes_of(key) < REPEATED_MOST

    def renewed(self, value: Sequence[Write], lifetime: Lifetime, now_ms: int) -> list[Write] | None:
        """Return the writes that bring back a key that has expired here. None: the value is an ordinary conflict."""
        key = value[0][KEYS][0]
        first_us = self._deadlines_of(key).first_to_repeat_us(lifetime, now_ms)
        if not (self.is_complete and lifetime.changed_us and self._deadlines_of(key).has_reminders):
            return None
        notes = (unpack(one)[:3] for _, one in self._scratch.page(key, -1, UNLIMITED))
        ours, theirs = by_side(notes, first_us, lifetime.began_us, self.shared.commands)
        return renewed(self._copy.datastore, value, self._conflicts_of(key), ours, theirs, now_ms)

    def _is_due(self, write: Write, timestamp: int) -> bool:
        """Take the request's next write, and return whether the merge rules are to get it."""
        if write[KIND] != OVERWRITE or not write[KEYS]:
            return not any(map(self._overwrites_left.get, write[KEYS]))
        if (key := write[KEYS][0]) in self._overwrites_left:
            self._overwrites_left[key] -= 1
        if self._overwrites_left.get(key) or self._is_outdated(write, timestamp, is_entry=True):
            return False
        if self._room < 0 and key in self._overwrites_left and not self._conflicts_of(key).merge_value(timestamp):
            self.set_aside.append(write)
            return False
        return True

    def winning(self, writes: Sequence[Write], timestamps: Mapping[bytes, int]) -> list[Write]:
        """Return the other side's whole values that win. A value without a timestamp is older than every write."""
        losing = {key for key, timestamp in timestamps.items() if not self._conflicts_of(key).merge_value(timestamp)}
        values = {write[KEYS][0]: write for write in writes}
        losing.update(key for key, write in values.items() if self._is_outdated(write, timestamps[key]))
        flushed = (key for key, when in timestamps.items() if when < self._flushed_us or key in self._unflushed)
        unshared = filter(self._was_here.get, timestamps)
        losing.update(key for key in (*flushed, *unshared) if not self._outlives_flush(key))
        emptied = (write[KEYS][0] for write in writes if write[DATABASE] in self._emptied)
        losing.update(key for key in emptied if not timestamps[key])
        return [write for write in writes if write[KEYS][0] not in losing]

    def keeps_replaced(self, key: bytes, theirs_us: int, *, takes: bool) -> bool:
        """Return whether the losing side has replaced the value on which a cache's winning value builds."""
        history = self._history_of(key) or KeyHistory(self._copy.datastore.conflicts(), False)
        ours_us = max(history.replaced_us, self._dropped_row(key).replaced_after(self._since), self._flushed_us)
        is_replaced = ours_us > theirs_us if takes else theirs_us > max(ours_us, history.merged_replaced_us)
        return is_replaced and not (self._began_empty or self._outlives_flush(key))
