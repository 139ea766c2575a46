"""The one interface through which the request path reaches fan-out and the protocol of Netflix Dynomite.

The path calls a hook because of the topology, a frame or a request, and never asks which replication mode is in force.
The io worker installs compat.fanout.io.path, which knows the mode. Without it, the path serves the log and clusters
without replicas.
"""

from libc.stdint cimport uint16_t, uint32_t, uint64_t

from dynomite_mp.protocol.command_lookup cimport CommandRow
from dynomite_mp.protocol.dnode.header cimport Extension
from dynomite_mp.protocol.frames cimport RequestScan
from dynomite_mp.workers.io.path.source_conn cimport SourceConn
from dynomite_mp.workers.links.conn cimport Conn
from dynomite_mp.workers.links.hooks cimport TAKEN
from dynomite_mp.workers.links.request cimport Request
from dynomite_mp.workers.links.target_conn cimport TargetConn


cdef class CompatHooks:
    # ---- requests with keys, in a cluster with replicas that the log does not serve

    cdef int dispatch(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1:
        """Send a request to its replicas. Return TAKEN, REFUSED or HOLD."""
        raise NotImplementedError

    cdef int read_next(self, Request* request, const CommandRow* row, const char* p, size_t n, bint is_first) except -1:
        """Send a read to the next rack."""
        raise NotImplementedError

    cdef int outcome(self, Request* request, int rack, int what, const char* reply, size_t reply_len,
                     const char* p, size_t n) except -1:
        """Handle one target's outcome, for a plan above PLAN_ONE_READ."""
        raise NotImplementedError

    cdef int to_other_datacenters(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1:
        """Pass on a request for all nodes."""
        return 0

    cdef bint orders_writes(self) noexcept:
        """Return whether one replica gives a key's writes their order."""
        return False

    cdef bint executes(self, uint32_t token) except -1:
        """Return whether this node is that replica."""
        return False

    cdef bint repeats_requests(self) noexcept:
        """Return whether the other replicas execute a request again, unless they get its effect."""
        return False

    # ---- writes

    cdef int admit_write(self, uint32_t flags) noexcept:
        """Return whether a write may begin: TAKEN, HOLD or REFUSED."""
        return TAKEN

    cdef const char* rewrite(self, const char* p, RequestScan* scan, const CommandRow* row, uint32_t flags,
                             RequestScan* rewritten) except? NULL:
        """Return the write that replaces an admitted one, valid until the next call, or NULL."""
        return NULL

    cdef void timestamp(self, Request* request, const char* p, size_t n) noexcept:
        """Give a timestamp to a write that only this node's datastore executes."""

    cdef bint is_superseded(self, Request* request, const char* p, size_t n) except -1:
        """Return whether the datastore must skip a write that has a timestamp."""
        return False

    cdef int write_answered(self, Request* request, TargetConn conn, int rack, int what, int fate,
                            const char* p, size_t n) except -1:
        """Take note of a target's reply to the write p[:n], which has a timestamp."""
        return 0

    cdef int write_unanswered(self, Request* request, TargetConn conn, const char* p, size_t n) except -1:
        """Take note that a target has not answered a write in time."""
        return 0

    cdef int write_lost(self, Request* request, TargetConn conn, bint is_unsent, const char* p, size_t n) except -1:
        """Take note that a connection has closed before the reply to a write."""
        return 0

    cdef bint must_avoid_stale(self, const Request* request) noexcept:
        """Return whether a request must not go to a peer that is missing writes."""
        return False

    cdef object stale_peers(self):
        """Return the addresses of the peers that are missing writes."""
        return ()

    # ---- frames

    cdef int from_peer(self, SourceConn peer, const char* p, RequestScan* scan, const CommandRow* row, uint32_t flags,
                       const Extension* extension) except -1:
        """Handle a peer's request whose extension has flags or fields."""
        raise NotImplementedError

    cdef int adopt(self, Request* request) except -1:
        """Give a request the id and the timestamp of `incoming`."""
        return 0

    cdef bytes with_types(self, uint16_t command, bytes request, bytes reply):
        """Convert the RESP2 reply of a peer to RESP3."""
        return reply

    cdef int heard_clock(self, Conn conn, uint64_t clock) except -1:
        """Take note of a peer's clock."""
        return 0

    cdef uint64_t clock_reading(self) noexcept:
        """Return the time for the extension of a reply, or 0."""
        return 0

    cdef size_t describe_write(self, Request* request, const char** data) noexcept:
        """Point `data` at the extension of a write that has a timestamp, and return its length."""
        return 0

    # ---- turns

    cdef void end_turn(self) noexcept:
        """Commit what this turn has queued for the replication process."""

    cdef bint tick(self) except -1:
        """Check the deadlines. Return whether another tick is needed."""
        return False
