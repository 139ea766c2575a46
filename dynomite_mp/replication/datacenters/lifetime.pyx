"""Which of two whole values of a key is more complete, after the key has expired in some datacenter.

A datastore deletes a key at its deadline, although a renewal from another datacenter may be on its way. Two values can
then result from the same writes and still differ: one has lost everything before the deadline. So each datacenter
knows since when its value has lost nothing, and every whole value carries that time.

Invariant: once a deadline of the key has passed, no value replaces one that has been complete for longer. The
datacenter with the latest renewal loses nothing after that renewal, so the key keeps what the renewal has found.

Those times cannot tell a value that has lost something from one that has expired as it would on a single server. So the
sender also says whether its value is exact: it has all the writes that it claims, and none of them came too late. An
exact value replaces any that has no other writes. So no receiver's value returns to the only writer of a key.

A vector also claims the writes that its shard has skipped, and a write that came in a whole value leaves no item in the
window. So a value carries the clock of its latest write too.

Invariant: no value replaces one that has a later write without a merge rule, whatever the vectors claim.
"""

from libc.stdint cimport int64_t

from dynomite_mp.datastore.interface import EXPIRY
from dynomite_mp.replication.datacenters.write_times import RANKS
from dynomite_mp.protocol.log.entries import (
    CANCELLED, COMMAND, CREATE, DEADLINE, EXPECT, EXPECTED, KEYS, KIND, MODIFY, NEW_KEY, OVERWRITE, RELOAD, REPLAY,
    remembered,
)

EXACT_AT, WRITTEN_AT = 7, 9         # in a packed lifetime; release 0.3.0 ignores the fields from EXACT_AT on

cdef int64_t NEVER = 1LL << 62, ABSENT = NEVER - 1


