"""From a request to its targets, and what comes back from them.

What it is: (d) to (g) of the picture in request_path. A plan (cluster.route) says whose replies make the answer; this
file sends to the owners it names, through the datastore's connections or a peer's, and turns what comes back - replies,
errors, losses, deadlines, silence - into one outcome per rack.

    plan              targets                       answer (outcomes)
    PLAN_LOCAL        this node's datastore         its reply
    PLAN_ONE_READ     owner in this rack            its reply; unreachable: the next rack's owner
    PLAN_ONE_WRITE    owner in every rack           this rack's reply; unreachable: the first other rack's
    PLAN_*QUORUM      owner in every rack           what replicas.quorum says
    PLAN_LEAD         one rack's owner              its reply (leader_commands)
    any write         + one record for all other datacenters (RemoteLane)

What it is not: it does not frame, and it does not talk to sockets; it never re-sends a write.

Invariants:
- every target that was given a request yields exactly one outcome for it: the reply, or the loss of its connection, or
  its deadline, or its silence, whichever comes first; the slot swallows the rest;
- a target of another rack never makes a request of this rack wait: over its budget it counts as unreachable.
"""

from libc.stdint cimport SIZE_MAX, int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memset

from dynomite_mp.cluster.replicas.past_numbers cimport NUMBER_AWAITED, NUMBER_KNOWN, NUMBER_UNKNOWN, PastNumbers
from dynomite_mp.cluster.replicas.quorum cimport reply_set_new
from dynomite_mp.cluster.replicas.write_table cimport NOTE_APPLY
from dynomite_mp.cluster.route cimport (
    LEVEL_EACH_SAFE_QUORUM, NO_OWNER, PLAN_EACH_SAFE_QUORUM, PLAN_EFFECT, PLAN_LEAD, PLAN_LOCAL, PLAN_ONE_READ,
    PLAN_ONE_WRITE, PLAN_PROBE,
)
from dynomite_mp.ipc.message_codec cimport ACK_ALL_NODES, ACK_ANY, ACK_NONE, ACK_READ, ACK_WRITE
from dynomite_mp.proto.buffer cimport buf_append, buf_clear, buf_len, buf_ptr
from dynomite_mp.proto.dnode.header cimport (
    DNODE_HEADER_MOST, DNODE_REQ, EXTENSION_CATCHING_UP, EXTENSION_FORCE_READ, EXTENSION_LACKED, EXTENSION_LATER,
    EXTENSION_LEAD, EXTENSION_LEVEL_SHIFT, EXTENSION_LOCAL_ONLY, EXTENSION_MOST, EXTENSION_NO_RELAY,
    EXTENSION_NOT_EXECUTED, EXTENSION_RESENT, EXTENSION_STALE, Extension, encode_extension,
)
from dynomite_mp.proto.command_lookup cimport (
    ACCESS_WRITE, CONFLICT_COMMUTE, CONFLICT_OVERWRITE, KEYS_NONE, ROUTING_ALL_NODES, ROUTING_LOCAL_NODE,
    ROUTING_RACK_OWNER, CommandRow, command_row,
)
from dynomite_mp.proto.frames cimport FRAME_OK, RequestScan
from dynomite_mp.proto.verdicts cimport (
    FATE_AWAY, FATE_LARGE, FATE_MISFIT, FATE_UNDONE, STAND_IN_NONE, STAND_IN_OK,
)
from dynomite_mp.workers.io.path.admission cimport Admission
from dynomite_mp.workers.io.path.codes cimport (
    E_DATASTORE_DOWN, E_DATASTORE_TIMEOUT, E_NO_MEMORY, E_NO_OWNER, E_PEER_DOWN, E_PEER_LOST, E_PEER_TIMEOUT, E_STATE,
    E_TAKES_LESS, E_UNKNOWN, STATE_NORMAL, STATE_RESUMING, STATE_STANDBY, STATE_WRITES_ONLY,
)
from dynomite_mp.workers.io.path.answers cimport Answers
from dynomite_mp.workers.io.path.datastore_conn cimport DatastoreConn
from dynomite_mp.workers.io.path.errands cimport Errands
from dynomite_mp.workers.io.path.leads cimport Leads
from dynomite_mp.workers.io.path.missed_writes cimport HINT_MISSED, HINT_UNKNOWN, MissedWrites
from dynomite_mp.workers.io.path.outcomes cimport Outcomes
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.staleness cimport MISSING_EVERYTHING, MISSING_KEYS, Staleness, missing_by
from dynomite_mp.workers.io.path.stamps cimport Stamps
from dynomite_mp.workers.io.path.steps cimport (
    AS_BEFORE, DOWN, IS_HELD, NOT_HELD, OUT_AGAIN, OUT_ERROR, OUT_GOOD, OUT_UNREACHABLE, OUT_UNSENT, Steps,
)
from dynomite_mp.workers.io.path.store_forms cimport Recast, StoreForms, as_asked, has_plan
from dynomite_mp.workers.io.path.value_fit cimport ValueFit
from dynomite_mp.workers.io.path.write_order cimport WriteOrder, order_bucket
from dynomite_mp.workers.io.path.write_spread cimport WriteSpread
from dynomite_mp.workers.links.conn cimport Conn
from dynomite_mp.workers.links.hooks cimport GROUP_TYPED, HOLD, REFUSED, TAKEN, DataPath
from dynomite_mp.workers.links.peer_out_conn cimport PeerOutConn
from dynomite_mp.workers.links.request cimport (
    REQUEST_ANSWERED, REQUEST_WAITING, UNFIT_KIND, UNFIT_SIZE, Request, Slot, request_new, request_of, request_release,
    slots_at,
)
from dynomite_mp.workers.links.target_conn cimport TargetConn
from dynomite_mp.workers.links.value_writes cimport TOLD_FIELD, has_told


