# Keys out of a datastore's snapshot. See snapshot.pyx.
from libc.stdint cimport uint8_t, uint16_t, uint64_t

from dynomite_mp.proto.buffer cimport Buf


cdef enum:
    DEPTH = 3                       # of repetitions in each other


cdef struct Text:
    int form                        # WHOLE; 0 to 2: an integer of 1, 2 or 4 bytes; 3: compressed
    size_t at                       # of its bytes
    uint64_t stored                 # how many they are
    uint64_t size                   # of the text itself


cdef class Snapshot:
    cdef frozenset databases        # others than 0 whose keys would be wanted
    cdef object is_wanted
    cdef Buf data
    cdef uint16_t version
    cdef uint64_t database
    cdef uint64_t expiry_ms
    cdef readonly bint is_over
    # Where the parts of what is coming have been read to:
    cdef const char* part           # NULL: nothing of it has been read
    cdef size_t at
    cdef Text key
    cdef size_t value_at
    cdef int depth
    cdef const char* first[DEPTH]   # what is repeated begins there
    cdef uint64_t[DEPTH] left       # times

    cdef int read_version(self) except -1
    cdef bint read_one(self) except -1
    cdef int take_part(self, const uint8_t* p, size_t n) noexcept nogil
    cdef void skip_repeated(self) noexcept nogil
    cdef int go_on(self) except -1
    cdef int put_command(self, Buf* out, bytes key) except -1


cdef uint64_t checksum(const char* p, size_t n) noexcept nogil
# 1: read, and `at` is behind it; 0: more is to come; -1: there is no such thing.
cdef int take_number(const uint8_t* p, size_t n, size_t* at, uint64_t* number) noexcept nogil
cdef int take_text(const uint8_t* p, size_t n, size_t* at, Text* text) noexcept nogil
cdef bytes text_of(const char* p, const Text* text)
