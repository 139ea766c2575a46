# Declarations of hooks.pyx: the interface between connections and their path (request_path.RequestPath).
from libc.stdint cimport uint16_t, uint64_t

from dynomite_mp.ipc.counters cimport SlabWriter
from dynomite_mp.protocol.dnode.header cimport Extension
from dynomite_mp.protocol.frames cimport RequestScan
from dynomite_mp.protocol.protocol cimport Protocol
from dynomite_mp.workers.links.conn cimport Conn, PollSet
from dynomite_mp.workers.links.cells cimport IoCells
from dynomite_mp.workers.links.request cimport Request, Slot


cpdef enum:
    GROUP_BASIC = 0                 # clients that use the basic protocol (RESP2)
    GROUP_TYPED = 1                 # clients that have asked for typed replies (RESP3)
    GROUPS = 2
    ORDER_BUCKETS = 4096

    # Reasons for which a client is not read (ClientConn.pause_bits)
    PAUSE_BUDGET = 1                # its unanswered requests are over its soft budget
    PAUSE_HELD = 2                  # its next request waits for a condition
    PAUSE_PRESSURE = 4              # the process is over its budget
    PAUSE_AWAITED = 8               # the dispatcher has its last request; the socket is still read, to detect EOF

    # What happened to a request that was handed on
    TAKEN = 0
    HOLD = 1                        # not now: try the same request again later
    REFUSED = 2                     # an error was answered


cdef class DataPath(PollSet):
    cdef readonly SlabWriter slab
    cdef IoCells cells
    cdef const Protocol* protocol   # what clients and the datastore speak
    cdef object sessions            # answers HELLO, CLIENT, COMMAND ...
    cdef object schedule_tick
    cdef list lingering             # ClientConn that have sent their last reply and wait for the other side's EOF
    cdef uint64_t in_flight         # slots that owe a reply
    cdef readonly uint64_t clients  # open now
    cdef bint ticking
    cdef bint holds_writes          # nothing is sent to the datastore for now: state WRITES_ONLY
    cdef uint64_t timeout_ns
    cdef uint64_t silence_ns
    cdef size_t gather_bytes        # up to this much is batched while a datastore's reply is awaited
    cdef size_t client_soft_bytes
    cdef size_t client_hard_bytes
    cdef bint has_distinct_errors
    cdef size_t datastore_bytes
    cdef size_t process_bytes

    cdef int start_ticking(self) except -1
    # hooks, carried out by RequestPath
    cdef int handle(self, Conn source, const char* p, RequestScan* scan) except -1
    cdef int protocol_error(self, Conn source, uint16_t code) except -1
    cdef void stop_waiting(self, Conn source) noexcept
    cdef int target_reply(self, Conn target, Slot* slot, const char* p, size_t n, bint is_error) except -1
    cdef int target_expired(self, Conn target, Slot* slot, const char* p, size_t n) except -1
    cdef int target_lost(self, Conn target, Slot* slot, const char* p, size_t n) except -1
    cdef int target_changed(self, Conn target) except -1
    cdef void target_sent(self, Conn target, uint64_t waited_ns) noexcept
    cdef void target_mismatch(self, Conn target) noexcept
    cdef int handle_peer(self, Conn source, const char* p, RequestScan* scan, bint is_forward,
                         const Extension* extension) except -1
    cdef int peer_log(self, Conn source, bytes frame, bint wants_reply) except -1
    cdef int peer_gossip(self, Conn source, const char* p, size_t n) except -1
    cdef int heard_clock(self, Conn conn, uint64_t clock) except -1
    cdef size_t describe_reply(self, Request* request, char* data) noexcept
    cdef size_t describe_run(self, uint64_t run, char* data) noexcept
    cdef size_t describe_write(self, Request* request, const char** data) noexcept
    cdef void peer_opened(self, Conn source, int change) noexcept
