"""Sends requests to this node's datastore and to its peers, and turns what comes back into outcomes.

This is steps (d) to (g) of the diagram in request_path.

    plan              target                                   answer
    PLAN_LOCAL        this node's datastore, or the key's      its reply
                      owner in a cluster without replicas
    PLAN_ONE_READ     one replica, which log_path chooses      its reply; if it is unreachable, the next one's
    any other         fan-out chooses them (compat_hooks)      fan-out chooses it

Invariants:
- Every target that got a request yields exactly one outcome: its reply, the loss of its connection, its deadline or its
  silence, whichever comes first.
- A read that may have hung one datastore goes to no other (may_be_stuck).
"""

from libc.stdint cimport SIZE_MAX, uint16_t, uint32_t, uint64_t
from libc.string cimport memset

from dynomite_mp.membership.route cimport NO_OWNER, PLAN_LOCAL, PLAN_ONE_READ, PLAN_ONE_WRITE, PLAN_TO_PRIMARY
from dynomite_mp.protocol.buffer cimport buf_clear, buf_len, buf_ptr
from dynomite_mp.protocol.dnode.header cimport (
    DNODE_HEADER_MOST, DNODE_REQ, EXTENSION_CATCHING_UP, EXTENSION_ERRAND, EXTENSION_FORCE_READ, EXTENSION_LEVEL_SHIFT,
    EXTENSION_MOST, EXTENSION_NOT_EXECUTED, Extension, encode_extension,
)
from dynomite_mp.protocol.command_lookup cimport (
    ACCESS_WRITE, KEYS_NONE, ROUTING_ALL_NODES, ROUTING_LOCAL_NODE, CommandRow, command_row,
)
from dynomite_mp.protocol.verdicts cimport FATE_AWAY, FATE_UNDONE
from dynomite_mp.workers.io.path.codes cimport (
    E_DATASTORE_DOWN, E_DATASTORE_TIMEOUT, E_NO_MEMORY, E_NO_OWNER, E_PEER_DOWN, E_PEER_LOST, E_PEER_TIMEOUT, E_STATE,
    E_TAKES_LESS, STATE_NORMAL, STATE_RESUMING, STATE_STANDBY, STATE_WRITES_ONLY,
)
from dynomite_mp.workers.io.path.answers cimport Answers
from dynomite_mp.workers.io.path.datastore_conn cimport DatastoreConn
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.steps cimport DOWN, OUT_ERROR, OUT_GOOD, OUT_UNREACHABLE, OUT_UNSENT, Steps
from dynomite_mp.workers.io.path.store_forms cimport Original, StoreForms, as_asked, has_plan
from dynomite_mp.workers.io.path.value_fit cimport ValueFit
from dynomite_mp.workers.io.path.write_order cimport WriteOrder, order_bucket
from dynomite_mp.workers.links.conn cimport Conn
from dynomite_mp.workers.links.hooks cimport GROUP_TYPED, HOLD, REFUSED, TAKEN, DataPath
from dynomite_mp.workers.links.peer_out_conn cimport PeerOutConn
from dynomite_mp.workers.links.request cimport (
    REQUEST_ANSWERED, REQUEST_WAITING, Request, Slot, request_new, request_of, request_release, slots_at,
)
from dynomite_mp.workers.links.target_conn cimport TargetConn

cdef size_t COPIED_BYTES_MOST = 65536       # as much as one part of a large message of the log


