"""Fan-out's part of an io worker's data path. It implements the request path's compat_hooks.

    state -> timestamps -> missed_writes -> outcomes -> plans -> primary -> path

Each part holds references to the earlier ones. The hooks stay installed under the log, because requests from before the
switch may be in flight, and a peer may switch a moment later.
"""

from libc.stdint cimport int64_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memset

from dynomite_mp.compat.fanout.io.missed_writes cimport HINT_MISSED, HINT_UNKNOWN
from dynomite_mp.ipc.clock cimport unix_ns
from dynomite_mp.ipc.message_codec cimport ACK_ALL_NODES
from dynomite_mp.membership.route cimport PLAN_TO_PRIMARY
from dynomite_mp.protocol.buffer cimport buf_clear, buf_free, buf_init, buf_len, buf_ptr
from dynomite_mp.protocol.command_lookup cimport ACCESS_WRITE, EFFECT_EXPIRE_AT, CommandRow
from dynomite_mp.protocol.dnode.header cimport (
    EXTENSION_ERRAND, EXTENSION_FORCE_READ, EXTENSION_LEADER, EXTENSION_LEVEL_MASK, EXTENSION_LEVEL_SHIFT,
    EXTENSION_TIMESTAMP, Extension,
)
from dynomite_mp.protocol.frames cimport FRAME_OK, RequestScan
from dynomite_mp.protocol.verdicts cimport EXPIRY_ABSOLUTE, FATE_LARGE, FATE_UNDONE
from dynomite_mp.workers.io.path.codes cimport E_NOT_LEADER, MS
from dynomite_mp.workers.io.path.datastore_conn cimport DatastoreConn
from dynomite_mp.workers.io.path.peer_in_conn cimport PeerInConn
from dynomite_mp.workers.io.path.placing cimport (
    LEVEL_SHIFT, WITH_ERRAND, WITH_FAILOVER, WITH_FORCE, WITH_FORWARD, WITH_LOCAL_ONLY,
)
from dynomite_mp.workers.io.path.source_conn cimport SourceConn
from dynomite_mp.workers.io.path.steps cimport DOWN, OUT_ERROR, OUT_UNREACHABLE
from dynomite_mp.workers.links.conn cimport Conn
from dynomite_mp.workers.links.hooks cimport HOLD, TAKEN
from dynomite_mp.workers.links.request cimport Request, request_of, slots_at, slots_len
from dynomite_mp.workers.links.target_conn cimport TargetConn

from dynomite_mp.compat.netflix.resp3_shape import reshape_frame


