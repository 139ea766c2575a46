# Declarations of source_conn.pyx: a connection that requests come from.
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t

from dynomite_mp.ipc.counters cimport SlabWriter
from dynomite_mp.workers.links.conn cimport Conn
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport Request, RequestQueue

cdef enum:
    WINDOW_LEAST = 128
    WINDOW_MOST = 4096
    ARGUMENTS_PER_WEIGHT = 8        # a request weighs 1, and 1 more for so many arguments


cdef class SourceConn(Conn):
    cdef DataPath path
    cdef RequestQueue queue
    cdef size_t in_flight_bytes
    cdef size_t in_flight_weight
    cdef size_t window              # the limit for that weight, if the source is a client
    cdef uint64_t timely_ns         # a reply within this time opens the window; 0: the window has not filled up
    cdef size_t parked_bytes        # replies that wait for an earlier one
    cdef uint32_t pause_bits
    cdef uint32_t wait_bucket       # 1 + order bucket it waits for, 0 = none
    cdef bint is_held
    cdef bint is_inner              # an internal source: it has no socket, but counts as open
    cdef bint is_finishing          # close when everything is answered and sent
    cdef bint is_parting            # is finishing, or will close after the next reply
    cdef uint64_t parted_at         # bytes_out when part() was called
    cdef bint is_half_closed        # the other side has sent its last byte
    cdef bint has_whole             # the frame at the head of inbuf is complete and not yet handled
    cdef bint frames_replies        # a peer: each reply needs a header with its request's id
    cdef uint64_t leader_tail         # position in the queue behind the last request of class lead
    cdef uint64_t leader_run          # the position where that unbroken run of such requests starts
    cdef bint is_script             # the request at hand may use keys that it does not name
    cdef bint is_leader_wide         # an unanswered one of them has keys of several tokens
    # With the replication log: see log_path.order. Each tail is the queue position behind the last such request.
    cdef int64_t stream             # the shard of all unanswered requests of class lead; -1: they have several
    cdef uint64_t awaited_tail      # one whose reply comes only from the leader
    cdef uint64_t write_tail
    cdef uint64_t unlogged_tail     # behind the last read that travels as a write, and whose reply is not logged
    cdef uint64_t waking_tail       # a write that may serve a blocked client
    cdef uint64_t reads_done        # no direct read before this position is unanswered
    cdef uint64_t frame_id          # of the request being handled
    cdef uint8_t group              # protocol group: GROUP_BASIC or GROUP_TYPED
    cdef uint8_t read_level         # consistency of its requests
    cdef uint8_t write_level
    cdef readonly object address

    cdef int emit(self, Request* request, const char* p, size_t n) except -1
    cdef int deliver(self, Request* request, const char* p, size_t n) except -1
    cdef int flush(self) except -1
    cdef void set_pause(self, uint32_t bit) noexcept
    cdef int clear_pause(self, uint32_t bit) except -1
    cdef bint may_follow(self, uint32_t token, bint has_several, bint is_wide, bint needs_leader) noexcept
    cdef bint has_direct_read(self) noexcept
    cdef void follow(self, bint has_several) noexcept
    cdef void wait_for_all(self) noexcept
    cdef int settle(self, size_t size, size_t weight, uint64_t started_ns) except -1
    cdef int flush_done(self) except -1
    cdef int finish(self) except -1
    cdef void part(self) noexcept
    cdef int drain(self) except -1
    cdef int check_limits(self) except -1
    cdef int detach_requests(self) except -1


cdef tuple source_statistics(list conns, SlabWriter slab, int queue_length)
cdef void detach_all(RequestQueue* queue) noexcept
