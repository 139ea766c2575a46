# The changes that one checkpoint writes to the engine. See checkpoint.pyx.
cimport cython
from libc.stdint cimport int64_t, uint8_t, uint32_t

from dynomite_mp.protocol.buffer cimport Buf


cdef enum:
    LISTED_BYTES = 29               # size of a row in the expiry index


cdef struct Change:
    uint8_t[LISTED_BYTES] row       # padded with zeros
    uint8_t row_size
    uint8_t is_removal
    uint32_t size
    size_t at


@cython.final
cdef class Checkpoint:
    cdef Buf changes
    cdef Buf values
    cdef readonly int64_t first_expiry_ms

    cdef int add(self, const char* row, size_t row_size, const char* value, size_t size) except -1
    cdef int add_listed(self, const char* row, int64_t expires_ms, bint is_there) except -1
