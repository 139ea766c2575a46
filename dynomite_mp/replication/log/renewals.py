"""Merges keys whose deadlines have passed during a partition.

A hand-over repeats its writes late, so a deadline in them may have passed although a later write has replaced it. The
sender therefore reads its log once beforehand, and sends each key's Lifetime with the entry. The leader then knows:

    the value has expired at the sender      its writes are dropped, unless the leader's side has renewed it
    it has expired only at the leader        its writes are logged as reminders; the sender's whole value follows, and
                                             the leader's writes are merged into that
    otherwise                                its writes are merged with the last deadline

If the leader's log has lost its own writes of the key, it knows only whether the key exists. It then sets aside what
may or may not have expired: the sender's expired writes, and a renewed value.

Invariant: no deadline that was replaced in time deletes a key.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence, Sized
from dataclasses import dataclass
from operator import attrgetter, itemgetter
from typing import Final, NamedTuple

from dynomite_mp.datastore.interface import EXPIRY, WHEN, Conflicts, Datastore, Job, TimedWrite
from dynomite_mp.protocol.log.entries import (
    CANCELLED,
    COMMAND,
    CREATE,
    DATABASE,
    DEADLINE,
    EMPTIED,
    EXPECTED,
    KEYS,
    KIND,
    MODIFY,
    NEW_KEY,
    NO_DEADLINE,
    OVERWRITE,
    RELOAD,
    REPLAY,
    SOURCE,
    WRITES,
    Entry,
    Operation,
    Write,
    remembered,
)
from dynomite_mp.protocol.log.packing import pack
from dynomite_mp.replication.log.replaced_keys import ReplacedKeys, replaced_by

MARGIN_MS: Final = 1000  # a key can expire between a decision and its transaction
TRANSACTION_MS: Final = 20  # the usual time for that
SKEW_US: Final = 1000 * MARGIN_MS  # a write that finds no key can have a timestamp from before the deadline
FIRST_SEQ: Final = attrgetter("first_seq")
LATEST_MS: Final = 1 << 63
RENEWED: Final = pack([])
"""The reply of an operation from `renewed`. Other merges skip it, because the log has its writes one by one."""
LOOKED_UP_AT_ONCE: Final = 1000


class Lifetime(NamedTuple):
    """One value of the sender's key, from its creation until it expires or is replaced. A deadline of 0 is none."""

    began_us: int
    """0: before the logs diverged."""
    first_ms: int
    """The deadline that it had then."""
    last_ms: int
    changed_us: int
    """When it got that deadline. 0: with the value."""
    is_gone: bool
    can_be_sent: bool

    @property
    def renews_shared(self) -> bool:
        return bool(self.changed_us) and not (self.began_us or self.is_gone)

    def has_expired(self, now_ms: int) -> bool:
        return self.is_gone and 0 < self.last_ms <= now_ms

    def horizon_ms(self, now_ms: int) -> int:
        """Return up to when deadlines count as passed. Only a shared value can replace one that has not expired yet."""
        return now_ms if self.began_us else now_ms + MARGIN_MS


@dataclass(slots=True)
class _Value:
    first_seq: int
    began_us: int
    first_ms: int = 0
    last_ms: int = 0
    changed_us: int = 0
    is_gone: bool = False
    written_us: int = 0

    def persist(self) -> None:
        """A key also loses its deadline if it is emptied. That counts as a renewal."""
        if self.last_ms:
            self.last_ms, self.changed_us = 0, self.written_us


