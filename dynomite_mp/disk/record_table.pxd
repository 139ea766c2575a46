# Records in memory, by the hash of their keys. See record_table.pyx.
cimport cython
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t


cdef enum:
    ROW_BYTES = 20
    IS_CHANGED = 1              # not in the engine, and not yet in a checkpoint
    IS_LEAVING = 2              # in the checkpoint that is being written
    IS_USED = 4                 # used since the clock hand last passed it
    IS_PINNED = 3


cdef struct Row:
    uint64_t high
    uint64_t low
    uint32_t space


cdef struct Entry:
    Entry* next
    Row row
    char* record                # NULL: there is no such key
    int64_t listed_ms           # its expiry in the engine's expiry index; 0: none
    uint32_t size
    uint8_t flags


@cython.final
cdef class RecordTable:
    cdef Entry** buckets
    cdef int bits
    cdef size_t count
    cdef size_t hand
    cdef size_t used_bytes

    cdef Entry* find(self, const Row* row) noexcept nogil
    cdef Entry* add(self, const Row* row) except NULL
    cdef void fill(self, Entry* entry, char* record, uint32_t size) noexcept nogil
    cdef void shrink(self, size_t most_bytes) noexcept nogil
    cdef void widen(self) noexcept nogil


cdef void hash_row(const uint64_t* seed, const char* key, size_t n, Row* row) noexcept nogil
cdef void write_row(const Row* row, char* to) noexcept nogil
cdef void read_row(const char* p, Row* row) noexcept nogil
