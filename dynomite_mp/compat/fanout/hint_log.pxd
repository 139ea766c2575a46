# Header of hint_log.pyx: a checksummed log in files, appended at one end and acknowledged from the other.
from libc.stdint cimport uint64_t

from dynomite_mp.protocol.buffer cimport Buf


cdef class Segment:
    cdef readonly uint64_t start    # position of its first record
    cdef readonly uint64_t size     # bytes of records in the file
    cdef readonly object path
    cdef readonly bint is_in_memory     # the segment has no file yet
    cdef bint is_unsynced
    cdef int fd

    cdef inline uint64_t end(self):
        return self.start + self.size


cdef class HintLog:
    cdef readonly object path
    cdef readonly uint64_t bytes_max
    cdef readonly uint64_t end      # position after the last record
    cdef readonly uint64_t acked    # records before this position are acknowledged
    cdef readonly uint64_t records  # number of unacknowledged records
    cdef readonly uint64_t lost     # records that could not be kept, since this process started
    cdef readonly int dirty_reason
    cdef readonly uint64_t dirty_marks      # calls of mark_dirty since this process started
    cdef readonly uint64_t dirty_since_ms
    cdef readonly str trouble       # the system's error text for the last failed write
    cdef uint64_t segment_bytes
    cdef uint64_t buffered          # records in the buffer
    cdef uint64_t retry_ms          # after records were dropped, appends are refused until this time
    cdef uint64_t disk_retry_ms     # after a disk error, the disk is not tried until this time
    cdef uint64_t now_ms            # time of the last append
    cdef Buf buffer
    cdef list segments
    cdef Segment current            # the one that this process appends to
    cdef object state_file
    cdef bint state_changed
    cdef bint is_open
    cdef bint gives_back            # records that cannot be stored are returned in given_back
    cdef list given_back            # (start, payload)

    cdef uint64_t c_append(self, const char* p, size_t n, uint64_t at_ms) except? 0
    cdef Segment segment_at(self, uint64_t position)
    cdef list buffered_records(self)
    cdef void let_buffer_go(self) noexcept
    cdef int put(self, bint is_in_memory) except -1
    cdef Segment new_segment(self, uint64_t start, bint is_in_memory)
    cdef uint64_t memory_bytes(self) except? 0
    cdef int put_on_disk(self) except -1
    cdef int disk_refused(self, failure) except -1
    cdef int give_up(self) except -1
    cdef bint has_unsaved(self) except -1
    cdef int trim(self) except -1