cdef int64_t deadline_us(deadline_ms) except? -1:
    """Convert a deadline to microseconds without overflow. A client may give any deadline that fits into 64 bits as
    milliseconds."""
    return min(deadline_ms, (ABSENT - 1) // 1000) * 1000 if deadline_ms > 0 else NEVER


def sent_lifetime(Lifetime lifetime, is_exact, awaited):
    packed = lifetime.packed
    return (*packed[:EXACT_AT], is_exact, awaited, *packed[WRITTEN_AT:])


def is_of_exact_value(sent):
    return len(sent) > EXACT_AT and sent[EXACT_AT]


cdef class Lifetime:
    """Of one key in one datacenter. Times are in microseconds, and 0 is earlier than any write in the window."""

    def __cinit__(self):
        self.deadline = self.first_deadline = NEVER

    @staticmethod
    def unpacked(packed):
        cdef Lifetime new = Lifetime.__new__(Lifetime)
        (new.created, new.complete_since, new.cleared, new.changed, new.deadline, new.first_deadline,
         new.has_no_deadline) = packed[:7]
        if len(packed) > WRITTEN_AT:
            new.written, new.decided = packed[WRITTEN_AT], packed[WRITTEN_AT + 1]
        return new

    @staticmethod
    def worst():
        """Return the lifetime of a value that any other value replaces."""
        cdef Lifetime new = Lifetime.__new__(Lifetime)
        new.complete_since = NEVER
        return new

    @staticmethod
    def of_result(deadline_ms, int64_t now):
        """Return the lifetime of a value that a command such as RENAME has just computed. None: the key is missing."""
        cdef Lifetime new = Lifetime.__new__(Lifetime)
        new.created, new.changed = ABSENT if deadline_ms is None else now, now
        new.deadline = new.first_deadline = deadline_us(deadline_ms or 0)
        return new

    @staticmethod
    def of_copy(int64_t written, int64_t complete_since):
        """Return the lifetime of a value from a catch-up, whose latest write has that clock. 0: it is unknown."""
        cdef Lifetime new = Lifetime.__new__(Lifetime)
        new.written, new.complete_since = written, max(complete_since, 0)
        return new

    def incomplete_before(self, int64_t clock):
        cdef Lifetime new = self.copy()
        new.complete_since = max(self.complete_since, clock)
        return new

    def note_copied_deadline(self, deadline_ms, int64_t changed):
        """Record the deadline of a value from a catch-up. The change that has set it is not earlier than `changed`."""
        self.changed = changed
        self.deadline = self.first_deadline = deadline_us(deadline_ms)

    @property
    def packed(self):
        fields = (self.created, self.complete_since, self.cleared, self.changed, self.deadline, self.first_deadline,
                  self.has_no_deadline)
        return (*fields, False, 0, self.written, self.decided) if self.written else fields

    cdef Lifetime copy(self):
        return Lifetime.unpacked(self.packed)

    cdef Lifetime logged_as(self, packed, bint is_new_value):
        """Return the lifetime that the log has with a whole value or a request. The window may reach further back now
        than when that was logged, and then knows more about the writes of an unchanged value."""
        cdef Lifetime new = Lifetime.unpacked(packed)
        if not (is_new_value or new.written):
            new.written, new.decided = self.written, self.decided
        return new

    cdef bint is_absent(self, int64_t now) noexcept:
        return self.created == ABSENT or self.created < self.deadline <= now

    # ---- the log

    cdef int note_found(self, deadline_ms) except -1:
        """Record that a write has found the key with this deadline."""
        cdef int64_t deadline = deadline_us(deadline_ms)
        self.first_deadline = min(self.first_deadline, deadline)
        if not self.changed:
            self.deadline = deadline
        return 0

    cdef void note_absent(self, int64_t now) noexcept:
        if self.created < self.deadline <= now:
            self.complete_since, self.cleared = max(self.complete_since, self.deadline), self.deadline
        elif self.created != ABSENT:    # it was emptied, or has expired at a deadline that is not in the window
            self.complete_since = now
            self.deadline = self.deadline if self.deadline <= now or self.has_no_deadline else NEVER
        self.created = ABSENT

    cdef int note(self, tuple logged, int64_t clock, int64_t now, kind_of) except -1:
        cdef bint is_applied = logged[KIND] != CANCELLED
        cdef tuple write = logged if is_applied else remembered(logged)
        if write[KIND] == RELOAD:       # a command such as RENAME; its result tells its deadline when it is sent
            write = (OVERWRITE, *write[1:])
        kind = write[KIND]
        cdef bint is_change = kind == OVERWRITE or write[DEADLINE] > 0 or (kind == MODIFY and kind_of(write) == EXPIRY)
        cdef bint has_effect = write[COMMAND] and kind != EXPECT
        if not is_applied and logged[DEADLINE] and (is_change or kind == EXPECT):
            self.note_found(logged[DEADLINE])
        elif not is_applied and logged[DEADLINE]:
            self.note_found(logged[DEADLINE])
            self.complete_since = max(self.complete_since, clock)
        if is_applied and self.created == ABSENT and has_effect and (kind == CREATE or not is_change):
            self.created = max(clock, self.cleared) if kind == REPLAY else clock
            self.has_no_deadline |= self.created < self.deadline <= now      # it has expired during the transaction
        if is_change and kind != REPLAY and kind != EXPECT:
            self.note_change(write, clock, now, is_applied)
        return 0

    cdef int note_write(self, tuple logged, int64_t clock, int64_t now, label) except -1:
        """`label`: see Conflicts.label; None if it is not known. The writes before the first noted one may be as late
        as `now`."""
        if logged[KIND] != EXPECT and (logged[KIND] != CANCELLED or logged[EXPECTED]):
            self.written = max(self.written or now, clock)
        if logged[KIND] == OVERWRITE or (logged[KIND] in (MODIFY, RELOAD) and label == ""):
            self.decided = max(self.decided, clock)
        return 0

    cdef int note_change(self, tuple write, int64_t clock, int64_t now, bint is_applied) except -1:
        cdef int64_t deadline = deadline_us(write[DEADLINE])
        cdef bint is_latest = clock >= self.changed, is_overwrite = write[KIND] == OVERWRITE
        self.first_deadline = deadline if is_latest and is_overwrite else min(self.first_deadline, deadline)
        if is_latest and not is_applied and self.is_absent(now):    # the reminder comes before the change itself
            self.note_absent(now)
            self.has_no_deadline = True
        if is_latest:
            self.changed, self.deadline = clock, deadline
        if is_overwrite:
            self.created = self.complete_since = self.cleared = clock
        if is_applied:
            self.has_no_deadline &= self.created == ABSENT
            self.note_passed(now)
        return 0

    cdef void note_passed(self, int64_t now) noexcept:
        """Record the key's expiry if it is due. A deadline that is already past deletes the key, and the merge rules
        repeat the writes that survive it."""
        if self.deadline <= now:
            self.created, self.complete_since, self.cleared, self.has_no_deadline = ABSENT, now, self.deadline, False

    def note_read(self, deadline_ms, int64_t now):
        if deadline_ms is None:
            self.note_absent(now)
            return
        self.created = now if self.created == ABSENT else self.created
        if deadline_ms:
            self.has_no_deadline = False
        elif self.created < self.deadline and not self.has_no_deadline:      # it was emptied and created again
            self.deadline = NEVER

    # ---- writes and values of other datacenters

    cdef bint is_too_late(self, int64_t clock, int64_t found_ms, int64_t now) noexcept:
        """Return whether a write is for a value that has expired here. `found_ms`: the past deadline of its key, or
        0."""
        if clock < self.deadline <= now or clock < self.cleared >= self.first_deadline:
            return True
        # After the latest change, that change decides. The write may have found the deadline of one that has lost.
        return not 0 < self.changed <= clock and 0 < found_ms * 1000 <= self.created < ABSENT

    def outlasts(self, Lifetime other not None, int64_t now):
        return min(self.first_deadline, other.first_deadline) <= now and self.rank(now) < other.rank(now)

    def has_later_write(self, Lifetime other not None, int64_t sent, int64_t now):
        """After a deadline has passed, `outlasts` decides instead. A write never counts against its own datacenter."""
        is_later = 0 < other.written < self.decided and self.decided % RANKS != sent % RANKS
        return is_later and not (self.has_expired(now) or other.has_expired(now))

    cpdef bint has_expired(self, int64_t now) noexcept:
        return self.first_deadline <= now

    cdef int64_t rank(self, int64_t now) noexcept:
        if self.has_no_deadline and self.created < self.deadline < NEVER:
            return NEVER            # even a missing key is better
        return max(self.complete_since, ABSENT if self.is_absent(now) else 0)

    def first_to_count(self, writes, int64_t now):
        if self.deadline > now:
            return self.cleared
        if not self.is_absent(now):
            return self.deadline
        creations = [clock for clock, write in writes if write[KIND] == CREATE or write[DEADLINE] == NEW_KEY]
        return min([clock for clock in creations if clock >= self.deadline], default=NEVER)

    cdef Lifetime replaced_by(self, Lifetime other, first_repeated, int64_t now):
        cdef Lifetime new = other.copy()
        new.first_deadline = min(self.first_deadline, other.first_deadline)
        if self.changed > other.changed:
            new.changed, new.deadline = self.changed, self.deadline
            new.has_no_deadline = new.created == ABSENT and first_repeated is None
            new.note_passed(now)
        elif new.is_absent(now):
            new.note_absent(now)
        if new.created == ABSENT and first_repeated is not None:
            new.created = first_repeated
        if first_repeated is not None:
            new.written = max(new.written or now, self.written or now)
            new.decided = max(new.decided, self.decided if self.decided >= first_repeated else 0)
        return new


cdef class Lifetimes:
    """Those of the keys of one transaction. `before` gives what the window knows, which is missing this transaction."""

    def __init__(self, before, kind_of, label_of):
        self.before, self.kind_of, self.label_of = before, kind_of, label_of
        self.merged, self.incomplete, self.by_key, self.known, self.replaced = [], set(), {}, {}, set()

    cpdef Lifetime of(self, bytes key, int64_t now, bint was_absent=False):
        cdef Lifetime lifetime
        cdef list own
        cdef Py_ssize_t at, noted
        for at in range(0, len(self.merged), 2):
            for write in self.merged[at + 1]:
                for one in write[KEYS]:
                    self.by_key.setdefault(one, []).append((self.merged[at], write))
        self.merged.clear()
        was_absent = was_absent and key not in self.replaced
        if was_absent or key not in self.known:
            lifetime, noted = (<Lifetime?>(self.before(key) or Lifetime())).copy(), 0
        else:
            lifetime, noted = self.known[key]
        if was_absent:
            lifetime.note_absent(now)
        own = self.by_key.get(key, [])
        for clock, write in own[noted:]:
            lifetime.note(write, clock, now, self.kind_of)
            has_label = self.label_of is not None and write[KIND] in (MODIFY, RELOAD)
            lifetime.note_write(write, clock, now, self.label_of(write) if has_label else None)
        if key in self.incomplete:
            lifetime.complete_since = max(lifetime.complete_since, now)
        self.known[key] = lifetime, len(own)
        return lifetime

    def note_incomplete(self, bytes key):
        self.incomplete.add(key)

    def replace(self, bytes key, Lifetime other not None, first_repeated, int64_t now):
        cdef Lifetime lifetime = self.of(key, now).replaced_by(other, first_repeated, now)
        self.known[key] = lifetime, len(self.by_key.get(key, ()))
        self.replaced.add(key)
        self.incomplete.discard(key)
        return lifetime
