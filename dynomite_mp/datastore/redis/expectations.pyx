"""What a follower must find in its datastore for an entry to apply. The leader collects it, and the follower checks it.

applier.py has the table of the checks.
"""

from libc.stdint cimport INT64_MAX, INT64_MIN, int64_t
from libc.stdlib cimport strtoll
from libc.string cimport memcmp

from dynomite_mp.datastore.redis.per_write cimport KIND_OVERWRITE, NOTHING, add_write
from dynomite_mp.datastore.redis.steps cimport about, split_name
from dynomite_mp.datastore.work cimport Executed
from dynomite_mp.protocol.log.slices cimport (
    Deadlines, Keys, Slice, Strings, Writes, WriteView, as_strings, bytes_of, next_write, slice_of
)

from dynomite_mp.protocol.log.entries import CANCELLED, EXPECT, NO_DEADLINE, RELOAD

cdef int KIND_EXPECT = EXPECT, KIND_RELOAD = RELOAD, KIND_CANCELLED = CANCELLED
cdef int64_t MISSING = -2, UNPROBED = INT64_MIN, PERSISTS = NO_DEADLINE
cdef int64_t UNWRITTEN = -1         # as a deadline in `executed.keys`: only CANCELLED writes name the key so far


cdef int add_expectation(Writes writes, Slice name, int64_t deadline) except -1:
    cdef Slice command
    _owner = about(b"EXISTS", name, &command)
    return add_write(writes, KIND_EXPECT, command.number, name, command, slice_of(b":1\r\n"), deadline)


cdef int add_removal(Writes writes, Slice name, int kind) except -1:
    cdef Slice command
    _owner = about(b"UNLINK", name, &command)
    return add_write(writes, kind, command.number, name, command, NOTHING, 0)


# ---- at the leader

