# The recent writes that another datacenter may not have seen, by key. See window.pyx.
cimport cython
from libc.stdint cimport int64_t

from dynomite_mp.replication.datacenters.lifetime cimport Lifetime


@cython.final
@cython.no_gc
cdef class Item:
    cdef int64_t seq                # of the entry in this shard's log
    cdef bytes key
    cdef readonly int64_t origin, number
    cdef readonly int64_t clock, time       # see write_times.py
    cdef tuple shared               # its write, but the field EXPECTED may be that of another Item
    cdef object expected
    cdef str label                  # see Conflicts.label; None: it is concurrent with no entry, or is no client's write
    cdef readonly bint is_write     # False for a part of a whole value

    cdef tuple as_write(self)
    cdef int share(self, Item other) except -1
    cdef bint is_unseen(self, int64_t origin, dict seen) except -1


@cython.final
cdef class Concurrent:
    cdef dict seen
    cdef object conflicts
    cdef dict latest                # by label: the latest Item
    cdef Py_ssize_t read, uses
    cdef list noted                 # the Items; the origin has seen those before `first_unseen` after all
    cdef Py_ssize_t first_unseen
    cdef int64_t seen_time          # the latest of the noted Items and overwrites that the origin has seen
    cdef bint has_late

    cdef bint overlaps(self, int64_t origin, dict seen, int64_t time, int64_t clock) except -1


@cython.final
cdef class KeyWindow:
    cdef list all                   # Items; those before `start` are forgotten
    cdef Py_ssize_t start
    cdef dict labels                # how many items have each
    cdef dict by_origin
    cdef Item value                 # the last whole value that this shard has sent or taken
    cdef readonly dict contains     # what the last value that was taken had seen; it may include writes still to come
    cdef int64_t wanted             # the number of the entry that last asked for the whole value
    cdef bint was_needed
    cdef bint was_reload
    cdef int64_t asked              # the place of that request
    cdef int64_t asked_at           # its clock
    cdef readonly dict skipped      # the origin and number of the latest write, if the key waits for that side's value
    cdef int64_t skipped_clock      # of that write
    cdef readonly int64_t lost_before   # with `skipped`: earlier writes have lost a conflict that has no merge rule
    cdef readonly bint has_skipped  # no rule has fitted a remote write, so the log does not have it
    cdef Lifetime lifetime
    cdef readonly object marks      # of the writes in a value from a catch-up
    cdef Py_ssize_t size_bytes
    cdef str accumulation           # on disk: the label of all its writes if they only accumulate, and otherwise ""
    cdef bint is_shortened

    cdef Concurrent concurrent(self, int64_t origin, dict seen, str label, new)
    cdef int read(self, int64_t origin, Concurrent found, Py_ssize_t most) except -1
    cdef bint has_unseen(self, int64_t origin, dict seen) except -1
    cdef int note_skipped(self, int64_t origin, int64_t number, int64_t clock, bint has_no_rule) except -1
    cdef bint has_lost_nothing(self) except -1
    cdef void note_accumulation(self, str label) noexcept
    cdef Py_ssize_t shorten(self) except -1
    cdef int drop_first(self) except -1


@cython.final
cdef class Window:
    cdef object copy, label, kind
    cdef readonly bint has_third
    cdef readonly dict keys
    cdef readonly set expired       # keys with a merge after a deadline; `read` must not skip their lifetimes
    cdef tuple last_flush           # of a cache: its timestamp and its write
    cdef object order               # all Items, unless it is on disk
    cdef public int64_t since
    cdef readonly int64_t until     # the entries behind `since` up to `until` have been read
    cdef readonly bint has_marks
    cdef Py_ssize_t item_bytes
    cdef object scratch             # None: all writes are in memory
    cdef list unwritten
    cdef dict loaded                # on disk: the keys whose writes are also in memory, the least recently used first
    cdef readonly dict omitted      # for those with too many writes: the entry and clock of the last that is left out

    cpdef str accumulation_of(self, tuple write)
    cdef Py_ssize_t read_notes(self, bytes key, Py_ssize_t most_bytes) except -1
    cdef divided(self, writes)
    cdef int take(self, bytes key, tuple note) except -1
    cdef int apply(self, bytes key, tuple note) except -1
    cdef KeyWindow note_copied(self, Item item, reply)
    cdef KeyWindow note_own(self, Item item)
    cdef KeyWindow note_merged(self, Item item, bint is_value, reply)
    cdef int note_skipped_write(self, KeyWindow window, Item value, fields) except -1
    cdef str label_of(self, tuple write)
    cdef KeyWindow add(self, Item item)


cdef bint is_later(Item one, int64_t clock, int64_t origin) noexcept
cdef tuple marked(tuple write, absent)
