# Which of two whole values of a key is more complete. See lifetime.pyx.
cimport cython
from libc.stdint cimport int64_t


@cython.final
cdef class Lifetime:
    cdef int64_t created            # the clock of the write that has created the value, or ABSENT
    cdef int64_t complete_since     # the value lacks no write that is later than this
    cdef readonly int64_t cleared   # when an overwrite or a deadline has ended the previous value
    cdef readonly int64_t changed   # the clock of the latest overwrite or change of the expiry
    cdef int64_t deadline           # the one that this change has set
    cdef int64_t first_deadline     # the earliest that the key has had in any datacenter, since the last overwrite
    cdef readonly bint has_no_deadline   # the latest change has found no key, so a later value would never expire
    cdef int64_t written            # the value has no write that is later than this; 0: unknown
    cdef readonly int64_t decided   # the clock of its latest overwrite or write without a merge rule

    cdef Lifetime copy(self)
    cdef Lifetime logged_as(self, packed, bint is_new_value)
    cdef bint is_absent(self, int64_t now) noexcept
    cdef int note_found(self, deadline_ms) except -1
    cdef void note_absent(self, int64_t now) noexcept
    cdef int note(self, tuple logged, int64_t clock, int64_t now, kind_of) except -1
    cdef int note_write(self, tuple logged, int64_t clock, int64_t now, label) except -1
    cdef int note_change(self, tuple write, int64_t clock, int64_t now, bint is_applied) except -1
    cdef void note_passed(self, int64_t now) noexcept
    cdef bint is_too_late(self, int64_t clock, int64_t found_ms, int64_t now) noexcept
    cpdef bint has_expired(self, int64_t now) noexcept
    cdef int64_t rank(self, int64_t now) noexcept
    cdef Lifetime replaced_by(self, Lifetime other, first_repeated, int64_t now)


@cython.final
cdef class Lifetimes:
    cdef object before, kind_of, label_of
    cdef list merged                # clock, writes, clock ..; few transactions need them by key
    cdef set incomplete             # keys that lack a write for another reason than expiry
    cdef dict by_key
    cdef dict known                 # each with the number of those writes that it covers
    cdef set replaced

    cpdef Lifetime of(self, bytes key, int64_t now, bint was_absent=*)
