"""Gives a key's requests one order during a rolling upgrade, by passing them all to one replica, its primary.

    coordinator --- request ---> a node of an earlier release     it treats the request as its own client's
                --- request ---> the primary of this release      executes it, then sends its effect to the other racks

A node of an earlier release looks for a leader instead. If no replica of the key runs that release, the primary is it.

compat.switch ranks the nodes, and the primary is the reachable replica with the highest rank. There is no election, so
each side of a partition has a primary of its own. A cluster with Netflix Dynomite nodes has none.

Invariants:
- a request is passed on at most once;
- effects leave in the order in which the primary's datastore executed their requests.
"""

from libc.stdint cimport uint32_t
from libc.string cimport memset

from dynomite_mp.compat.fanout.io.plans cimport Plans
from dynomite_mp.compat.fanout.io.predecessors cimport Predecessors
from dynomite_mp.compat.fanout.io.state cimport State
from dynomite_mp.membership.route cimport NO_OWNER, PLAN_AT_PRIMARY, PLAN_ONE_WRITE, PLAN_TO_PRIMARY
from dynomite_mp.protocol.buffer cimport buf_clear, buf_free, buf_init, buf_len, buf_ptr
from dynomite_mp.protocol.command_lookup cimport ACCESS_WRITE, KEYS_NONE, CommandRow, command_row
from dynomite_mp.protocol.dnode.header cimport (
    DNODE_HEADER_MOST, DNODE_REQ, EXTENSION_LEADER, EXTENSION_MOST, Extension, encode_extension,
)
from dynomite_mp.protocol.frames cimport FRAME_OK, RequestScan, Span, request_scan_reset
from dynomite_mp.protocol.verdicts cimport EFFECT_NOTHING, EFFECT_WRITTEN
from dynomite_mp.workers.io.path.answers cimport Answers
from dynomite_mp.workers.io.path.codes cimport STATE_NORMAL
from dynomite_mp.workers.io.path.targets cimport detached
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.steps cimport DOWN, OUT_ERROR, OUT_GOOD, OUT_UNSENT, Steps
from dynomite_mp.workers.links.hooks cimport HOLD, DataPath
from dynomite_mp.workers.links.peer_out_conn cimport PeerOutConn
from dynomite_mp.workers.links.request cimport (
    REQUEST_WAITING, SLOT_PROBE, Request, Slot, request_release, slots_len,
)
from dynomite_mp.workers.links.target_conn cimport TargetConn

cdef enum:
    NO_RACK = -1


