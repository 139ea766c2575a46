# The values in a reply. See reply_leaves.pyx.
from libc.stdint cimport int64_t

from dynomite_mp.protocol.frames cimport Span


cdef bint next_leaf(const char* p, size_t n, size_t* pos, Span* leaf, bint* is_null) noexcept nogil
cdef int64_t count_leaves(const char* p, size_t n) noexcept nogil
cdef bint is_nothing(const char* p, size_t n) noexcept nogil
