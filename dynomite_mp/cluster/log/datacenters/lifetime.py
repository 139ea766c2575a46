"""Which of two whole values of a key is more complete, after the key has expired in some datacenter.

A datastore deletes a key at its deadline, although a renewal from another datacenter may be on its way. Two values can
then result from the same writes and still differ: one has lost everything before the deadline. So each datacenter
knows since when its value has lost nothing, and every whole value carries that time.

Invariant: once a deadline of the key has passed, no value replaces one that has been complete for longer. The
datacenter with the latest renewal loses nothing after that renewal, so the key keeps what the renewal has found.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final

from dynomite_mp.proto.log.entries import (
    CANCELLED,
    CREATE,
    EXPECT,
    MODIFY,
    NEW_KEY,
    OVERWRITE,
    REPLAY,
    Write,
    remembered,
)

NEVER: Final = 1 << 62
ABSENT: Final = NEVER - 1
EXPIRY: Final = "expiry"  # see Conflicts.kind

Packed = tuple[int, int, int, int, int, int, bool]


@dataclass(slots=True)
class Lifetime:
    """Of one key in one datacenter. Times are in microseconds, and 0 is earlier than any write in the window."""

    created: int = 0
    """The clock of the write that has created the value, or ABSENT."""
    complete_since: int = 0
    """The value lacks no write that is later than this."""
    cleared: int = 0
    """When an overwrite or a deadline has ended the previous value. Earlier writes do not count."""
    changed: int = 0
    """The clock of the latest overwrite or change of the expiry."""
    deadline: int = NEVER
    """The one that this change has set."""
    first_deadline: int = NEVER
    """The earliest that the key has had in any datacenter, since the last overwrite."""
    lacks_deadline: bool = False
    """The latest change has found no key here, so the value that was created afterwards would never expire."""

    @property
    def packed(self) -> Packed:
        times = self.created, self.complete_since, self.cleared, self.changed, self.deadline, self.first_deadline
        return *times, self.lacks_deadline

    def _is_absent(self, now: int) -> bool:
        return self.created == ABSENT or self.created < self.deadline <= now

    # ---- the log

    def note_found(self, deadline_ms: int) -> None:
        """A write has found the key with this deadline."""
        self.first_deadline = min(self.first_deadline, deadline_ms * 1000)
        if not self.changed:
            self.deadline = deadline_ms * 1000

    def note_absent(self, now: int) -> None:
        if self.created < self.deadline <= now:
            self.complete_since, self.cleared = max(self.complete_since, self.deadline), self.deadline
        elif self.created != ABSENT:  # it was emptied, or has expired at a deadline that is not in the window
            self.complete_since, self.deadline = now, self.deadline if self.deadline <= now else NEVER
        self.created = ABSENT

    def note(self, logged: Write, clock: int, now: int, kind_of: Callable[[Write], str]) -> None:
        write, is_applied = remembered(logged), logged[0] != CANCELLED
        is_change = write[0] == OVERWRITE or write[5] > 0 or (write[0] == MODIFY and kind_of(write) == EXPIRY)
        if not is_applied and logged[5] and (is_change or write[0] == EXPECT):
            self.note_found(logged[5])
        elif not is_applied and logged[5]:
            self.first_deadline = min(self.first_deadline, logged[5] * 1000)
            self.complete_since = max(self.complete_since, clock)
        if is_applied and write[3] and (write[0] == CREATE or not is_change) and self.created == ABSENT:
            self.created = max(clock, self.cleared) if write[0] == REPLAY else clock
            self.lacks_deadline |= self.created < self.deadline <= now  # it has expired during the transaction
        if is_change and write[0] not in (REPLAY, EXPECT):
            self._note_change(write, clock, now, is_applied=is_applied)

    def _note_change(self, write: Write, clock: int, now: int, *, is_applied: bool) -> None:
        deadline = write[5] * 1000 if write[5] > 0 else NEVER
        is_latest, is_overwrite = clock >= self.changed, write[0] == OVERWRITE
        self.first_deadline = deadline if is_latest and is_overwrite else min(self.first_deadline, deadline)
        if is_latest and not is_applied and self._is_absent(now):  # the reminder comes before the change itself
            self.note_absent(now)
            self.lacks_deadline = True
        if is_latest:
            self.changed, self.deadline = clock, deadline
        if is_overwrite:
            self.created = self.complete_since = self.cleared = clock
        if is_applied:
            self.lacks_deadline &= self.created == ABSENT
            self._note_passed(now)

    def _note_passed(self, now: int) -> None:
        """A deadline that is already past deletes the key, and the merge rules repeat the writes that survive it."""
        if self.deadline <= now:
            self.created, self.complete_since, self.cleared, self.lacks_deadline = ABSENT, now, self.deadline, False

    def note_read(self, deadline_ms: int | None, now: int) -> None:
        """The whole value was read. It has that deadline, or 0; None: there is no key."""
        if deadline_ms is None:
            self.note_absent(now)
            return
        self.created = now if self.created == ABSENT else self.created
        if deadline_ms:
            self.lacks_deadline = False
        elif self.created < self.deadline and not self.lacks_deadline:  # it was emptied and created again
            self.deadline = NEVER

    # ---- writes and values of other datacenters

    def is_too_late(self, clock: int, found_ms: int, now: int) -> bool:
        """Whether a write is for a value that has expired here. It has found a key with the deadline `found_ms`."""
        if clock < self.deadline <= now or clock < self.cleared >= self.first_deadline:
            return True
        return 0 < found_ms * 1000 <= self.created < ABSENT

    def outlasts(self, other: "Lifetime", now: int) -> bool:
        """Whether this value must not be replaced by the other one."""
        return min(self.first_deadline, other.first_deadline) <= now and self._rank(now) < other._rank(now)

    def _rank(self, now: int) -> int:
        if self.lacks_deadline and self.created < self.deadline < NEVER:
            return NEVER  # even a missing key is better
        return max(self.complete_since, ABSENT if self._is_absent(now) else 0)

    def first_to_count(self, writes: Iterable[tuple[int, Write]], now: int) -> int:
        """Return the clock from which writes count on top of this value. None of them changes the expiry."""
        if self.deadline > now:
            return self.cleared
        if not self._is_absent(now):
            return self.deadline
        creations = (clock for clock, write in writes if write[0] == CREATE or write[5] == NEW_KEY)
        return min((clock for clock in creations if clock >= self.deadline), default=NEVER)

    def replaced_by(self, other: "Lifetime", first_repeated: int | None, now: int) -> "Lifetime":
        """The other value is taken, and the writes from that clock on are repeated on top of it."""
        new = Lifetime(*other.packed)
        new.first_deadline = min(self.first_deadline, other.first_deadline)
        if self.changed > other.changed:
            new.changed, new.deadline = self.changed, self.deadline
            new.lacks_deadline = new.created == ABSENT and first_repeated is None
            new._note_passed(now)
        elif new._is_absent(now):
            new.note_absent(now)
        if new.created == ABSENT and first_repeated is not None:
            new.created = first_repeated
        return new


class Lifetimes:
    """Those of the keys of one transaction. `before` gives what the window knows, which lacks this transaction."""

    def __init__(self, before: Callable[[bytes], Lifetime | None], kind_of: Callable[[Write], str]) -> None:
        self._before, self._kind_of = before, kind_of
        self.merged: list[tuple[int, list[Write]]] = []  # behind their clocks; few transactions need them by key
        self.incomplete: set[bytes] = set()  # keys that lack a write for another reason than expiry
        self._by_key: dict[bytes, list[tuple[int, Write]]] = {}
        self._known: dict[bytes, tuple[Lifetime, int]] = {}  # each with the number of those writes that it covers
        self._replaced: set[bytes] = set()

    def of(self, key: bytes, now: int, *, was_absent: bool = False) -> Lifetime:
        """`was_absent`: the transaction has found no such key."""
        for clock, writes in self.merged:
            for write in writes:
                for one in write[2]:
                    self._by_key.setdefault(one, []).append((clock, write))
        self.merged.clear()
        was_absent = was_absent and key not in self._replaced
        if was_absent or key not in self._known:
            self._known[key] = Lifetime(*(self._before(key) or Lifetime()).packed), 0
        (lifetime, noted), own = self._known[key], self._by_key.get(key, [])
        if was_absent:
            lifetime.note_absent(now)
        for clock, write in own[noted:]:
            lifetime.note(write, clock, now, self._kind_of)
        if key in self.incomplete:
            lifetime.complete_since = max(lifetime.complete_since, now)
        self._known[key] = lifetime, len(own)
        return lifetime

    def replace(self, key: bytes, other: Lifetime, first_repeated: int | None, now: int) -> Lifetime:
        """See Lifetime.replaced_by."""
        lifetime = self.of(key, now).replaced_by(other, first_repeated, now)
        self._known[key] = lifetime, len(self._by_key.get(key, ()))
        self._replaced.add(key)
        self.incomplete.discard(key)
        return lifetime
