# The base class of a multi-key request that is split into parts. Each protocol has its own subclass.
from libc.stdint cimport uint64_t

from dynomite_mp.proto.buffer cimport Buf
from dynomite_mp.proto.command_lookup cimport CommandRow
from dynomite_mp.proto.frames cimport RequestScan


cdef enum:
    # What build returns.
    SPLIT_BUILT = 0
    SPLIT_NO_MEMORY = -1
    SPLIT_UNFIT = -2            # a key without its value, or no request of `keys` keys: an error of its arity


cdef class SplitRequest:
    cdef readonly int parts     # 0 until build has succeeded
    cdef readonly int waiting   # parts that have not replied
    cdef readonly size_t held_bytes     # frames and replies kept here, for the memory budget

    # Cuts a complete request, no line typed by hand, whose row has a split. groups[i] is the group of its i-th key;
    # equal groups go together, parts stand in the order of their first keys. SPLIT_*; nothing of p is kept.
    cdef int build(
        self, const char* p, const RequestScan* s, const CommandRow* row, const uint64_t* groups, size_t keys
    ) noexcept nogil
    # The whole frame of part i; valid while this object lives and is not built anew. The same as often as asked for.
    cdef void part(self, int i, const char** p, size_t* n) noexcept nogil
    cdef uint64_t group(self, int i) noexcept nogil
    # Copies the reply of part i, one whole frame; a second reply of a part changes nothing.
    # 0 others are missing, 1 all parts have replied, -1 memory is short (the part counts as not replied).
    cdef int accept(self, int i, const char* p, size_t n) noexcept nogil
    # Appends the one reply; 0, or -1 when memory is short (out is as it was then). May be called again.
    cdef int merge(self, Buf* out) noexcept nogil