cdef class FanoutPath(CompatHooks):
    def __cinit__(self, RequestPath path):
        self.path = path
        self.state = State()
        self.timestamps = Timestamps(path, path.owners, self.state)
        self.missed = MissedWrites(path, path.owners, self.state)
        self.outcomes = Outcomes(path, path.targets, path.answers)
        self.plans = Plans(path.targets, self.state, self.timestamps, self.missed, self.outcomes)
        self.primary = Primary(path, path.steps, path.owners, self.state, path.answers, self.plans)
        buf_init(&self.absolute)

    def __dealloc__(self):
        buf_free(&self.absolute)

    cdef int dispatch(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1:
        cdef int taken
        if self.state.has_primary and not request.is_forwarded:
            taken = self.primary.dispatch(request, row, p, n)
            if taken != DOWN:
                return taken
        return self.plans.dispatch(request, row, p, n)

    cdef int read_next(self, Request* request, const CommandRow* row, const char* p, size_t n, bint is_first) except -1:
        return self.plans.read_next(request, row, p, n, is_first)

    cdef int outcome(self, Request* request, int rack, int what, const char* reply, size_t reply_len,
                     const char* p, size_t n) except -1:
        if request.mode >= PLAN_TO_PRIMARY:
            return self.primary.outcome(request, what, reply, reply_len, p, n)
        return self.outcomes.outcome(request, rack, what, reply, reply_len, p, n)

    cdef int to_other_datacenters(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1:
        if self.state.fans_out:
            self.state.remote.send(request, row, p, n, self.path.now_ns, ACK_ALL_NODES)
        return 0

    cdef bint orders_writes(self) noexcept:
        return self.state.has_primary

    cdef bint executes(self, uint32_t token) except -1:
        return self.state.has_primary and self.primary.is_here(token)

    cdef bint repeats_requests(self) noexcept:
        return self.state.fans_out

    cdef int admit_write(self, uint32_t flags) noexcept:
        """Writes that have begun at another node go on."""
        if not self.state.fans_out or flags & WITH_LOCAL_ONLY:
            return TAKEN
        if self.path.now_ns < self.missed.paused_until_ns:
            return HOLD
        return TAKEN if flags & (WITH_ERRAND | WITH_FORWARD) else self.state.write_gate

    cdef const char* rewrite(self, const char* p, RequestScan* scan, const CommandRow* row, uint32_t flags,
                             RequestScan* rewritten) except? NULL:
        """Turn a relative expiry into an absolute one, once, at the coordinator.

        This is skipped if the cluster has Netflix Dynomite nodes, because they cannot parse RESTORE with ABSTTL.
        """
        if not (self.state.fans_out and (row.effect == EFFECT_EXPIRE_AT and scan.argc > 3 or self.state.has_primary)):
            return NULL
        if (flags & WITH_LOCAL_ONLY or (self.incoming != NULL and self.incoming.fields & EXTENSION_TIMESTAMP)
                or self.state.has_netflix_nodes):
            return NULL
        buf_clear(&self.absolute)
        if self.path.protocol.absolute_expiry(row, p, scan, <int64_t>(unix_ns() // MS),
                                              &self.absolute) != EXPIRY_ABSOLUTE:
            return NULL
        memset(rewritten, 0, sizeof(RequestScan))
        if self.path.protocol.next_request(buf_ptr(&self.absolute), buf_len(&self.absolute), rewritten) != FRAME_OK:
            return NULL
        return buf_ptr(&self.absolute)

    cdef void timestamp(self, Request* request, const char* p, size_t n) noexcept:
        if self.state.fans_out and request.timestamp == 0:
            self.timestamps.timestamp(request, p, n)

    cdef bint is_superseded(self, Request* request, const char* p, size_t n) except -1:
        return not self.timestamps.admit(request, self.path.forms.keys_of(p, n))

    cdef int write_answered(self, Request* request, TargetConn conn, int rack, int what, int fate,
                            const char* p, size_t n) except -1:
        if type(conn) is DatastoreConn and fate & FATE_UNDONE:
            self.timestamps.not_executed(request)
        if not request.is_owed:
            return 0
        if what == OUT_UNREACHABLE:
            return self.missed.by_target(request, conn, HINT_MISSED if fate & FATE_UNDONE else HINT_UNKNOWN, p, n)
        return self.missed.note_reply(request, rack, what == OUT_ERROR,
                                      fate & (FATE_UNDONE | FATE_LARGE) == FATE_UNDONE, p, n)

    cdef int write_unanswered(self, Request* request, TargetConn conn, const char* p, size_t n) except -1:
        return self.missed.by_target(request, conn, HINT_UNKNOWN, p, n)

    cdef int write_lost(self, Request* request, TargetConn conn, bint is_unsent, const char* p, size_t n) except -1:
        if isinstance(conn, DatastoreConn):
            if is_unsent:
                self.timestamps.not_executed(request)
            elif self.timestamps.recent is not None:
                self.timestamps.recent.has_unknown_outcome = True
        if request.is_owed:
            self.missed.by_target(request, conn, HINT_MISSED if is_unsent else HINT_UNKNOWN, p, n)
        return 0

    cdef bint must_avoid_stale(self, const Request* request) noexcept:
        """A write must not overtake the primary's hints."""
        return self.state.has_primary if request.is_write else not request.is_forced

    cdef object stale_peers(self):
        return self.missed.behind

    cdef int from_peer(self, SourceConn peer, const char* p, RequestScan* scan, const CommandRow* row, uint32_t flags,
                       const Extension* extension) except -1:
        cdef PeerInConn conn = <PeerInConn>peer
        cdef uint32_t level = (extension.flags >> EXTENSION_LEVEL_SHIFT & EXTENSION_LEVEL_MASK) << LEVEL_SHIFT
        if extension.flags & EXTENSION_LEADER:        # an earlier release asks each rack in turn
            if not self.primary.may_lead(p, scan, row):
                return self.path.answers.refuse(conn, E_NOT_LEADER)
            conn.goes_first = False
            flags = conn.group | (WITH_FORWARD if self.timestamps.is_remote(extension) else WITH_ERRAND | level)
        if extension.flags & EXTENSION_FORCE_READ:
            flags |= WITH_FORCE
        if extension.flags & EXTENSION_ERRAND:
            if conn.head.same_dc:
                conn.goes_first = False             # requests to a primary have a connection of their own
                flags = WITH_ERRAND | level
            else:
                sessions = self.path.sessions
                flags = WITH_FAILOVER | <uint32_t>(sessions.write_consistency if row.access == ACCESS_WRITE
                                                   else sessions.read_consistency) << LEVEL_SHIFT
            flags |= conn.group
            extension = NULL
        self.incoming = extension
        try:
            return self.path.steps.forward(conn, p, scan, row, flags)
        finally:
            self.incoming = NULL

    cdef int adopt(self, Request* request) except -1:
        return self.timestamps.adopt(request, self.incoming)

    cdef bytes with_types(self, uint16_t command, bytes request, bytes reply):
        return reshape_frame(command, request, reply)

    cdef int heard_clock(self, Conn conn, uint64_t clock) except -1:
        return self.timestamps.follow(<void*>conn, clock)

    cdef uint64_t clock_reading(self) noexcept:
        return self.timestamps.clock.reading(unix_ns()) if self.state.fans_out else 0

    cdef size_t describe_write(self, Request* request, const char** data) noexcept:
        return self.timestamps.describe_write(request, data)

    cdef void end_turn(self) noexcept:
        if self.state.remote is not None:
            self.state.remote.ring_doorbell()

    cdef bint tick(self) except -1:
        cdef Request* request
        if self.state.fans_out:
            self.primary.tick()
        if self.state.remote is None:
            return False
        while self.path.now_ns >= self.path.awake_ns + self.path.timeout_ns:    # deadlines restart after a pause
            request = self.state.remote.next_expired(self.path.now_ns)
            if request == NULL:
                break
            self.path.slab.add(self.path.cells.timeouts, 1)
            self.outcomes.remote_verdict(request, False, NULL, 0)
            request.remote_pending = 0
        return slots_len(&self.state.remote.waiting) > 0

    def remote_reply(self, uint64_t req_id, bint is_good, bytes reply):
        """Handle a remote datacenter's reply to a request at DC_EACH_SAFE_QUORUM."""
        cdef Request* request = self.state.remote.find(req_id)
        if request != NULL:
            self.path.read_clock()
            self.outcomes.remote_verdict(request, is_good, reply, len(reply))
            self.state.remote.drop_settled()

    def has_writes(self):
        """Return whether a datastore or a peer still owes the reply to a write."""
        cdef TargetConn conn
        cdef Request* request
        cdef uint64_t at
        for conn in self.path.owners.datastores + self.path.owners.peers + self.path.owners.primary_peers:
            for at in range(conn.slots.head, conn.slots.tail) if conn is not None else ():
                request = request_of(slots_at(&conn.slots, at))
                if request != NULL and request.is_write:
                    return True
        return False

    def clock_ahead_ms(self):
        return self.timestamps.clock.ahead_ms if self.timestamps.clock is not None else 0
