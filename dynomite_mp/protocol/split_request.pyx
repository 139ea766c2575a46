"""The data path's interface to a request that is split over several owners. Each protocol has its own subclass."""

from libc.stdint cimport uint64_t

from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.protocol.command_lookup cimport CommandRow
from dynomite_mp.protocol.frames cimport RequestScan


cdef class SplitRequest:
    cdef int build(
        self, const char* p, const RequestScan* s, const CommandRow* row, const uint64_t* groups, size_t keys
    ) noexcept nogil:
        return SPLIT_UNFIT

    cdef void part(self, int i, const char** p, size_t* n) noexcept nogil:
        p[0], n[0] = NULL, 0

    cdef uint64_t group(self, int i) noexcept nogil:
        return 0

    cdef int accept(self, int i, const char* p, size_t n) noexcept nogil:
        return -1

    cdef int merge(self, Buf* out) noexcept nogil:
        return -1