cdef class Targets:
    def __cinit__(self, DataPath path, Steps steps, WriteOrder order, Owners owners, Answers answers, StoreForms forms):
        self.path = path
        self.protocol = path.protocol
        self.steps = steps
        self.order = order
        self.owners = owners
        self.answers = answers
        self.forms = forms
        self.values = ValueFit(path)

    # ---- plans

    cdef int dispatch(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1:
        """Send a request where its plan says. Return TAKEN, REFUSED (it got an error) or HOLD (nothing happened)."""
        cdef int taken
        request.is_write = row.access == ACCESS_WRITE
        if request.is_write and not self.order.may_go(request.group, order_bucket(request.token), request.is_wide,
                                                      self.answers.rerunning) and request.parent == NULL:
            return HOLD
        if row.routing == ROUTING_ALL_NODES and not request.is_local_only:
            return self.to_all_nodes(request, row, p, n)
        if (self.owners.table.is_alone or request.is_local_only or row.key_kind == KEYS_NONE
                or row.routing == ROUTING_LOCAL_NODE):
            request.mode = PLAN_LOCAL
            if not request.is_local_only:
                request.is_forced = True            # it asks about this node, and not for a key
            if request.is_write and self.owners.table.has_replicas and row.key_kind != KEYS_NONE:
                self.owners.compat.timestamp(request, p, n)
            taken = self.to_datastore(request, self.owners.table.my_rack, row, p, n, request.parent == NULL)
            if taken == DOWN:
                request.reply_marks |= EXTENSION_NOT_EXECUTED
                self.answers.fail(request, request.error_code)
                return REFUSED
            return taken
        if self.owners.table.has_replicas:
            return self.owners.compat.dispatch(request, row, p, n)
        request.mode = PLAN_LOCAL
        taken = self.to_node(request, self.owners.table.my_rack, row, p, n, request.parent == NULL)
        if taken == DOWN:
            self.answers.fail(request, request.error_code)
            return REFUSED
        return taken

    cdef int to_all_nodes(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1:
        """Send a request to every node. This node's datastore answers.

        With the log, a large script would delay the heartbeats on these links. Only its broadcast carries it then.
        """
        cdef bint is_broadcast = self.owners.is_logged and n > COPIED_BYTES_MOST
        cdef Request* copy
        cdef int node
        cdef int taken
        request.mode, request.is_forced = PLAN_LOCAL, True
        taken = self.to_datastore(request, self.owners.table.my_rack, row, p, n, True)
        if taken == HOLD:
            return HOLD
        for node in range(self.owners.table.nodes):
            if is_broadcast or node == self.owners.table.local_node:
                continue
            copy = detached(request)
            self.to_peer(copy, node, 0, row, p, n, False)
            request_release(copy)
        if self.owners.table.has_remote:
            self.owners.compat.to_other_datacenters(request, row, p, n)
        if taken == DOWN:
            self.answers.fail(request, request.error_code)
            return REFUSED
        return TAKEN

    cdef int outcome(self, Request* request, int rack, int what, const char* reply, size_t reply_len,
                     const char* p, size_t n) except -1:
        """Handle one target's outcome. p[:n] is the request, if it may go elsewhere; otherwise n is 0."""
        cdef bytes copy
        if request.mode > PLAN_ONE_READ:
            return self.owners.compat.outcome(request, rack, what, reply, reply_len, p, n)
        if request.state != REQUEST_WAITING:
            return 0
        if what != OUT_UNREACHABLE:
            return self.answers.complete(request, reply, reply_len)
        if request.mode == PLAN_ONE_READ and n and (
                has_way(request, self.owners.table.racks) or self.owners.table.has_remote):
            copy = p[:n]                            # the buffer may move, because the same rack may be asked
            self.steps.read_next(request, command_row(request.command), copy, n, False)
            return 0
        if reply_len:
            return self.answers.complete(request, reply, reply_len)
        return self.answers.fail(request, request.error_code)

    # ---- one target

    cdef int to_node(self, Request* request, int rack, const CommandRow* row,
                     const char* p, size_t n, bint may_hold) except -1:
        cdef int node = self.owners.table.owner(rack, request.token)
        if node == self.owners.table.local_node:
            return self.to_datastore(request, rack, row, p, n, may_hold)
        if node == NO_OWNER:
            request.error_code = E_NO_OWNER
            return DOWN
        return self.to_peer(request, node, rack, row, p, n, may_hold)

    cdef int unreachable(self, Request* request, TargetConn conn, uint16_t code) except -1:
        """An unresponsive target gets no request. Its next reply, or its answer to a probe, shows that it is alive."""
        if conn is not None:
            conn.probe_now_and_then()
        request.error_code = code
        self.path.slab.add(self.path.cells.unreachable, 1)
        return DOWN

    cdef int to_datastore(self, Request* request, int rack, const CommandRow* row,
                          const char* p, size_t n, bint may_hold) except -1:
        """Append the request to its key's connection. Return TAKEN, DOWN, or HOLD if that is over its budget."""
        cdef uint32_t at = request.group * self.owners.datastore_count + (
            request.token % self.owners.datastore_count if self.owners.datastore_count > 1 else 0)
        cdef DatastoreConn conn = <DatastoreConn>self.owners.datastores[at]
        cdef Slot* slot
        if (self.owners.node_state != STATE_NORMAL or self.owners.is_catching_up) and not self.state_allows(request):
            return DOWN
        if conn is None:
            if self.connect_on_demand is not None and may_hold:
                self.connect_on_demand()
                return HOLD
            return self.unreachable(request, None, E_DATASTORE_DOWN)
        if conn.is_silent:
            return self.unreachable(request, conn, E_DATASTORE_TIMEOUT)
        if may_hold and buf_len(&conn.outbuf) > self.path.datastore_bytes:
            return HOLD
        if n > self.values.largest and self.values.is_too_large(p, n):
            return self.refuse_large(request, rack)
        if request.timestamp and self.owners.compat.is_superseded(request, p, n):
            self.path.slab.add(self.path.cells.skipped_writes, 1)
            self.outcome(request, rack, OUT_GOOD, self.protocol.ok, self.protocol.ok_len, NULL, 0)
            return TAKEN
        if row.id == self.protocol.restore and self.values.refused:
            self.values.fit(&p, &n)
        slot = self.forms.enqueue(conn, request, row, p, n)
        if slot == NULL:
            request.error_code = E_NO_MEMORY
            return DOWN
        slot.asked = request
        slot.rack = <uint16_t>rack
        slot.klass = row.klass
        request.refs += 1
        if request.mode == PLAN_ONE_WRITE and self.path.holds_writes:
            request.own_rack_failed = True          # the write is kept back, so another rack answers
        if request.is_write:
            slot.is_write = 2 if request.is_wide else 1
            slot.bucket = self.order.sent(request.group, order_bucket(request.token), request.is_wide)
        self.path.slab.add_one(self.path.cells.store_requests[2 * request.group + request.is_write],
                               self.path.cells.store_request_bytes[2 * request.group + request.is_write], n)
        return TAKEN

    cdef int refuse_large(self, Request* request, int rack) except -1:
        """Refuse a value that would make the datastore close its connection."""
        cdef bytes reply
        buf_clear(&self.answers.scratch)
        if self.protocol.append_error(&self.answers.scratch, E_TAKES_LESS) < 0:
            raise MemoryError
        reply = buf_ptr(&self.answers.scratch)[:buf_len(&self.answers.scratch)]
        self.path.slab.add(self.path.cells.error_responses, 1)
        self.outcome(request, rack, OUT_ERROR, reply, len(reply), NULL, 0)
        return TAKEN

    cdef bint state_allows(self, Request* request) noexcept:
        """STANDBY takes nothing. WRITES_ONLY takes writes and keeps them back. RESUMING takes writes."""
        cdef int state = self.owners.node_state
        if state == STATE_STANDBY or (not request.is_write and (state == STATE_WRITES_ONLY or state == STATE_RESUMING)):
            request.error_code = E_STATE
            return False
        if self.owners.is_catching_up:
            request.reply_marks |= EXTENSION_FORCE_READ | EXTENSION_CATCHING_UP     # earlier releases act on these
            if not (request.is_write or request.is_forced):
                request.error_code = E_STATE
                request.put_off += 1
                return False
        return True

    cdef int to_peer(self, Request* request, int node, int rack, const CommandRow* row,
                     const char* p, size_t n, bint may_hold) except -1:
        """Send one frame to a node of this datacenter. Return TAKEN, DOWN, or HOLD if it is over its budget."""
        cdef uint32_t at = node * self.owners.peer_count + (
            request.token % self.owners.peer_count if self.owners.peer_count > 1 else 0)
        cdef PeerOutConn conn = <PeerOutConn>self.owners.peers[at]
        cdef char[DNODE_HEADER_MOST + EXTENSION_MOST] head
        cdef char[EXTENSION_MOST] data
        cdef Slot* slot
        if conn is None or conn.is_silent:
            return self.unreachable(request, conn, E_PEER_DOWN if conn is None else E_PEER_TIMEOUT)
        if request.mode == PLAN_TO_PRIMARY:
            if self.owners.primary_peers[at] is not None:
                conn = <PeerOutConn>self.owners.primary_peers[at]
        elif conn.is_behind and request.mode != PLAN_LOCAL and self.owners.compat.must_avoid_stale(request):
            request.error_code = E_STATE
            request.put_off += 1
            return DOWN
        if buf_len(&conn.outbuf) > self.owners.peer_bytes:
            if may_hold:
                return HOLD
            request.error_code = E_PEER_TIMEOUT
            self.path.slab.add(self.path.cells.peer_dropped, 1)
            return DOWN
        if request.timestamp and conn.is_ours:
            slot = conn.enqueue_write(request, p, n)
        elif conn.is_ours and (request.group == GROUP_TYPED or request.mode == PLAN_TO_PRIMARY or request.is_forced):
            slot = conn.enqueue_frame(head, DNODE_REQ, data, describe_unstamped(request, data), p, n)
        else:
            slot = conn.enqueue_frame(head, DNODE_REQ, b"d", 1, p, n)
        if slot == NULL:
            request.error_code = E_NO_MEMORY
            return DOWN
        if not conn.is_ours:
            request.has_c_owner = True
        slot.asked = request
        slot.rack = <uint16_t>rack
        slot.klass = row.klass
        request.refs += 1
        self.path.sent_on += 1
        self.path.slab.add_one(self.path.cells.peer_requests, self.path.cells.peer_request_bytes, n)
        return TAKEN

    # ---- what comes back

    cdef int target_reply(self, Conn target, Slot* slot, const char* p, size_t n, bint is_error) except -1:
        cdef TargetConn conn = <TargetConn>target
        cdef Request* request = request_of(slot)
        cdef int what = OUT_GOOD
        cdef int fate = 0
        cdef bytes shaped
        cdef const char* asked = buf_ptr(&conn.outbuf)
        cdef size_t asked_len = 0
        if has_plan(slot):
            return self.planned_reply(target, slot, p, n)
        as_asked(slot, &asked, &asked_len)
        self.count_reply(conn, slot, n, is_error)
        if slot.is_write:
            self.order.answered((<DatastoreConn>conn).group, slot.bucket, slot.is_write == 2)
            if self.forms.awaited and not (is_error or self.protocol.is_nothing(p, n)):
                self.forms.wrote(request, asked, asked_len)
        if request == NULL:
            return 0
        if is_error:
            what, fate = OUT_ERROR, self.protocol.fate_of(p, n)
            if type(conn) is DatastoreConn and request.command == self.protocol.restore:
                self.values.learn(asked, asked_len, p, n)
            if fate & FATE_AWAY and self.owners.table.has_replicas and (
                    fate & FATE_UNDONE or not may_be_stuck(self, conn, slot, request, asked, asked_len)):
                what, request.error_code = OUT_UNREACHABLE, E_DATASTORE_DOWN
                request.put_off += self.protocol.says(p, n, E_STATE)
        elif request.group == GROUP_TYPED and n and p[0] != c"+" and p[0] != c":" and answers_without_types(conn):
            shaped = self.owners.compat.with_types(request.command, asked[:asked_len], p[:n])
            p, n = shaped, len(shaped)
        if request.timestamp:
            self.owners.compat.write_answered(request, conn, slot.rack, what, fate, asked, asked_len)
        self.outcome(request, slot.rack, what, p, n, asked, asked_len)
        request_release(request)
        return 0

    cdef int planned_reply(self, Conn target, Slot* slot, const char* p, size_t n) except -1:
        cdef bytes reply = self.forms.finish(<DatastoreConn>target, <Original>slot.original, p, n)
        (<Original>slot.original).plan = None
        self.target_reply(target, slot, reply, len(reply), self.protocol.is_error(reply, len(reply)))
        self.forms.done = None
        return 0

    cdef int target_expired(self, Conn target, Slot* slot, const char* p, size_t n) except -1:
        cdef TargetConn conn = <TargetConn>target
        cdef Request* request = request_of(slot)
        slot.asked = NULL
        as_asked(slot, &p, &n)
        self.path.slab.add(self.path.cells.timeouts, 1)
        if isinstance(conn, DatastoreConn):
            self.path.slab.add(self.path.cells.store_timeouts[(<DatastoreConn>conn).group], 1)
            request.error_code = E_DATASTORE_TIMEOUT
        else:
            self.path.slab.add(self.path.cells.peer_timeouts, 1)
            request.error_code = E_PEER_TIMEOUT
        if request.is_owed:
            self.owners.compat.write_unanswered(request, conn, p, n)
        self.outcome(request, slot.rack, OUT_UNREACHABLE, NULL, 0, NULL, 0)    # too late for another rack
        request_release(request)
        return 0

    cdef int target_lost(self, Conn target, Slot* slot, const char* p, size_t n) except -1:
        """A request that was sent may have been executed. So a read goes elsewhere, and a write does not."""
        cdef Request* request = request_of(slot)
        as_asked(slot, &p, &n)
        if has_plan(slot) and (<Original>slot.original).has_writing_part:
            slot.is_unsent = False
        if slot.is_write:
            self.order.answered((<DatastoreConn>target).group, slot.bucket, slot.is_write == 2)
        if request == NULL:
            return 0
        self.path.slab.add(self.path.cells.unreachable, 1)
        if isinstance(target, DatastoreConn):
            request.error_code = E_DATASTORE_DOWN if slot.is_unsent else E_DATASTORE_TIMEOUT
        else:
            request.error_code = E_PEER_DOWN if slot.is_unsent else E_PEER_LOST
        if request.is_write:
            self.owners.compat.write_lost(request, <TargetConn>target, slot.is_unsent, p, n)
        elif not slot.is_unsent and may_be_stuck(self, <TargetConn>target, slot, request, p, n):
            n = 0
        self.outcome(request, slot.rack,
                     OUT_UNSENT if slot.is_unsent and request.mode == PLAN_TO_PRIMARY else OUT_UNREACHABLE,
                     NULL, 0, p, n)
        request_release(request)
        return 0

    cdef int target_silent(self, TargetConn conn) except -1:
        """Stop waiting for the replies that another rack can give."""
        cdef uint64_t at
        cdef size_t offset = 0, n = 0
        cdef Slot* slot
        cdef Request* request
        cdef const char* p
        for at in range(conn.slots.head, conn.slots.tail):
            slot = slots_at(&conn.slots, at)
            request = request_of(slot)
            if request != NULL and (
                    (request.mode == PLAN_ONE_READ and request.racks_tried < self.owners.table.racks)
                    or (request.mode == PLAN_ONE_WRITE and (request.pending > 1 or request.has_reserve))):
                p = buf_ptr(&conn.outbuf) + offset
                as_asked(slot, &p, &n)
                if not may_be_stuck(self, conn, slot, request, p, n):
                    slot.asked = NULL
                    request.error_code = E_DATASTORE_TIMEOUT if isinstance(conn, DatastoreConn) else E_PEER_TIMEOUT
                    if request.is_owed:
                        self.owners.compat.write_unanswered(request, conn, p, n)
                    self.outcome(request, slot.rack, OUT_UNREACHABLE, NULL, 0, p, n)
                    request_release(request)
            offset += slots_at(&conn.slots, at).size  # not `slot`: the queue may have moved
        return 0

    cdef int target_changed(self, Conn target) except -1:
        cdef DatastoreConn store
        cdef PeerOutConn peer
        cdef list conns
        cdef uint32_t at
        if isinstance(target, DatastoreConn):
            store = <DatastoreConn>target
            conns, at = self.owners.datastores, store.group * self.owners.datastore_count + store.index
            self.values.refused = 0                 # it may be another datastore
        else:
            peer = <PeerOutConn>target
            if peer.node < 0:
                return 0                            # it is of another datacenter, or has left the topology
            conns = self.owners.primary_peers if peer.is_for_primary else self.owners.peers
            at = peer.node * self.owners.peer_count + peer.index
            peer.is_behind = self.owners.address_of(peer) in self.owners.compat.stale_peers()
        if (<TargetConn>target).is_up:
            conns[at] = target
        elif conns[at] is target:
            conns[at] = None
        return 0

    cdef void target_sent(self, Conn target, uint64_t waited_ns) noexcept:
        cdef bint is_store = type(target) is DatastoreConn
        self.path.slab.observe(self.path.cells.queue_wait if is_store else self.path.cells.peer_queue_wait, waited_ns)

    cdef void count_reply(self, TargetConn conn, Slot* slot, size_t n, bint is_error) noexcept:
        cdef int at, group
        if type(conn) is DatastoreConn:             # for every reply, where isinstance would be a call
            group = (<DatastoreConn>conn).group
            at = 2 * group + (slot.is_write != 0)
            self.path.slab.observe(self.path.cells.datastore_latency + slot.klass, self.path.now_ns - slot.queued_ns)
            self.path.slab.add_one(self.path.cells.store_responses[at], self.path.cells.store_response_bytes[at], n)
            if is_error:
                self.path.slab.add(self.path.cells.store_errors[group], 1)
                self.path.slab.add(self.path.cells.error_responses, 1)
        else:
            self.path.slab.observe(self.path.cells.peer_latency, self.path.now_ns - slot.queued_ns)
            self.path.slab.add_one(self.path.cells.peer_responses, self.path.cells.peer_response_bytes, n)

    # ---- settings

    def set_node_state(self, int state):
        cdef DatastoreConn conn
        cdef bint held = self.path.holds_writes
        self.owners.node_state = state
        self.path.holds_writes = state == STATE_WRITES_ONLY
        if held and not self.path.holds_writes:
            self.path.read_clock()
            for item in self.owners.datastores:
                if item is not None:
                    conn = <DatastoreConn>item
                    conn.release()

    def set_largest_value(self, size_t size_bytes):
        """Set the largest value that the datastore takes; 0: it does not say."""
        self.values.largest = size_bytes or SIZE_MAX

    def set_on_demand(self, connect):
        """For `preconnect: false`: what to call when a request finds no connection; None once it has been tried."""
        self.connect_on_demand = connect


cdef Request* detached(const Request* like) except NULL:
    """Return a request for the same key and protocol whose reply nobody awaits."""
    cdef Request* request = request_new()
    if request == NULL:
        raise MemoryError
    request.refs, request.state = 1, REQUEST_ANSWERED
    request.group, request.token, request.is_wide = like.group, like.token, like.is_wide
    return request


cdef bint may_be_stuck(Targets targets, TargetConn conn, const Slot* slot, const Request* request,
                       const char* p, size_t n) except -1:
    """Return whether this read may be what has made its target pause.

    A target that fails without a pause has crashed or declines the read, so another replica may answer it.
    """
    if request.mode != PLAN_ONE_READ or targets.owners.may_hang is None:
        return False
    if not conn.is_silent and targets.path.now_ns < slot.queued_ns + targets.owners.peer_silence_ns:
        return False
    return targets.owners.may_hang(p[:n])


cdef size_t describe_unstamped(const Request* request, char* data) noexcept:
    """Write the extension of a read, or of a request to the primary, and return its length."""
    cdef Extension extension
    memset(&extension, 0, sizeof(Extension))
    extension.protocol = 2 + request.group
    if request.mode == PLAN_TO_PRIMARY:
        extension.flags = EXTENSION_ERRAND | <uint32_t>request.level << EXTENSION_LEVEL_SHIFT
    elif request.is_forced:
        extension.flags = EXTENSION_FORCE_READ | EXTENSION_CATCHING_UP
    return encode_extension(data, &extension)


cdef bint answers_without_types(TargetConn conn):
    """Return whether the peer may not know the protocol version: it is Netflix Dynomite, or the link is encrypted."""
    return isinstance(conn, PeerOutConn) and (not (<PeerOutConn>conn).is_ours or (<PeerOutConn>conn).cipher is not None)
