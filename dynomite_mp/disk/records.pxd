# The current contents of a data set. See records.pyx.
cimport cython
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memcpy

from dynomite_mp.disk.record_table cimport Entry, RecordTable, Row
from dynomite_mp.protocol.buffer cimport Buf, buf_append


cdef enum:
    RECORD_HEAD = 13
    DATABASES_MOST = 16
    KIND_STRING = 0
    KIND_HASH = 4
    KIND_TIMED_HASH = 6
    KIND_FIELDS = 7
    KIND_PART = 8


cdef struct Tally:
    int64_t keys
    int64_t expiring
    int64_t expiries_s          # sum of the expiry times
    int64_t timed_hashes


cdef struct Piece:
    const char* p
    size_t n


cdef struct HashHead:           # see hash_records.pyx
    int64_t created_ms          # tells its parts from those that an earlier hash of this key may have left
    int64_t fields
    int64_t size                # of all fields, in bytes
    uint32_t parts
    uint32_t last_order


@cython.final
cdef class Records:
    cdef RecordTable table
    cdef object engine
    cdef uint64_t[2] seed
    cdef uint32_t[DATABASES_MOST] spaces
    cdef Tally[DATABASES_MOST] tallies
    cdef Buf notes
    cdef Buf changed            # of Entry*
    cdef Buf leaving
    cdef Buf scratch            # for hash_records
    cdef Buf head_scratch
    cdef Entry* last_noted      # the entry of the last note, and the size of the notes before it
    cdef size_t last_note_at
    cdef list wanted
    cdef public int64_t value_bytes_most
    cdef public int64_t now_ms
    cdef public dict lent
    cdef public list written
    cdef public bytes refusal
    cdef public object note_large
    cdef readonly size_t changed_bytes
    cdef readonly size_t removed
    cdef readonly size_t mean_bytes
    cdef readonly size_t reads

    cdef void place(self, int database, const char* key, size_t n, Row* row) noexcept nogil
    cdef void place_part(self, const Row* key, const HashHead* head, uint32_t part, Row* row) noexcept nogil
    cdef bint is_lent(self, const Row* row) except -1
    cdef int want(self, const Row* row) except -1
    cdef int fetch(self) except -1
    cdef Entry* stored(self, const Row* row) except NULL
    cdef Entry* living(self, const Row* row) except NULL
    cdef int note_whole_read(self, const Entry* entry) except -1
    cdef int put(self, Entry* entry, uint8_t kind, int64_t expires_ms, Piece key, Piece value) except -1
    cdef int remove(self, Entry* entry) except -1
    cdef int drop_parts(self, const Entry* entry) except -1
    cdef int replace(self, Entry* entry, char* record, uint32_t size) except -1
    cdef int tell_watchers(self, const Row* row, const char* record) except -1
    cdef int noted(self, Entry* entry) except -1
    cdef void count(self, const Entry* entry, int sign) noexcept nogil


cdef Row row_named(bytes text) except *


cdef inline int64_t expiry_in(const char* record) noexcept nogil:
    cdef int64_t expires_ms
    memcpy(&expires_ms, record + 1, 8)
    return expires_ms


cdef inline Piece key_in(const char* record) noexcept nogil:
    cdef uint32_t size
    memcpy(&size, record + 9, 4)
    return Piece(record + RECORD_HEAD, size)


cdef inline Piece value_in(const Entry* entry) noexcept nogil:
    cdef Piece key = key_in(entry.record)
    return Piece(key.p + key.n, entry.size - RECORD_HEAD - key.n)


cdef inline HashHead head_of(const Entry* entry) noexcept nogil:
    cdef HashHead head
    memcpy(&head, value_in(entry).p, sizeof(HashHead))
    return head


cdef inline int must_append(Buf* to, const void* p, size_t n) except -1:
    if buf_append(to, <const char*>p, n) < 0:
        raise MemoryError
    return 0
