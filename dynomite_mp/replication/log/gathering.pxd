# Collects clients' requests, so that many share one entry of the log. See gathering.pyx.
cimport cython
from libc.stdint cimport int64_t, uint32_t, uint64_t

from dynomite_mp.protocol.log.slices cimport Slice


@cython.no_gc
cdef class Gathered:
    cdef Slice text                 # the command, whose owner it keeps alive
    cdef public int64_t token       # -1 if it has several keys
    cdef public uint32_t shard
    cdef public int level
    cdef public int protocol
    cdef public bint is_write
    cdef public bint is_overwrite   # it may be a blind overwrite
    cdef uint64_t handed_ns
    cdef bint is_counted            # the first of several that its client has sent together

    cdef int set_text(self, const char* p, size_t n) except -1
    cdef void drop_text(self) noexcept


@cython.final
cdef class Gathering:
    cdef list coordinators
    cdef list overwrites            # handed over at the end of the turn
    cdef list waiting               # handed over when the batch is complete
    cdef size_t waiting_bytes
    cdef size_t waiting_clients
    cdef size_t owed_clients        # those whose requests were handed over and are not answered
    cdef size_t expected_clients    # the highest sum of the two since the last batch
    cdef size_t last_client
    cdef bint is_last_overwrite     # the last request of this turn is in `overwrites`
    cdef uint64_t handed_ns
    cdef uint64_t answered_ns
    cdef uint64_t timed_ns          # when the last batch that has a reply was handed over
    cdef uint64_t batch_ns          # how long its first reply took

    cpdef int add(self, Gathered request, size_t client, bint is_alone) except -1
    cpdef void note_reply(self, Gathered request, uint64_t now_ns) noexcept
    cpdef bint hand_over(self, uint64_t now_ns) except -1
    cpdef bint is_waiting(self) noexcept
    cpdef bint awaits_clients(self) noexcept
    cdef bint is_complete(self, uint64_t now_ns) noexcept
    cdef int offer_overwrites(self) except -1
    cdef int submit_waiting(self) except -1
