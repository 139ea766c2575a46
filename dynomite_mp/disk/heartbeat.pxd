# The store's heartbeat during a long turn. See heartbeat.pyx.
cimport cython
from cpython.pythread cimport PyThread_type_lock
from libc.stdint cimport uint64_t

from dynomite_mp.protocol.buffer cimport Buf


@cython.final
cdef class Heartbeat:
    cdef public long long repeated_us
    cdef PyThread_type_lock lock    # guards the fields below
    cdef Buf fds
    cdef uint64_t intervals         # that have begun in this turn
    cdef bint has_sent

    cdef void send_locked(self, const char* line, ssize_t size) noexcept nogil
