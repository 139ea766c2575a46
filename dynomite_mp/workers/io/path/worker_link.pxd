# Declarations of worker_link.pyx: the pair of ring buffers between this io worker and another.
cimport cython
from libc.stdint cimport uint16_t, uint32_t, uint64_t

from dynomite_mp.ipc.counters cimport SlabWriter
from dynomite_mp.ipc.doorbell cimport Doorbell
from dynomite_mp.ipc.ring cimport SpscRing
from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.workers.links.request cimport Request, SlotQueue

cdef enum:
    LINK_NOTHING = 0               # what next_record() found
    LINK_TOOK_REQUEST = 1
    LINK_TOOK_REPLY = 2
    LINK_SKIP = 3                  # already handled or useless: call done_record() and continue

    OFFERED = 0                     # what became of a request or reply
    OFFER_FULL = 1
    OFFER_FAILED = 2

    READ_ONE = 0                    # what a request does, and to how many keys
    READ_WIDE = 1
    WRITE_ONE = 2
    WRITE_WIDE = 3


@cython.final
cdef class WorkerLink:
    cdef readonly int peer_index
    cdef uint32_t flags             # of the request that next_record() gave
    cdef uint32_t reply_status      # of the reply that it gave
    cdef SpscRing outbound
    cdef SpscRing inbound
    cdef Doorbell doorbell
    cdef object spill
    cdef object other_record        # (type, payload) -> None: cold messages on the same ring
    cdef SlotQueue waiting          # our requests at the other worker; the position is part of the id
    cdef Buf reads                  # the bytes of the waiting requests that are reads
    cdef uint64_t heard_ns          # when the other worker has answered last
    cdef uint64_t id_high
    cdef Buf overflow               # records that found the ring buffer full and must not be dropped, in order
    cdef int ring_index             # of the outbound ring
    cdef SlabWriter slab
    cdef bytes spilled              # keeps the bytes of a spilled record alive until done_record()
    cdef bytes spill_record
    cdef bint must_ring

    cdef int send_request(self, Request* request, uint32_t flags, uint64_t now_ns, uint64_t timeout_ns,
                          const char* p, size_t n, bint must_go, int kind, uint16_t bucket) except -1
    cdef int keep(self, uint32_t type, const char* head, size_t head_len, const char* p, size_t n) except -1
    cdef int send_reply(self, Request* request, const char* p, size_t n) except -1
    cdef int send_overflow(self) except -1
    cdef int next_record(self, const char** p, size_t* n, Request** request) except -1
    cdef int done_record(self) except -1
    cdef Request* next_expired(self, uint64_t now_ns, uint64_t timeout_ns) noexcept
    cdef list overdue_reads(self, uint64_t now_ns, uint64_t silence_ns)
    cdef void ring_doorbell(self) noexcept
    cdef int offer(self, uint32_t type, const char* head, size_t head_len, const char* p, size_t n) except -1
    cdef int offer_spilled(self, uint32_t type, bytes payload) except -1
    cdef Request* take(self, uint64_t req_id) noexcept
