# Classifies error replies: was the request executed, and may it be retried? See refusals.pyx.
from libc.stdint cimport uint16_t

from dynomite_mp.protocol.buffer cimport Buf


cdef int fate_of(const char* p, size_t n) noexcept nogil
cdef bint says(const char* p, size_t n, uint16_t code) noexcept nogil
cdef bint is_error(const char* p, size_t n) noexcept nogil
cdef size_t quote_of(const char* p, size_t n) noexcept nogil
cdef int append_distinct(Buf* out, const char* p, size_t n) except -1
