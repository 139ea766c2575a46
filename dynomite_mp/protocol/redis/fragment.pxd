# Splits a multi-key request into parts, and merges their replies. See fragment.pyx.
cimport cython
from libc.stdint cimport uint32_t, uint64_t

from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.protocol.command_lookup cimport CommandRow
from dynomite_mp.protocol.frames cimport RequestScan
from dynomite_mp.protocol.split_request cimport SplitRequest


cdef struct Part:
    uint64_t group
    size_t frame_at             # in Fragments.frame_bytes
    size_t frame_len
    char* reply                 # NULL until it has replied
    size_t reply_len
    size_t value_at             # in reply, behind any attributes
    size_t cursor               # in reply, during a merge; in frame_bytes, during a build
    uint32_t keys


@cython.final
cdef class Fragments(SplitRequest):
    cdef Part* part_table
    cdef uint32_t* part_of_key  # in the order of the request's keys
    cdef size_t keys
    cdef char* frame_bytes      # all parts' frames, one behind the other
    cdef int merge_by           # MERGE_*
    cdef bint is_write

    cdef void drop(self) noexcept nogil
    cdef int group_keys(self, const uint64_t* groups) noexcept nogil
    cdef int write_frames(self, const char* p, const RequestScan* s, int step) noexcept nogil
    cdef int first_error(self) noexcept nogil
    cdef bint is_partly_refused(self, int failed) noexcept nogil
    cdef bint merge_array(self, Buf* out) noexcept nogil
    cdef bint merge_sum(self, Buf* out) noexcept nogil
    cdef bint merge_ok(self, Buf* out) noexcept nogil
