"""The interface between connections and their request path: shared state, and hooks that the path implements.

`DataPath` is the base class of an io worker's request path (io.path.request_path) and of the paths of the replication
process. A connection calls a hook when a frame is complete, a deadline has passed or the connection is lost.
Connections never call each other. The base class handles no requests.
"""

from libc.stdint cimport uint16_t, uint64_t

from dynomite_mp.ipc.counters cimport SlabWriter
from dynomite_mp.protocol.dnode.header cimport Extension
from dynomite_mp.protocol.frames cimport RequestScan
from dynomite_mp.protocol.protocol cimport protocol_of
from dynomite_mp.workers.links.conn cimport Conn, PollSet
from dynomite_mp.workers.links.cells cimport bind_cells
from dynomite_mp.workers.links.request cimport Request, Slot


cdef class DataPath(PollSet):
    """The state that connections share. `schedule_tick` starts the 10 ms timer."""

    def __init__(self, schedule_turn, schedule_tick, SlabWriter slab, sessions, int data_store=0):
        super().__init__(schedule_turn)
        self.schedule_tick = schedule_tick
        self.slab = slab
        self.protocol = protocol_of(data_store)
        self.hears_pieces = self.protocol.answers_in_pieces
        self.sessions = sessions
        self.lingering = []
        self.timeout_ns = self.silence_ns = 5000000000
        self.gather_bytes = 16384       # what Redis reads at once, so a larger batch gains nothing
        self.client_soft_bytes = 8 << 20
        self.client_hard_bytes = 1 << 30
        self.datastore_bytes = 256 << 20
        self.process_bytes = 4 << 30
        bind_cells(&self.cells)

    cdef int start_ticking(self) except -1:
        if not self.ticking:
            self.ticking = True
            self.schedule_tick()

    cdef int handle(self, Conn source, const char* p, RequestScan* scan) except -1:
        """Handle the complete request at p. Return TAKEN, REFUSED, or HOLD to try it again later."""
        raise NotImplementedError

    cdef int protocol_error(self, Conn source, uint16_t code) except -1:
        """Handle input that cannot be parsed. Nothing after it can be parsed either."""
        raise NotImplementedError

    cdef void stop_waiting(self, Conn source) noexcept:
        """Note that the client's next request no longer waits for the order of writes."""

    cdef int target_reply(self, Conn target, Slot* slot, const char* p, size_t n, bint is_error) except -1:
        """Handle the reply for the oldest slot, which has left the queue."""
        raise NotImplementedError

    cdef int target_expired(self, Conn target, Slot* slot, const char* p, size_t n) except -1:
        """Detach the request p[:n] from its slot, because its deadline has passed. The slot stays in the queue."""
        raise NotImplementedError

    cdef int target_lost(self, Conn target, Slot* slot, const char* p, size_t n) except -1:
        """Handle a request that a lost connection did not answer. p[:n] are the bytes that were queued for it."""
        raise NotImplementedError

    cdef int target_changed(self, Conn target) except -1:
        """Note that the connection has gone up or down (is_up)."""
        raise NotImplementedError

    cdef void target_sent(self, Conn target, uint64_t waited_ns) noexcept:
        """Note that all queued requests have been sent. The oldest waited for `waited_ns`."""

    cdef void target_mismatch(self, Conn target) noexcept:
        """Count a reply that no request waited for, or a request whose reply was skipped."""

    cdef int handle_peer(self, Conn source, const char* p, RequestScan* scan, bint is_forward,
                         const Extension* extension) except -1:
        """Handle a peer's request: for the local datastore, or with `is_forward` for all racks of this datacenter."""
        raise NotImplementedError

    cdef int peer_log(self, Conn source, bytes frame, bint wants_reply) except -1:
        """Handle a frame of the replication log."""
        raise NotImplementedError

    cdef int peer_gossip(self, Conn source, const char* p, size_t n) except -1:
        """Handle gossip text from a Netflix Dynomite node."""
        raise NotImplementedError

    cdef int heard_clock(self, Conn conn, uint64_t clock) except -1:
        """Take note of the clock in another node's reply."""
        return 0

    cdef size_t describe_reply(self, Request* request, char* data) noexcept:
        """Write the data field of a reply to a dynomite-mp node, and return its length."""
        data[0] = c"d"
        return 1

    cdef size_t describe_run(self, uint64_t run, char* data) noexcept:
        """Write the data field of one reply to `run` consecutive requests, and return its length."""
        data[0] = c"d"
        return 1

    cdef size_t describe_write(self, Request* request, const char** data) noexcept:
        """Point `data` at the data field of a timestamped write for a dynomite-mp node, and return its length."""
        data[0] = b"d"
        return 1

    cdef void peer_opened(self, Conn source, int change) noexcept:
        """Count an inbound peer connection that has opened (`change` is 1) or closed (-1)."""
