# The types with which entry_log.py is compiled.
cimport cython
from libc.stdint cimport int64_t

from dynomite_mp.protocol.log.slices cimport Writes, as_writes

cpdef bint may_write_any_key(entry) except -1
cpdef list overwrites_in(entries)


@cython.final
cdef class EntryLog:
    cdef public object _disk, _records, changes, was_damaged, was_emptied, _table_bytes, detached, is_pinned
    cdef public list terms
    cdef public dict epoch_ids
    cdef public int64_t last
    cdef int64_t _first_with_room, _appended_bytes, _unsliced_bytes

    cpdef term_at(self, seq)
    cpdef check_room(self)
    cpdef append(self, entries, packed)
    cpdef compact(self, bint delays_requests)