class SentLifetimes:
    """The sender's side. Of several values of a key in one entry only the last counts, because it replaces the rest."""

    def __init__(self, datastore: Datastore) -> None:
        self._datastore, self._kind = datastore, datastore.conflicts().kind
        self._values: dict[bytes, list[_Value]] = {}  # oldest first
        self._unchecked: set[bytes] = set()  # the keys whose last values have had a deadline
        self._uncommitted: set[bytes] = set()
        self._replaced_at: dict[bytes, int] = {}  # the last entry in which `replaced_by` has named the key
        self._replaced = ReplacedKeys(datastore)
        self._withholds_all = False

    def note(self, entry: Entry, early: Sequence[Operation], uncommitted: Iterable[bytes]) -> None:
        """Take the log's next entry, with its operations that are handed over and the keys of its other ones."""
        self._uncommitted.update(uncommitted)
        self._replaced.note(entry, (write for operation in early for write in operation[WRITES]))
        seen, absent = set[bytes](), set(entry.absent)
        for _, _, timestamp, _, writes, _ in early:
            self._replaced_at.update((key, entry.seq) for one in writes for key in replaced_by(one, self._datastore))
            for write in (part for whole in writes for part in self._datastore.by_key(whole) if part[KEYS]):
                key = write[KEYS][0]
                if key not in seen:
                    seen.add(key)
                    self._note_found(key, entry.seq, timestamp, None if key in absent else entry.present.get(key, 0))
                self._note_write(key, entry.seq, timestamp, write)

    def _note_found(self, key: bytes, seq: int, timestamp: int, found_ms: int | None) -> None:
        """Take the deadline that the key had before an entry. None: it was missing. 0: the entry does not say."""
        if key not in self._values:
            first_ms = max(found_ms or 0, 0)
            self._values[key] = [_Value(seq, timestamp if found_ms is None else 0, first_ms, first_ms)]
            return
        value = self._values[key][-1]
        if found_ms is None and 0 < 1000 * value.last_ms <= timestamp + SKEW_US:
            value.last_ms = min(value.last_ms, timestamp // 1000)
            self._begin(key, seq, timestamp)
        elif found_ms is None or found_ms == NO_DEADLINE:
            value.persist()
        elif not value.last_ms:  # as after RENAME
            value.last_ms = found_ms

    def _begin(self, key: bytes, seq: int, timestamp: int) -> None:
        values = self._values[key]
        if values and (values[-1].first_seq == seq or not (len(values) > 1 or key in self._unchecked)):
            values.pop()
        if values:
            values[-1].is_gone = True
        values.append(_Value(seq, timestamp))
        self._unchecked.discard(key)

    def _note_write(self, key: bytes, seq: int, timestamp: int, write: Write) -> None:
        if write[EXPECTED] == EMPTIED or (write[KIND] == RELOAD and self._values[key][-1].last_ms > timestamp // 1000):
            self._values[key][-1].persist()
        if write[KIND] in (OVERWRITE, RELOAD):
            self._begin(key, seq, timestamp)
        value = self._values[key][-1]
        value.written_us = timestamp
        if write[KIND] in (MODIFY, REPLAY) and self._kind(write) == EXPIRY:
            value.last_ms, value.changed_us = max(write[DEADLINE], 0), timestamp
        elif write[KIND] in (OVERWRITE, CREATE) and write[DEADLINE] > 0:
            value.last_ms = write[DEADLINE]
        if write[KIND] != OVERWRITE and (value.last_ms or value.changed_us):
            self._unchecked.add(key)

    def look_up(self) -> Job[None]:
        """Ask the datastore what no entry shows: which last values are gone, and which have lost their deadlines."""
        keys = sorted(self._unchecked | self._replaced.expiring)
        for at in range(0, len(keys), LOOKED_UP_AT_ONCE):
            page = keys[at : at + LOOKED_UP_AT_ONCE]
            expiring = set((yield from self._datastore.expiring(page, LATEST_MS)))
            missing = set((yield from self._datastore.missing(page)))
            self._replaced.note_missing(missing)
            for key in self._unchecked.intersection(page):
                self._values[key][-1].is_gone = key in missing
                if key not in missing and key not in expiring and key not in self._uncommitted:
                    self._values[key][-1].persist()

    def withhold_values(self) -> None:
        """Take note that the log or the datastore is incomplete."""
        self._withholds_all = True

    def intact(self, keys: Iterable[bytes]) -> list[bytes]:
        """See ReplacedKeys."""
        return [] if self._withholds_all else [key for key in keys if key in self._replaced.intact]

    def without_replaced(self, operations: list[Operation], seq: int) -> list[Operation]:
        """Let the whole value stand for an entry's writes that a command such as RENAME has replaced. They would
        otherwise stay in the leader's value if that wins."""
        if self._withholds_all or not self._replaced_at:
            return operations
        found, replaced = list[Operation](), set[bytes]()
        for operation in reversed(operations):
            writes: list[Write] = []
            for whole in reversed(operation[WRITES]):
                gone = {key for key in whole[KEYS] if key in replaced or self._replaced_at.get(key, 0) > seq}
                gone -= self._uncommitted
                for one in self._datastore.by_key(whole) if gone else [whole]:
                    writes.append(one if gone.isdisjoint(one[KEYS]) else (RELOAD, *one[DATABASE:COMMAND], b"", b"", 0))
                replaced.update(replaced_by(whole, self._datastore))
            found.append((*operation[:WRITES], writes[::-1], operation[SOURCE]))
        return found[::-1]

    def of(self, keys: Iterable[bytes], seq: int) -> dict[bytes, Lifetime]:
        """Return the lifetimes in that entry of the keys that have had a deadline."""
        found = {}
        for key in keys:
            values = self._values.get(key, [])
            if (len(values) > 1 or key in self._unchecked) and (at := bisect_right(values, seq, key=FIRST_SEQ)):
                one = values[at - 1]
                can_be_sent = not (one.is_gone or self._withholds_all or key in self._uncommitted)
                found[key] = Lifetime(one.began_us, one.first_ms, one.last_ms, one.changed_us, one.is_gone, can_be_sent)
        return found


@dataclass(slots=True)
class Deadlines:
    """The leader's side: what the writes in its log have done to one key's deadline since the logs diverged."""

    first_change_us: int = 0
    deadline_ms: int = 0
    expired_ms: int = 0
    """The last earlier deadline that has passed before its replacement."""
    overwritten_us: int = 0
    """By the leader's side."""
    created_us: int = 0
    """By the leader's side, with a write that found no key."""
    changed_us: int = 0
    """By the leader's side, with an overwrite or a change of the deadline."""
    replaced_us: int = 0
    """By an overwrite of either side."""
    has_reminders: bool = False

    def note(self, timestamp: int, write: Write, is_merged: bool, rules: Conflicts) -> None:
        kind, deadline_ms = OVERWRITE if write[KIND] == RELOAD else write[KIND], write[DEADLINE]
        self.has_reminders |= is_merged and kind == CANCELLED and bool(remembered(write)[COMMAND]) and not deadline_ms
        if kind == OVERWRITE:
            self.replaced_us = max(self.replaced_us, timestamp)
            self.overwritten_us = max(self.overwritten_us, 0 if is_merged else timestamp)
        is_creation = (deadline_ms == NEW_KEY and not is_merged) or (kind == CREATE and deadline_ms > 0)
        if is_creation and not is_merged:
            self.created_us = timestamp
        if kind == OVERWRITE or is_creation or (kind in (MODIFY, REPLAY) and rules.kind(write) == EXPIRY):
            if 0 < 1000 * self.deadline_ms <= timestamp + SKEW_US * is_creation:
                self.expired_ms = min(self.deadline_ms, timestamp // 1000)
            self.first_change_us = self.first_change_us or timestamp + SKEW_US * is_creation
            self.deadline_ms = max(deadline_ms, 0)
            self.changed_us = max(self.changed_us, 0 if is_merged or is_creation or kind == REPLAY else timestamp)

    def _expired_us(self, theirs: Lifetime, now_ms: int) -> int:
        """Return when the key has last expired or is about to, or 0."""
        first_ms = 0 if 0 < self.first_change_us < 1000 * theirs.first_ms else theirs.first_ms
        passed = [one for one in (self.deadline_ms, first_ms) if one <= theirs.horizon_ms(now_ms)]
        return 1000 * max([self.expired_ms, *passed])

    def needs_value(self, theirs: Lifetime, now_ms: int) -> bool:
        """Return whether the sender has renewed a value that has expired here, or that is about to expire."""
        is_ending = 0 < theirs.last_ms <= theirs.horizon_ms(now_ms)
        is_missing = is_ending or self._expired_us(theirs, now_ms) > theirs.began_us
        return is_missing and theirs.can_be_sent and bool(theirs.changed_us) and self.overwritten_us <= theirs.began_us

    def for_merge(self, timestamp: int, write: Write, theirs: Lifetime, rules: Conflicts, now_ms: int) -> int | None:
        """Return the key's deadline as Conflicts.merge takes it. None: the write has expired."""
        margin_ms = MARGIN_MS if rules.merge_value(0) else TRANSACTION_MS  # its value would replace concurrent writes
        if theirs.began_us and theirs.last_ms > now_ms + margin_ms:  # the hand-over has all writes of that value
            return 0
        if not theirs.is_gone:
            is_missing = theirs.first_ms and not self.overwritten_us and self._expired_us(theirs, now_ms)
            return theirs.first_ms if is_missing else theirs.last_ms
        if write[KIND] in (OVERWRITE, RELOAD) or not theirs.has_expired(now_ms):
            return 0
        if rules.kind(write) == EXPIRY:
            return 0 if timestamp >= theirs.changed_us else None
        is_same = max(self.created_us, self.overwritten_us) < 1000 * theirs.last_ms
        is_renewed = self.changed_us > max(theirs.changed_us, theirs.began_us)
        return 0 if is_same and is_renewed and self._expired_us(theirs, now_ms) < timestamp else None

    def first_to_repeat_us(self, theirs: Lifetime, now_ms: int) -> int:
        """Return from when on the leader's writes belong to the sender's value."""
        return min(theirs.began_us, max(self._expired_us(theirs, now_ms), self.replaced_us))


def by_side(
    notes: Iterable[tuple[int, Write, bool]], ours_from_us: int, theirs_from_us: int, shared: Mapping[bytes, Sized]
) -> tuple[list[TimedWrite], list[TimedWrite]]:
    """Divide a key's writes. The leader's include those of other hand-overs, but none that both sides have executed."""
    ours, theirs, seen = list[TimedWrite](), list[TimedWrite](), Counter[bytes]()
    for timestamp, logged, is_merged in notes:
        write = remembered(logged)
        if timestamp >= (theirs_from_us if is_merged else ours_from_us) and write[KIND] != REPLAY:
            seen[write[COMMAND]] += not is_merged
            if is_merged or seen[write[COMMAND]] > len(shared.get(write[COMMAND], ())):
                (theirs if is_merged else ours).append((timestamp, write))
    return sorted(ours, key=itemgetter(WHEN)), theirs


def renewed(
    datastore: Datastore, value: Sequence[Write], conflicts: Conflicts, ours: Sequence[TimedWrite],
    theirs: Sequence[TimedWrite], now_ms: int,
) -> list[Write] | None:  # fmt: skip
    """Merge the leader's writes into the sender's whole value, which has `theirs`. None: no rule applies."""
    rules, found, changes = datastore.conflicts(), list(value), list[TimedWrite]()
    rules.note_fork(False)
    for timestamp, write in theirs:
        if write[KIND] == MODIFY and rules.kind(write) == EXPIRY:
            changes = [(timestamp, write)]
        elif write[KIND] == MODIFY:
            rules.note(timestamp, write, False)
    if len(value) == 1 and rules.is_removal(value[0]):  # it has expired at the sender meanwhile
        return [write for when, change in changes for write in conflicts.merge(when, change, 0, now_ms) or ()]
    changed_us = max((when for when, _ in changes), default=0)
    for timestamp, write in changes if value[-1][DEADLINE] > now_ms else ():
        rules.note(timestamp, datastore.with_deadline(write, value[-1][DEADLINE]), False)
    later = [at for at, (when, write) in enumerate(ours) if when > changed_us and rules.kind(write) == EXPIRY]
    if any(0 < write[DEADLINE] <= now_ms for _, write in (ours[at] for at in later[-1:])):
        return []  # the latest deadline has passed, and the leader has only what was written since
    for at, (timestamp, write) in enumerate(ours):
        is_change = rules.kind(write) == EXPIRY
        if not is_change or at in later[-1:]:
            own = datastore.conflicts() if is_change or write[KIND] == CREATE else rules
            if write[KIND] == OVERWRITE or (merged := own.merge(timestamp, write, 0, now_ms)) is None:
                return None
            found += ((REPLAY, *one[1:DEADLINE], max(one[DEADLINE], 0)) for one in merged if one[COMMAND])
    return found
