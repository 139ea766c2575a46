# The face of clock.pyx: the hybrid logical clock that timestamps writes.
cimport cython
from libc.stdint cimport int64_t, uint64_t


cdef inline uint64_t timestamp_of_ns(uint64_t unix_ns) noexcept nogil:
    # Milliseconds in the upper 48 bits, the rest of the time in the lower 16, where timestamps of one moment count on.
    return (unix_ns // 1000000) << 16 | ((unix_ns % 1000000) << 16) // 1000000


@cython.final
cdef class HybridClock:
    cdef readonly uint64_t last     # the highest timestamp that was given out or followed
    cdef int64_t ahead              # of the cluster's fastest clock, against this machine's
    cdef int64_t shift              # debug_clock_offset_ms
    cdef uint64_t skew_max

    cdef uint64_t now(self, uint64_t unix_ns) noexcept nogil
    cdef bint follow(self, uint64_t remote, uint64_t unix_ns) noexcept nogil
    cdef inline uint64_t reading(self, uint64_t unix_ns) noexcept nogil:
        # The time, without giving out a timestamp.
        cdef uint64_t timestamp = timestamp_of_ns(unix_ns) + <uint64_t>(self.shift + self.ahead)
        return timestamp if timestamp > self.last else self.last
    cdef uint64_t limit(self, uint64_t unix_ns) noexcept nogil
