# The types with which overwrites.py is compiled.
cimport cython
from libc.stdint cimport int64_t

from dynomite_mp.protocol.log.slices cimport Keys
from dynomite_mp.replication.log.entry_log cimport EntryLog


@cython.final
cdef class Acknowledgement:
    cdef public object origin
    cdef public int64_t since, earliest_us, likely_us, latest_us

    cpdef bint precedes(self, int64_t timestamp, bint is_blind) noexcept
    cpdef bint loses_to(self, tuple last) except -1


@cython.final
cdef class Period:
    cdef public int64_t since, since_us
    cdef public Keys keys, blind_keys
    cdef public list overwrites


@cython.final
cdef class Overwrites:
    cdef EntryLog _log
    cdef Period _older, _newer
    cdef dict _latest

    cpdef bint covers(self, Acknowledgement acknowledged) noexcept
    cpdef note(self, keys, timestamp, origin, bint is_blind)
    cpdef set newer_among(self, keys, Acknowledgement acknowledged)