cdef enum:
    RESTAMPS_MOST = 3               # times that one write is sent again with a newer stamp


cdef class Fanout:
    def __cinit__(self, DataPath path, Steps steps, WriteOrder order, Owners owners, Answers answers, Stamps stamps,
                  Leads leads, Admission admission, MissedWrites missed, Staleness staleness, Errands errands,
                  WriteSpread spread, Outcomes outcomes, StoreForms forms):
        self.path = path
        self.protocol = path.protocol
        self.steps = steps
        self.order = order
        self.owners = owners
        self.answers = answers
        self.stamps = stamps
        self.leads = leads
        self.admission = admission
        self.missed = missed
        self.staleness = staleness
        self.errands = errands
        self.spread = spread
        self.outcomes = outcomes
        self.forms = forms
        self.numbers = PastNumbers()
        self.values = ValueFit(path)

    cdef void expect(self, Request* request) noexcept:
        """Before a write goes to its replicas: from now on it is told who misses it."""
        request.is_owed = self.owners.remote is not None and (
            self.owners.table.racks > 1 or self.owners.table.has_remote or request.is_forwarded)
        if self.staleness.was_away and request.conflict != CONFLICT_OVERWRITE:
            request.is_patient = True               # the silent ones may be the only ones that can count

    cdef size_t describe_unstamped(self, Request* request, char* data) noexcept:
        """What one of our nodes is told of a read, or of a request to it as a lead, which stamps a write itself."""
        cdef Extension extension
        memset(&extension, 0, sizeof(Extension))
        extension.protocol = 2 + request.group
        if request.mode == PLAN_LEAD:
            if request.stamp:
                self.stamps.describe_origin(request, &extension)
            if has_told(request):
                extension.writes = buf_ptr(&request.probed.told)
                extension.writes_len = <uint32_t>buf_len(&request.probed.told)
            extension.flags |= EXTENSION_LEAD | <uint32_t>request.level << EXTENSION_LEVEL_SHIFT
            if request.level == LEVEL_EACH_SAFE_QUORUM:
                extension.flags |= EXTENSION_LATER
            if self.path.now_ns < self.missed.unaware_until_ns:
                extension.flags |= EXTENSION_NO_RELAY
        elif request.is_forced:
            extension.flags = EXTENSION_FORCE_READ
            if self.staleness.takes_nothing(request):
                extension.flags |= EXTENSION_CATCHING_UP
        return encode_extension(data, &extension)

    cdef int skip(self, Request* request, int rack, TargetConn conn, const CommandRow* row,
                  const char* p, size_t n) except -1:
        """A write that is a success without the datastore, which at most is asked what the answer may be."""
        cdef RequestScan scan
        cdef Slot* slot
        cdef int kind = STAND_IN_OK
        cdef int known = NUMBER_UNKNOWN
        self.path.slab.add(self.path.cells.skipped_writes, 1)
        if request.mode == PLAN_LEAD:               # of another datacenter: it is here, but perhaps not in other racks
            self.outcomes.outcome(request, rack, OUT_GOOD, self.protocol.ok, self.protocol.ok_len, p, n)
            return TAKEN
        if self.staleness.is_catching_up:
            self.staleness.lacks(request, rack)
        if request.conflict != CONFLICT_OVERWRITE and request.mode < PLAN_LEAD:
            known = self.says_again(request, rack)
            if known == NUMBER_KNOWN:
                return TAKEN
            memset(&scan, 0, sizeof(RequestScan))
            buf_clear(&self.answers.scratch)
            if self.protocol.next_request(p, n, &scan) == FRAME_OK:
                kind = self.protocol.stand_in(row.id, p, &scan, &self.answers.scratch)
        if kind == STAND_IN_OK or (kind == STAND_IN_NONE and known != NUMBER_AWAITED):
            return self.skipped_as(request, rack, kind == STAND_IN_NONE)
        slot = self.forms.enqueue(<DatastoreConn>conn, request, command_row(self.protocol.publish),     # any read
                                  buf_ptr(&self.answers.scratch), buf_len(&self.answers.scratch))
        if slot == NULL:
            return self.skipped_as(request, rack, False)
        slot.asked = request
        slot.rack = <uint16_t>rack
        slot.klass = row.klass
        slot.stand_in = <uint8_t>kind
        request.refs += 1
        return TAKEN

    cdef int skipped_as(self, Request* request, int rack, bint is_number) except -1:
        buf_clear(&self.answers.scratch)
        if (self.protocol.append_number(&self.answers.scratch, 0) if is_number else buf_append(
                &self.answers.scratch, self.protocol.ok, self.protocol.ok_len)) < 0:
            raise MemoryError
        return self.skipped(request, rack, False)

    cdef int skipped(self, Request* request, int rack, bint is_known) except -1:
        """Its answer stands in scratch, which may be no more than a guess."""
        if request.mode == PLAN_LOCAL:
            self.answers.complete(request, buf_ptr(&self.answers.scratch), buf_len(&self.answers.scratch))
            return TAKEN
        if not is_known:
            self.staleness.guess(request, rack)
        self.outcomes.outcome(request, rack, OUT_GOOD, buf_ptr(&self.answers.scratch), buf_len(&self.answers.scratch),
                              NULL, 0)
        return TAKEN

    cdef int says_again(self, Request* request, int rack) except -1:
        """NUMBER_*; a known one has been answered."""
        cdef int64_t number = 0
        cdef int known = self.numbers.find(self.stamps.recent, request.key_hash, &request.id, &number)
        if known == NUMBER_KNOWN:
            buf_clear(&self.answers.scratch)
            if self.protocol.append_number(&self.answers.scratch, number) < 0:
                raise MemoryError
            self.skipped(request, rack, True)
        return known

    cdef int stand_in_came(self, Slot* slot, const char* p, size_t n) except -1:
        """The reply to what was read instead, and behind that of the write itself, if it is here."""
        if self.says_again(request_of(slot), slot.rack) != NUMBER_KNOWN:
            buf_clear(&self.answers.scratch)
            if self.protocol.stand_in_reply(slot.stand_in, p, n, &self.answers.scratch) < 0:
                raise MemoryError
            self.skipped(request_of(slot), slot.rack, False)
        request_release(request_of(slot))
        return 0

    cdef int dispatch(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1:
        """Send a request where its plan says. TAKEN; REFUSED: answered with an error; HOLD: nothing has happened."""
        cdef int taken
        request.is_write = row.access == ACCESS_WRITE
        if request.is_write and not self.order.may_go(request.group, order_bucket(request.token), request.is_wide,
                                                      self.answers.rerunning) and request.parent == NULL:
            return HOLD
        if row.routing == ROUTING_ALL_NODES and not request.is_local_only:
            return self.to_all_nodes(request, row, p, n)
        if request.is_lead_asked:
            return self.steps.lead_asked(request, row, p, n)
        if (self.owners.table.is_alone or request.is_local_only or row.key_kind == KEYS_NONE
                or row.routing == ROUTING_LOCAL_NODE):
            request.mode = PLAN_LOCAL
            if not request.is_local_only and not self.owners.table.is_alone:
                request.is_forced = True            # it asks about this node, not for a key
            if request.is_write and self.stamps.is_stamping and request.stamp == 0 and row.key_kind != KEYS_NONE:
                self.stamps.stamp(request)
            taken = self.to_datastore(request, self.owners.table.my_rack, row, p, n, request.parent == NULL)
            if taken == DOWN:
                request.reply_marks |= EXTENSION_NOT_EXECUTED
                self.answers.fail(request, request.error_code)
                return REFUSED
            return taken
        if self.errands.may_go(request) and self.errands.is_wanted(
                request, self.connect_on_demand is not None) and self.errands.send(request, row, p, n):
            return TAKEN
        if (request.is_write and request.conflict != CONFLICT_OVERWRITE
                and (self.owners.table.racks > 1 or self.owners.table.has_remote)):
            taken = self.steps.to_lead(request, row, p, n)
            if taken != AS_BEFORE:
                return taken
        request.mode = <unsigned char>self.owners.table.plan(
            request.is_write, request.level, row.routing == ROUTING_RACK_OWNER)
        if request.is_foreign and not request.is_write:
            return self.steps.asked_to_publish(request, p, n)
        if request.mode == PLAN_ONE_READ:
            if self.path.now_ns < self.staleness.detours_until_ns:
                self.staleness.take_detour(request)
            return self.read_next(request, row, p, n, request.parent == NULL)
        return self.copy_to_racks(request, row, p, n, self.owners.table.my_rack, request.parent == NULL)

    cdef int read_next(self, Request* request, const CommandRow* row, const char* p, size_t n, bint is_first) except -1:
        """Ask the next rack's owner; this rack's first. When all that can be reached are only catching up, once more:
        then they have to answer (put_off)."""
        cdef int taken, rack
        while self.staleness.may_read_on(request):
            rack = (self.owners.table.my_rack + request.read_from + request.racks_tried) % self.owners.table.racks
            self.staleness.reads_elsewhere += rack != self.owners.table.my_rack
            taken = self.to_node(request, rack, row, p, n, is_first)
            if taken == HOLD:
                return HOLD
            request.racks_tried += 1
            if taken == TAKEN:
                return TAKEN
        if (self.reads_remote and self.owners.table.has_remote and self.owners.remote is not None
                and not request.is_forwarded and request.remote_pending == 0):
            request.remote_pending = 1
            if self.owners.remote.send(request, row, p, n, self.path.now_ns, ACK_ANY) == 0:
                return TAKEN
            request.remote_pending = 0
        self.answers.fail(request, request.error_code)
        return REFUSED

    cdef int to_all_nodes(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1:
        """Every node of every datacenter; this node's datastore answers."""
        cdef Request* copy
        cdef int node
        cdef int taken
        request.mode = PLAN_LOCAL
        taken = self.to_datastore(request, self.owners.table.my_rack, row, p, n, True)
        if taken == HOLD:
            return HOLD
        for node in range(self.owners.table.nodes):
            if node == self.owners.table.local_node:
                continue
            copy = request_new()                    # nobody waits for its reply
            if copy == NULL:
                raise MemoryError
            copy.refs = 1
            copy.state = REQUEST_ANSWERED
            copy.group = request.group
            self.to_peer(copy, node, 0, row, p, n, False)
            request_release(copy)
        if self.owners.table.has_remote and self.owners.remote is not None:
            self.owners.remote.send(request, row, p, n, self.path.now_ns, ACK_ALL_NODES)
        if taken == DOWN:
            self.answers.fail(request, request.error_code)
            return REFUSED
        return TAKEN

    cdef int copy_to_racks(self, Request* request, const CommandRow* row, const char* p, size_t n, int primary,
                           bint may_hold) except -1:
        """Every rack's owner, this rack's first: only that one may make the source wait. The primary's reply counts."""
        cdef int taken
        if request.mode != PLAN_ONE_WRITE and request.replies == NULL:
            request.replies = reply_set_new(self.owners.table.racks)
            if request.replies == NULL:
                self.answers.fail(request, E_NO_MEMORY)
                return REFUSED
        request.refs += 1                           # a target that fails at once may complete it
        request.pending = <uint16_t>self.owners.table.racks
        request.primary = <uint16_t>primary
        if request.is_write:
            self.expect(request)
            if self.stamps.is_stamping and request.stamp == 0:
                self.stamps.stamp(request)
        request.remote_pending = <uint16_t>self.owners.table.remote_dcs if request.mode == PLAN_EACH_SAFE_QUORUM else 0
        taken = self.to_each_rack(request, row, p, n, may_hold)
        if taken == HOLD:
            request.refs -= 1
            return HOLD
        request_release(request)
        return TAKEN

    cdef int to_each_rack(self, Request* request, const CommandRow* row, const char* p, size_t n,
                          bint may_hold) except -1:
        cdef int i, taken, rack, ack
        cdef bint is_awaited = request.remote_pending != 0
        for i in range(self.owners.table.racks):
            rack = self.owners.table.my_rack + i
            if rack >= self.owners.table.racks:
                rack -= self.owners.table.racks
            taken = self.to_node(request, rack, row, p, n, i == 0 and may_hold)
            if taken == HOLD:
                return HOLD
            if taken == DOWN and self.owners.table.racks == 1 and not request.is_forwarded:
                # Nobody has it, nor will; unless it is here for the second time.
                return self.answers.fail(request, E_UNKNOWN if request.marks & EXTENSION_RESENT else request.error_code)
            if taken == DOWN:
                if request.is_owed:
                    self.missed.by_owner(request, rack, HINT_MISSED, p, n)
                self.outcomes.outcome(request, rack, OUT_UNREACHABLE, NULL, 0, p, n if request.mode < PLAN_LEAD else 0)
        if self.owners.table.has_remote and self.owners.remote is not None and not request.is_forwarded and (
                request.is_write or is_awaited):
            ack = ACK_WRITE if request.is_write else ACK_READ
            if not is_awaited:
                ack = ACK_NONE
            if self.owners.remote.send(request, row, p, n, self.path.now_ns, ack) < 0 and is_awaited:
                self.outcomes.remote_verdict(request, False, NULL, 0)
        return TAKEN

    cdef int send_again(self, Request* request, const char* p, size_t n) except -1:
        """A write that this rack's owner found too old: once more to all, with a stamp above what is there."""
        cdef bytes copy = p[:n]                     # p is part of a buffer that may move now
        request.is_restamped += 1
        self.stamps.stamp(request)
        self.path.slab.add(self.path.cells.restamped_writes, 1)
        request.refs += 1
        request.pending += <uint16_t>(self.owners.table.racks - 1)  # the outcome at hand is not counted
        self.to_each_rack(request, command_row(request.command), copy, n, False)
        request_release(request)
        return 0

    cdef int to_node(self, Request* request, int rack, const CommandRow* row,
                     const char* p, size_t n, bint may_hold) except -1:
        cdef int node = self.owners.table.owner(rack, request.token)
        if node == self.owners.table.local_node:
            return self.to_datastore(request, rack, row, p, n, may_hold)
        if node == NO_OWNER:
            request.error_code = E_NO_OWNER
            return DOWN
        return self.to_peer(request, node, rack, row, p, n, may_hold)

    cdef bint is_usable(self, Request* request, TargetConn conn, uint16_t code) except -1:
        """A silent target gets no request: what it owes, or its answer to a probe, will show that it lives."""
        if not conn.is_silent or request.is_patient:
            return True
        conn.probe_now_and_then()
        request.met_silent = True
        request.error_code = code
        self.path.slab.add(self.path.cells.unreachable, 1)
        return False

    cdef int to_datastore(self, Request* request, int rack, const CommandRow* row,
                          const char* p, size_t n, bint may_hold) except -1:
        """Append the bytes to the connection of this key: TAKEN, DOWN, or HOLD when it is over its budget."""
        cdef uint32_t at = request.group * self.owners.datastore_count + (
            request.token % self.owners.datastore_count if self.owners.datastore_count > 1 else 0)
        cdef DatastoreConn conn = <DatastoreConn>self.owners.datastores[at]
        cdef Slot* slot
        cdef int held
        if (self.owners.node_state != STATE_NORMAL or self.staleness.is_catching_up) and (
                request.mode != PLAN_PROBE and not self.state_allows(request)):
            return DOWN
        if self.holds_keys:
            held = self.steps.meets_hold(request, rack, row, p, n)
            if held != NOT_HELD:
                return TAKEN if held == IS_HELD else DOWN
        if conn is None:
            if self.connect_on_demand is not None and may_hold:
                self.connect_on_demand()
                return HOLD
            request.error_code = E_DATASTORE_DOWN
            self.path.slab.add(self.path.cells.unreachable, 1)
            return DOWN
        if conn.is_silent and not self.is_usable(request, conn, E_DATASTORE_TIMEOUT):
            return DOWN
        if may_hold and buf_len(&conn.outbuf) > self.path.datastore_bytes:
            return HOLD
        if n > self.values.largest and self.values.is_too_large(p, n):
            return self.refuse_large(request, rack, p, n)
        if request.stamp and self.stamps.is_stamping:
            if self.admission.kept is not None:
                self.admission.kept = None
            if self.admission.admit(request, row, p, n) != NOTE_APPLY:
                return self.skip(request, rack, conn, row, p, n)
            if self.admission.kept is not None:
                self.admission.kept.part(0 if self.admission.kept.group(0) == 0 else 1, &p, &n)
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
        if request.stamp and request.conflict != CONFLICT_OVERWRITE and self.stamps.is_stamping:
            slot.place = self.numbers.place_of(self.stamps.recent, &request.id)
        if request.mode == PLAN_ONE_WRITE and self.path.holds_writes:
            request.primary_failed = True           # it is kept for later
        if request.is_write or request.mode == PLAN_PROBE:  # no write of the other protocol may pass a value's reading
            if self.staleness.is_catching_up and request.is_write:
                self.staleness.lacks(request, rack)
            slot.is_write = 2 if request.is_wide else 1
            slot.bucket = self.order.sent(request.group, order_bucket(request.token), request.is_wide)
        self.path.slab.add_one(self.path.cells.store_requests[2 * request.group + request.is_write],
                               self.path.cells.store_request_bytes[2 * request.group + request.is_write], n)
        return TAKEN

    cdef int refuse_large(self, Request* request, int rack, const char* p, size_t n) except -1:
        """As the datastore would, if that did not end its connection."""
        cdef bytes reply
        buf_clear(&self.answers.scratch)
        if self.protocol.append_error(&self.answers.scratch, E_TAKES_LESS) < 0:
            raise MemoryError
        reply = buf_ptr(&self.answers.scratch)[:buf_len(&self.answers.scratch)]
        self.path.slab.add(self.path.cells.error_responses, 1)
        if request.is_owed:
            request.unfit = UNFIT_SIZE
            self.missed.one_refused(request, rack, False, p, n)
        self.outcomes.outcome(request, rack, OUT_ERROR, reply, len(reply), p, n)
        return TAKEN

    cdef bint state_allows(self, Request* request) noexcept:
        """STANDBY takes nothing; WRITES_ONLY takes writes and keeps them back; RESUMING takes writes."""
        cdef int state = self.owners.node_state
        if state == STATE_STANDBY or self.staleness.is_store_closed or (
                not request.is_write and (state == STATE_WRITES_ONLY or state == STATE_RESUMING)):
            request.error_code = E_STATE
            return False
        if self.staleness.is_catching_up == MISSING_KEYS and request.marks & EXTENSION_LOCAL_ONLY:
            return True                             # for a copy, which asks what is known of the key as well
        if self.staleness.is_catching_up and not request.is_write and (not request.is_forced or (
                self.staleness.is_catching_up == MISSING_EVERYTHING and not self.staleness.takes_nothing(request))):
            request.error_code = E_STATE
            self.staleness.put_off(request, self.staleness.is_catching_up, self.owners.table.my_rack)
            return False
        return True

    cdef int to_peer(self, Request* request, int node, int rack, const CommandRow* row,
                     const char* p, size_t n, bint may_hold) except -1:
        """One frame to a node of this datacenter: TAKEN, DOWN, or HOLD when it is over its budget."""
        cdef uint32_t at = node * self.owners.peer_count + (
            request.token % self.owners.peer_count if self.owners.peer_count > 1 else 0)
        cdef PeerOutConn conn = <PeerOutConn>self.owners.peers[at]
        cdef char[DNODE_HEADER_MOST + EXTENSION_MOST + TOLD_FIELD] head
        cdef char[EXTENSION_MOST + TOLD_FIELD] own
        cdef Slot* slot
        if conn is None:
            request.error_code = E_PEER_DOWN
            self.path.slab.add(self.path.cells.unreachable, 1)
            return DOWN
        if conn.is_behind:
            if self.staleness.is_put_off(request):
                return DOWN
            if self.staleness.may_wait(request):
                return self.steps.ask_later(request, p, n)
            if request.mode == PLAN_LEAD and not (request.is_foreign or conn.is_silent) and self.missed.awaits_lane():
                request.is_declined = True
                return DOWN
            self.staleness.guess(request, rack)
        if conn.is_silent and not self.is_usable(request, conn, E_PEER_TIMEOUT):
            return DOWN
        if buf_len(&conn.outbuf) > self.owners.peer_bytes:
            if may_hold:
                return HOLD
            request.error_code = E_PEER_TIMEOUT
            self.path.slab.add(self.path.cells.peer_dropped, 1)
            return DOWN
        if request.mode == PLAN_LEAD:
            conn = <PeerOutConn>self.owners.lead_peers[at]
            if conn is None:                        # in a moment
                request.is_declined = True
                return DOWN
        if request.stamp and request.mode != PLAN_LEAD and conn.is_ours:
            slot = conn.enqueue_write(request, p, n)
        elif conn.is_ours and (request.group == GROUP_TYPED or request.mode == PLAN_LEAD or request.is_forced):
            slot = conn.enqueue_frame(head, DNODE_REQ, own, self.describe_unstamped(request, own), p, n)
        else:
            slot = conn.enqueue_frame(head, DNODE_REQ, b"d", 1, p, n)
        if slot == NULL:
            request.error_code = E_NO_MEMORY
            return DOWN
        if self.spread.is_counting and request.stamp and not request.is_foreign and (
                request.conflict == CONFLICT_OVERWRITE
                or (request.conflict == CONFLICT_COMMUTE and request.mode < PLAN_LEAD)):  # exact_counts: false
            self.spread.left(request, slot, p, n)
        if not conn.is_ours:
            request.has_c_owner = True
        slot.asked = request
        slot.rack = <uint16_t>rack
        slot.klass = row.klass
        request.refs += 1
        self.path.sent_on += 1
        self.path.slab.add_one(self.path.cells.peer_requests, self.path.cells.peer_request_bytes, n)
        return TAKEN

    cdef int target_reply(self, Conn target, Slot* slot, const char* p, size_t n, bint is_error) except -1:
        cdef TargetConn conn = <TargetConn>target
        cdef Request* request = request_of(slot)
        cdef int what = OUT_GOOD
        cdef int64_t number = 0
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
        elif slot.spreads:
            self.spread.has_arrived(slot, asked, asked_len)
        if slot.place and self.protocol.read_number(p, n, &number):
            self.numbers.keep(slot.place, number)
        if request == NULL:
            if slot.is_write and is_error:
                self.missed.unsure.refused_late(asked, asked_len, self.protocol.fate_of(p, n))
            elif slot.is_write:
                self.missed.unsure.executed_late(asked, asked_len)
            return 0
        if is_error and request.command == self.protocol.restore and type(conn) is DatastoreConn:
            self.values.learn(asked, asked_len, p, n)
        if slot.stand_in:
            return self.stand_in_came(slot, p, n)
        if is_error:
            what = OUT_ERROR
            if request.stamp and isinstance(conn, DatastoreConn):
                self.missed.unsure.refused(request, asked, asked_len, self.protocol.fate_of(p, n))
            if self.protocol.fate_of(p, n) & FATE_AWAY and (
                    self.owners.table.racks > 1 or self.owners.table.has_remote):
                what = OUT_UNREACHABLE
                request.error_code = E_DATASTORE_DOWN
                if self.protocol.says(p, n, E_STATE):
                    self.staleness.put_off_by(request, conn, slot.rack)
        elif request.group == GROUP_TYPED and n and p[0] != c"+" and p[0] != c":" and answers_without_types(conn):
            shaped = self.protocol.reshape(request.command, asked[:asked_len], p[:n])
            p, n = shaped, len(shaped)
        if request.is_owed:
            what = self.note_reply(request, conn, slot, what, p, n)
            if what == OUT_AGAIN:
                request_release(request)
                return 0
            asked = buf_ptr(&conn.outbuf)           # it may have moved
            as_asked(slot, &asked, &asked_len)
        if request.mode == PLAN_LEAD and type(conn) is PeerOutConn and (
                (<PeerOutConn>conn).reply_marks & EXTENSION_LACKED):
            self.staleness.note_lacked(request, (<PeerOutConn>conn).reply_stamp)
        self.outcomes.outcome(request, slot.rack, what, p, n, asked, asked_len)
        request_release(request)
        return 0

    cdef int planned_reply(self, Conn target, Slot* slot, const char* p, size_t n) except -1:
        cdef bytes reply = self.forms.finish(<DatastoreConn>target, <Recast>slot.recast, p, n)
        (<Recast>slot.recast).plan = None
        self.target_reply(target, slot, reply, len(reply), self.protocol.is_error(reply, len(reply)))
        return self.forms.give_up() if self.forms.done is not None else 0

    cdef int note_reply(self, Request* request, TargetConn conn, Slot* slot, int what,
                        const char* reply, size_t reply_len) except -1:
        """What a replica's reply to a write says of its copy; the outcome, or OUT_AGAIN: it is on its way once more."""
        cdef const char* p = buf_ptr(&conn.outbuf)
        cdef size_t n = 0
        cdef uint32_t marks = 0 if slot.is_write else (<PeerOutConn>conn).reply_marks
        as_asked(slot, &p, &n)
        if marks & (EXTENSION_CATCHING_UP | EXTENSION_FORCE_READ):
            self.staleness.doubt(request, slot.rack, missing_by(marks))
        if marks & EXTENSION_NOT_EXECUTED:
            self.missed.by_target(request, conn, HINT_MISSED, p, n)
            return OUT_UNREACHABLE
        if (marks & EXTENSION_STALE and not (request.is_foreign or request.marks & EXTENSION_RESENT)
                and request.mode < PLAN_LEAD        # with a new id a repeated one would be executed twice
                and request.is_restamped < RESTAMPS_MOST
                and ((slot.rack == request.primary and request.state == REQUEST_WAITING)  # not behind its reply
                     or self.admission.was_slow(request, (<PeerOutConn>conn).reply_stamp))):
            self.stamps.clock.pass_over((<PeerOutConn>conn).reply_stamp)
            self.send_again(request, p, n)
            return OUT_AGAIN
        if what == OUT_GOOD:
            if not request.is_taken:
                self.missed.one_good(request, p, n)
        elif what == OUT_ERROR:
            if self.protocol.fate_of(reply, reply_len) & FATE_MISFIT:
                request.unfit = UNFIT_KIND
            if self.protocol.fate_of(reply, reply_len) & FATE_LARGE:
                request.unfit = UNFIT_SIZE
            self.missed.one_refused(
                request, slot.rack, self.protocol.fate_of(reply, reply_len) & (FATE_UNDONE | FATE_LARGE) == FATE_UNDONE,
                p, n)
        else:
            self.missed.by_target(
                request, conn,
                HINT_MISSED if self.protocol.fate_of(reply, reply_len) & FATE_UNDONE else HINT_UNKNOWN, p, n)
        return what

    cdef int target_expired(self, Conn target, Slot* slot, const char* p, size_t n) except -1:
        cdef TargetConn conn = <TargetConn>target
        cdef Request* request = request_of(slot)
        slot.asked = NULL
        as_asked(slot, &p, &n)
        if slot.spreads:
            self.spread.has_arrived(slot, p, n)
        self.path.slab.add(self.path.cells.timeouts, 1)
        if isinstance(conn, DatastoreConn):
            self.path.slab.add(self.path.cells.store_timeouts[(<DatastoreConn>conn).group], 1)
            request.error_code = E_DATASTORE_TIMEOUT
        else:
            self.path.slab.add(self.path.cells.peer_timeouts, 1)
            request.error_code = E_PEER_TIMEOUT
        request.racks_tried = <uint16_t>self.owners.table.racks  # its time is up wherever it might go
        if request.is_owed and not slot.stand_in:
            self.missed.by_target(request, conn, HINT_UNKNOWN, p, n)
        if request.mode < PLAN_LEAD and not (request.mode == PLAN_ONE_READ and self.staleness.has_way(request)):
            p, n = NULL, 0                          # it goes nowhere else
        self.outcomes.outcome(request, slot.rack, OUT_UNREACHABLE, NULL, 0, p, n)
        request_release(request)
        return 0

    cdef int target_lost(self, Conn target, Slot* slot, const char* p, size_t n) except -1:
        """Whether it was executed nobody can say: a read goes elsewhere, a write does not."""
        cdef Request* request = request_of(slot)
        as_asked(slot, &p, &n)
        if slot.is_write:
            self.order.answered((<DatastoreConn>target).group, slot.bucket, slot.is_write == 2)
            self.missed.unsure.unanswered(request if slot.is_unsent else NULL, p, n)
        elif slot.spreads:
            self.spread.has_arrived(slot, p, n)
        if request == NULL:
            return 0
        self.path.slab.add(self.path.cells.unreachable, 1)
        if isinstance(target, DatastoreConn):
            request.error_code = E_DATASTORE_DOWN if slot.is_unsent else E_DATASTORE_TIMEOUT
        else:
            request.error_code = E_PEER_DOWN if slot.is_unsent else E_PEER_LOST
        if request.is_owed and not slot.stand_in:
            self.missed.by_target(request, <TargetConn>target, HINT_MISSED if slot.is_unsent else HINT_UNKNOWN, p, n)
        self.outcomes.outcome(request, slot.rack,
                              OUT_UNSENT if slot.is_unsent and request.mode == PLAN_LEAD else OUT_UNREACHABLE, NULL, 0,
                              p, n)
        request_release(request)
        return 0

    cdef int target_silent(self, TargetConn conn) except -1:
        """What can be had elsewhere is not waited for any longer."""
        cdef uint64_t at
        cdef size_t offset = 0, n = 0
        cdef Slot* slot
        cdef Request* request
        cdef const char* p
        cdef bint is_store = isinstance(conn, DatastoreConn)
        if is_store:
            self.path.stalled_ns = self.path.now_ns  # it does not lead, nor does what it executes meanwhile count
        else:
            self.leads.stops_leading(conn)          # until it says again that it leads
        for at in range(conn.slots.head, conn.slots.tail):
            slot = slots_at(&conn.slots, at)
            request = request_of(slot)
            if slot.spreads:
                self.spread.has_arrived(slot, buf_ptr(&conn.outbuf) + offset + slot.head_len, slot.size - slot.head_len)
            if request != NULL and (
                    request.mode == PLAN_EFFECT or self.may_repeat(request)
                    or (request.is_lead_asked and not (is_store or request.is_executed)
                        and request.command == self.protocol.publish)   # relayed: other replies wait behind it
                    or (self.errands.may_go(request) and self.errands.may_repeat(request))
                    or (request.mode == PLAN_ONE_READ and self.staleness.leaves_silent(request))
                    or (request.mode == PLAN_ONE_WRITE and slot.rack == request.primary and request.pending > 1)
                    or (request.mode == PLAN_ONE_WRITE and self.staleness.has_answer(request) and (
                        slot.rack == request.primary or (request.primary_failed
                                                         and request.state == REQUEST_WAITING)))):
                slot.asked = NULL
                request.error_code = E_DATASTORE_TIMEOUT if is_store else E_PEER_TIMEOUT
                p = buf_ptr(&conn.outbuf) + offset
                as_asked(slot, &p, &n)
                if request.is_owed and not slot.stand_in:
                    self.missed.by_target(request, conn, HINT_UNKNOWN, p, n)
                self.outcomes.outcome(request, slot.rack, OUT_UNREACHABLE, NULL, 0, p, n)
                request_release(request)
            elif request != NULL and request.is_owed and not is_store:
                self.missed.may_be_unaware()
            offset += slots_at(&conn.slots, at).size  # not `slot`: what has gone on may have made them move
        return 0

    cdef bint may_repeat(self, Request* request) noexcept:
        """Whether a command that a lead was asked for can be sent again: whoever has it knows it by its id, and
        what its reply should be can be read."""
        return request.mode == PLAN_LEAD and (request.is_repeatable or reads_ids(command_row(request.command)))

    cdef int target_changed(self, Conn target) except -1:
        cdef DatastoreConn store
        cdef PeerOutConn peer
        cdef list conns
        cdef uint32_t at
        if isinstance(target, DatastoreConn):
            store = <DatastoreConn>target
            conns, at = self.owners.datastores, store.group * self.owners.datastore_count + store.index
            self.values.refused = 0                 # it may be another one
        else:
            peer = <PeerOutConn>target
            if peer.node < 0:
                return 0                            # it has left the topology
            conns = self.owners.lead_peers if peer.is_for_leads else self.owners.peers
            at = peer.node * self.owners.peer_count + peer.index
            peer.is_behind = self.owners.address_of(peer) in self.missed.behind
            if peer.is_up and peer.is_behind:
                peer.behind_ns = self.missed.behind_since[self.owners.address_of(peer)]
                peer.probe()                        # which tells it
                self.missed.awaited_ns = 0
            self.errands.peer_changed(peer)
        if (<TargetConn>target).is_up:
            conns[at] = target
        elif conns[at] is target:
            conns[at] = None
            if conns is self.owners.peers:
                self.leads.stops_leading(<TargetConn>target)
            elif conns is self.owners.datastores:
                self.path.stalled_ns = self.path.now_ns     # it may come back empty: it leads when others agree again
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
        """That the datastore takes; 0: it does not say."""
        self.values.largest = size_bytes or SIZE_MAX

    def set_remote_reads(self, bint reads_remote):
        """Whether a read that no rack of this datacenter can answer is asked of another."""
        self.reads_remote = reads_remote

    def set_on_demand(self, connect):
        """`preconnect: false`: what to call when a request finds no connection; None once it has been tried."""
        self.connect_on_demand = connect


cdef bint answers_without_types(TargetConn conn):
    """C nodes, and whoever could not be told what the client speaks: an encrypted frame has no room for it."""
    return isinstance(conn, PeerOutConn) and (not (<PeerOutConn>conn).is_ours or (<PeerOutConn>conn).cipher is not None)
