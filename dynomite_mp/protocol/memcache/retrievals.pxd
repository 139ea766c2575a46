# A retrieval of keys that have several owners. See retrievals.pyx.
cimport cython
from libc.stdint cimport uint64_t

from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.protocol.frames cimport Span
from dynomite_mp.protocol.split_request cimport SplitRequest


cdef struct Share:
    uint64_t group
    size_t keys
    Span request                    # in Retrievals.texts, like the keys
    Span reply                      # in Retrievals.replies
    size_t merged                   # bytes of the reply already merged
    bint has_replied

cdef struct Wanted:
    Span key
    int share


@cython.final
cdef class Retrievals(SplitRequest):
    cdef Buf texts
    cdef Buf replies
    cdef Share* shares
    cdef Wanted* wanted
    cdef size_t count

    cdef int share_of(self, uint64_t group) noexcept nogil
