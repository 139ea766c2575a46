# The base class of a multi-key request that is split into parts. Each protocol has its own subclass.
from libc.stdint cimport uint64_t

from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.protocol.command_lookup cimport CommandRow
from dynomite_mp.protocol.frames cimport RequestScan


cdef enum:
    # What build returns.
    SPLIT_BUILT = 0
    SPLIT_NO_MEMORY = -1
    SPLIT_UNFIT = -2            # wrong arity: a key without its value, or not `keys` keys


cdef class SplitRequest:
    cdef readonly int parts     # 0 until build has succeeded
    cdef readonly int waiting   # parts that have not replied
    cdef readonly size_t held_bytes     # frames and replies kept here, for the memory budget

    # Splits a complete request in array form whose row has a split. groups[i] is the group of its i-th key. Keys of one
    # group form a part, and parts are ordered by their first keys. Returns SPLIT_*, and keeps no pointer into p.
    cdef int build(
        self, const char* p, const RequestScan* s, const CommandRow* row, const uint64_t* groups, size_t keys
    ) noexcept nogil
    # Returns the frame of part i, which is valid until this object is freed or built again. May be called repeatedly.
    cdef void part(self, int i, const char** p, size_t* n) noexcept nogil
    cdef uint64_t group(self, int i) noexcept nogil
    # Copies the reply of part i, one whole frame; a second reply of a part changes nothing.
    # 0 others are missing, 1 all parts have replied, -1 memory is short (the part counts as not replied).
    cdef int accept(self, int i, const char* p, size_t n) noexcept nogil
    # Appends the one reply; 0, or -1 when memory is short (out is as it was then). May be called again.
    cdef int merge(self, Buf* out) noexcept nogil
