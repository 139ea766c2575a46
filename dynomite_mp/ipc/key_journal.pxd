# The face of key_journal.pyx: keys whose writes are under way in an io worker.
cimport cython
from cpython.buffer cimport Py_buffer
from libc.stddef cimport size_t
from libc.stdint cimport uint32_t, uint64_t
from libc.string cimport memcpy


cdef enum:
    JOURNAL_DATA_BYTES = 1048576
    KEY_BYTES_MOST = 65536
    MARKS = 64
    FETCH_AHEAD = 128
    LATE_NS = 25000000              # a key is noted anew when its write leaves so long after that
    PASSED_OVER = 0xFFFFFFFF        # instead of a length: the next key stands at the beginning


cdef extern from *:
    void fetch_line "__builtin_prefetch"(const void* p, int is_write) noexcept nogil


cdef struct JournalControl:
    uint64_t end                    # positions never wrap; index = position & mask
    uint64_t settled                # all replicas have the writes of keys before this position
    uint64_t rest[14]


cdef struct Mark:
    uint64_t at_ns
    uint64_t position


cdef inline uint64_t entry_stride(size_t n) noexcept nogil:
    return (n + 4 + 7) & ~<uint64_t>7


@cython.final
cdef class KeyJournal:
    cdef Py_buffer view
    cdef bint is_mapped
    cdef JournalControl* control
    cdef char* data
    cdef Mark[MARKS] marks          # where it ended at a time
    cdef int first_mark
    cdef int mark_count
    cdef uint64_t next_ns           # when settle() is to be called again

    cdef void make_room(self, uint64_t end) noexcept nogil
    cdef void settle(self, uint64_t now_ns, uint64_t oldest_ns) noexcept nogil
    cdef uint64_t step(self, uint64_t position, uint32_t* length) noexcept nogil
    cdef inline void note(self, const char* key, size_t n) noexcept nogil:
        """Before the write leaves: a key that is not here is not looked at."""
        cdef uint64_t end = self.control.end
        cdef uint64_t at = end & (JOURNAL_DATA_BYTES - 1)
        cdef uint64_t need = entry_stride(n)
        if n > KEY_BYTES_MOST:
            return
        if at + need > JOURNAL_DATA_BYTES:
            self.make_room(end + JOURNAL_DATA_BYTES - at + need)
            (<uint32_t*>(self.data + at))[0] = PASSED_OVER
            end += JOURNAL_DATA_BYTES - at
            at = 0
        elif end + need - self.control.settled > JOURNAL_DATA_BYTES:
            self.make_room(end + need)
        (<uint32_t*>(self.data + at))[0] = <uint32_t>n
        memcpy(self.data + at + 4, key, n)
        self.control.end = end + need
        # A lap of the journal is larger than a cache: the next keys would wait for their lines.
        fetch_line(self.data + ((at + need + FETCH_AHEAD) & (JOURNAL_DATA_BYTES - 1)), 1)