cdef class EntryKeys:
    """Collects what followers must expect of the keys of one entry."""

    def __cinit__(self):
        self.executed, self.before = Executed.__new__(Executed), Keys.__new__(Keys)

    cdef int probe(self, Strings names) except -1:
        cdef Py_ssize_t at
        self.before.reserve(names.used)
        for at in range(names.used):
            self.before.put(names.slices[at], UNPROBED, False)
        return 0

    cdef int note_probes(self, Strings replies) except -1:
        """The first replies are those of PTTL for the keys in `before`."""
        cdef Py_ssize_t at
        for at in range(min(self.before.used, replies.used)):
            if replies.slices[at].p[0] == c':':
                self.before.slices[at].number = strtoll(replies.slices[at].p + 1, NULL, 10)
        return 0

    cdef int note_probe(self, Slice name, int64_t left_ms) except -1:
        """Take a script's probe of a key that it has not declared."""
        cdef Py_ssize_t place = self.before.put(name, left_ms, False)
        if self.before.slices[place].number == UNPROBED:
            self.before.slices[place].number = left_ms
        return 0

    cdef Writes note_missing(self, Strings names):
        """Let the followers delete those of the probed keys that did not exist. Return their removals."""
        cdef Writes removals = Writes.__new__(Writes)
        cdef Keys seen = self.executed.keys
        cdef Py_ssize_t at, place
        for at in range(names.used):
            place = self.before.find(names.slices[at].p, names.slices[at].n)
            if place >= 0 and self.before.slices[place].number == MISSING:
                add_removal(removals, names.slices[at], KIND_OVERWRITE)
                place = seen.put(names.slices[at], UNWRITTEN, False)
                if seen.slices[place].number == UNWRITTEN:
                    seen.slices[place].number = 0
                    self.executed.absent.push(names.slices[at], 0)
        return removals

    cdef Writes checked(self, Writes writes, int removal_kind):
        """The writes of one operation, with the checks that a follower needs between them. A key that has expired
        in between is deleted by a write of `removal_kind`."""
        cdef Writes found = Writes.__new__(Writes)
        cdef Keys seen = self.executed.keys
        cdef WriteView write
        cdef bint builds
        cdef int64_t deadline
        cdef Py_ssize_t at = 0, index, place
        found.reserve(writes.used)
        seen.reserve(writes.count)
        while next_write(writes, &at, &write):
            builds = write.kind != KIND_OVERWRITE and write.kind != KIND_RELOAD and write.kind != KIND_CANCELLED
            for index in range(write.key_count):
                place = seen.put(write.keys[index], UNWRITTEN, False)
                deadline = seen.slices[place].number
                if write.kind != KIND_CANCELLED:
                    seen.slices[place].number = 0
                if builds and deadline > 0:
                    self.after_deadline(found, write.keys[index], deadline, removal_kind)
                elif builds and deadline == UNWRITTEN:
                    self.before_first(found, write.keys[index], write.database)
            found.push_write(&write)
            self.has_unknown |= write.kind == KIND_RELOAD
            if write.deadline > 0 and write.kind != KIND_CANCELLED and write.key_count:
                place = seen.put(write.keys[0], 0, False)
                seen.slices[place].number = write.deadline
        return found

    cdef int before_first(self, Writes found, Slice key, int database) except -1:
        """Note the state of a key that the entry's first write of it builds on."""
        cdef Py_ssize_t place = self.before.find(key.p, key.n)
        cdef int64_t left_ms = UNPROBED if place < 0 else self.before.slices[place].number
        if left_ms == UNPROBED:
            self.has_unknown = True
            return add_write(found, KIND_RELOAD, database, key, NOTHING, NOTHING, 0)
        if left_ms == MISSING:
            return self.executed.absent.push(key, 0)
        if left_ms < 0:
            return self.executed.present.push(key, PERSISTS)
        # Lua rounds `left_ms`, and the datastore has its own clock.
        return self.executed.present.push(key, self.started_ms + min(left_ms, INT64_MAX - max(self.started_ms, 0)))

    cdef int after_deadline(self, Writes found, Slice key, int64_t deadline, int removal_kind) except -1:
        """A follower applies the entry at another time, so the key may have expired there and not here, or here and
        not there."""
        if deadline > self.ended_ms:
            return add_expectation(found, key, deadline)
        if deadline < self.started_ms:
            return add_removal(found, key, removal_kind)
        self.has_unknown = True
        return add_write(found, KIND_RELOAD, split_name(bytes_of(&key))[0], key, NOTHING, NOTHING, 0)


# ---- at a follower

cpdef add_entry(Writes writes, entry, bint checks_all):
    """Add the entry's checks, and then its writes."""
    cdef Strings absent = as_strings(entry.absent), present = as_deadlines(entry.present)
    cdef Py_ssize_t at
    for at in range(absent.used):
        add_removal(writes, absent.slices[at], KIND_OVERWRITE)
    for at in range(present.used):
        if checks_all or present.slices[at].number >= 0:
            add_expectation(writes, present.slices[at], 0)
    for _, _, _, _, own, _ in entry.operations:
        writes.extend(own)


cdef Deadlines as_deadlines(present):
    cdef Deadlines found
    if type(present) is Deadlines:
        return <Deadlines>present
    found = Deadlines.__new__(Deadlines)
    for name, end in present.items():
        found.append(name, min(end, <object>INT64_MAX))     # that of an earlier release may be larger
    return found


cpdef bint are_expected(Writes writes, Strings replies) noexcept:
    """Whether no reply is an error, or another one than the leader's."""
    cdef WriteView write
    cdef Py_ssize_t at = 0
    cdef Slice* reply = replies.slices
    if writes.count != replies.used:
        return False
    while next_write(writes, &at, &write):
        if reply.p[0] == c'-' or (write.expected.n and (
                write.expected.n != reply.n or memcmp(write.expected.p, reply.p, reply.n))):
            return False
        reply += 1
    return True
