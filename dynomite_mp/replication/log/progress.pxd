# The types with which progress.py is compiled.
cimport cython
from libc.stdint cimport int64_t

cdef int64_t WINDOW_BYTES


@cython.final
cdef class Progress:
    cdef public int64_t next, clean, applied, round, in_flight_bytes
    cdef public double current_ms, rejoin_ms
    cdef public object in_flight

    cpdef bint has_room(self) noexcept
    cpdef note_sent(self, packed)
    cpdef note_ack(self, ack)