cdef class Primary:
    def __cinit__(self, DataPath path, Steps steps, Owners owners, State state, Answers answers, Plans plans):
        self.path = path
        self.protocol = path.protocol
        self.steps = steps
        self.owners = owners
        self.state = state
        self.answers = answers
        self.plans = plans
        self.targets = plans.targets
        self.ranks = {}
        self.predecessors = Predecessors(path, owners)
        buf_init(&self.written)

    def __dealloc__(self):
        buf_free(&self.written)

    def set_ranks(self, dict ranks):
        self.ranks = ranks
        self.predecessors.note_ranks(ranks)

    cdef int rack_of(self, uint32_t token) except -2:
        """Return the rack of a token's primary, or NO_RACK."""
        cdef int rack, node, rank
        cdef int best = NO_RACK, best_rank = 0
        cdef TargetConn conn
        for rack in range(self.owners.table.racks):
            node = self.owners.table.owner(rack, token)
            if node == NO_OWNER:
                continue
            if node != self.owners.table.local_node:
                conn = self.owners.peer(node, token)
            else:
                conn = <TargetConn>self.owners.datastores[0] if self.owners.node_state == STATE_NORMAL else None
            rank = self.ranks.get(self.owners.table.addresses[node], 0)
            if conn is not None and conn.is_silent:
                conn.probe_now_and_then()
            elif conn is not None and rank > best_rank:
                best, best_rank = rack, rank
        return best

    cdef bint is_here(self, uint32_t token) except -1:
        cdef int rack = self.rack_of(token)
        return rack != NO_RACK and self.owners.table.owner(rack, token) == self.owners.table.local_node

    cdef bint may_lead(self, const char* p, RequestScan* scan, const CommandRow* row) except -1:
        """Return whether this node executes a request for which a node of an earlier release needs a leader."""
        cdef Span key
        cdef uint32_t token = 0
        return (self.state.has_primary and row.access == ACCESS_WRITE and row.key_kind != KEYS_NONE
                and self.protocol.first_key(p, scan, row, &key) > 0
                and self.owners.token(p + key.off, key.len, &token) and self.is_here(token))

    cdef int dispatch(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1:
        """Return TAKEN, HOLD, or DOWN if the request is to follow its ordinary plan."""
        cdef int rack = self.owners.table.my_rack if request.is_errand else self.rack_of(request.token)
        cdef int node = NO_OWNER if rack == NO_RACK else self.owners.table.owner(rack, request.token)
        if node == self.owners.table.local_node:
            if not request.is_write or self.path.holds_writes:      # a held write has no effect to send
                return DOWN
            if request.parent == NULL and self.predecessors.may_send_effects(request.token):
                return HOLD
            request.mode = PLAN_AT_PRIMARY
            if request.timestamp:
                self.plans.timestamps.restamp(request, p, n)
            return self.targets.to_datastore(request, rack, row, p, n, request.parent == NULL)
        if node == NO_OWNER or request.is_errand:
            return DOWN
        request.mode = PLAN_TO_PRIMARY
        self.owners.reads_elsewhere += rack != self.owners.table.my_rack and not request.is_write
        return self.targets.to_peer(request, node, rack, row, p, n, request.parent == NULL)

    cdef int outcome(self, Request* request, int what, const char* reply, size_t reply_len,
                     const char* p, size_t n) except -1:
        cdef bytes copy
        if request.mode == PLAN_AT_PRIMARY and what <= OUT_ERROR and n:
            return self.replicate(request, p, n, reply, reply_len)
        if reply_len:
            return self.answers.complete(request, reply, reply_len)
        if request.mode == PLAN_TO_PRIMARY and request.state == REQUEST_WAITING and n and (
                what == OUT_UNSENT or not request.is_write) and (
                request.replicas_tried < <size_t>self.owners.table.racks):
            copy = p[:n]                            # the buffer is that of the lost connection
            request.replicas_tried += 1
            if self.steps.begin_anew(request, command_row(request.command), copy, n) != HOLD:
                return 0
        return self.answers.fail(request, request.error_code)

    cdef bytes effect_of(self, Request* request, const char* p, size_t n, const char* reply, size_t reply_len):
        """Return the requests that repeat a write at another replica, or empty bytes if it changed nothing."""
        cdef const CommandRow* row = command_row(request.command)
        cdef RequestScan scan
        cdef int made
        if self.targets.forms.done is not None:
            return self.targets.forms.take_effect(p, n)
        request_scan_reset(&scan)
        self.protocol.next_request(p, n, &scan)
        buf_clear(&self.written)
        made = self.protocol.effect_of(row, p, &scan, reply, reply_len, &self.written)
        if made == EFFECT_WRITTEN:
            return buf_ptr(&self.written)[:buf_len(&self.written)]
        return b"" if made == EFFECT_NOTHING else p[:n]

    cdef int replicate(self, Request* request, const char* p, size_t n, const char* reply, size_t reply_len) except -1:
        """Send the effect of an executed write. Only its last part counts for the request's consistency level."""
        cdef bytes effect = self.effect_of(request, p, n, reply, reply_len)
        cdef RequestScan scan
        cdef Request* part
        self.path.slab.add(self.path.cells.lead_executed, 1)
        p, n = effect, len(effect)
        if n == 0:
            return self.answers.complete(request, reply, reply_len)
        while n:
            request_scan_reset(&scan)
            if self.protocol.next_request(p, n, &scan) != FRAME_OK:
                raise ValueError("an effect is not a sequence of requests")
            if scan.pos == n:
                part = request
                part.refs += 1
                part.mode = <unsigned char>self.owners.table.plan(True, request.level, False)
            else:
                part = detached(request)
                part.mode, part.is_write, part.command = PLAN_ONE_WRITE, True, request.command
            if self.plans.expect(part, p, scan.pos):
                part.is_taken = True
                self.plans.timestamps.admit(part, self.targets.forms.keys_of(p, scan.pos))
                self.plans.outcomes.outcome(part, self.owners.table.my_rack, OUT_GOOD, reply, reply_len, NULL, 0)
                self.plans.to_racks(part, 1, self.protocol.row_of(p, &scan, NULL), p, scan.pos, False)
                self.path.slab.add(self.path.cells.lead_effects, 1)
            request_release(part)
            p, n = p + scan.pos, n - scan.pos
        return 0

    cdef int tick(self) except -1:
        """A primary's reply may wait for other nodes, so its other connection has to show whether it is alive."""
        cdef PeerOutConn conn, other
        for conn, other in zip(self.owners.primary_peers, self.owners.peers):
            if conn is not None:
                conn.expire(self.owners.peer_timeout_ns)
                if other is not None and slots_len(&other.slots) == 0 and conn.has_paused(
                        self.owners.peer_silence_ns // 5):
                    other.probe_now_and_then()
        return 0

    def ask_for_value(self, bytes key, asked):
        """Ask the key's replicas whose addresses are in `asked` to send its value, and return whether there is one.

        They run an earlier release. Their leader sends the value in order with its effects, and the others refuse.
        """
        cdef char[DNODE_HEADER_MOST + EXTENSION_MOST] head
        cdef char[EXTENSION_MOST] data
        cdef Extension extension
        cdef PeerOutConn conn
        cdef Slot* slot
        cdef uint32_t token = 0
        cdef int rack, node
        cdef bint is_found = False
        self.owners.token(key, len(key), &token)
        memset(&extension, 0, sizeof(Extension))
        extension.protocol, extension.flags = 2, EXTENSION_LEADER
        buf_clear(&self.written)
        if self.protocol.put_key_request(&self.written, self.protocol.dump_here, key, len(key)) < 0:
            raise MemoryError
        for rack in range(self.owners.table.racks):
            node = self.owners.table.owner(rack, token)
            if node == NO_OWNER or self.owners.table.addresses[node] not in asked:
                continue
            is_found, conn = True, self.owners.peer(node, token)
            if conn is not None:
                slot = conn.enqueue_frame(head, DNODE_REQ, data, encode_extension(data, &extension),
                                          buf_ptr(&self.written), buf_len(&self.written))
                if slot == NULL:
                    raise MemoryError
                slot.kind = SLOT_PROBE
        return is_found
