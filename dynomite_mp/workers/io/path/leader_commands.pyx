"""Commands that must not happen twice: one rack executes them, the others and other datacenters get the effect.

What it is: PLAN_LEAD of fanout. The lead of a key is its owner in the best rack (cluster.leader) that is usable: leads.
The protocol says what the others are sent.

    coordinator                    the key's lead                          owners in the other racks
      | ask_next                      |                                        |
      |--REQ, flag LEAD-------------->| execute: to its datastore              |
      |                               |<--reply                                |
      |                               | ship: the effect ----REQ-------------->|   and one record for other datacenters
      |                               |<---------------------reply or loss-----|   a miss is a hint, as of any write
      |<--the reply-------------------| when the last of them has said so      |
      |
      |<--"not the lead"--------------| it sees a better one, or may not lead: the next rack is asked
      |   (connection lost, too late): outcome unknown, nothing is sent again, every replica's key is copied

What it is not: it does not decide who leads (leads) nor what an effect is (proto.protocol).

Requests to a lead have a connection of their own: their replies wait for other nodes, and two nodes that led for each
other would wait for each other. They begin when the overwrites of their keys that were sent before are everywhere.

Invariants:
- a request that must not run twice is executed by at most one rack: only a lead that says it did not execute makes the
  next one be asked. One that is here for its order or its reply alone goes to every rack when its lead is lost;
- effects of one key leave on one connection in the order of the datastore's replies;
- when a leading node is lost, the first effect of each key that another one leads says what this had of it before: the
  lost one may have told its last effect to some racks only, and those that have other writes ask for the key;
- a client has its reply only when every usable rack has the effect, so that the next lead has it too; at
  DC_EACH_SAFE_QUORUM only when most racks of every other datacenter have it as well (effect_verdict). What waits for
  that makes no other reply of its peer connection wait: see EXTENSION_LATER in peer_in_conn.
"""

from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t
from libc.stdlib cimport calloc

from dynomite_mp.cluster.leader cimport NO_LEAD
from dynomite_mp.cluster.replicas.refused_writes cimport leave_out
from dynomite_mp.cluster.route cimport (
    LEVEL_EACH_SAFE_QUORUM, LEVEL_ONE, LEVEL_SAFE_QUORUM, NO_OWNER, PLAN_EFFECT, PLAN_LEAD, PLAN_ONE_READ, PLAN_PROBE,
)
from dynomite_mp.ipc.clock cimport unix_ms
from dynomite_mp.ipc.message_codec cimport COPY_DISORDERED, COPY_UNHEARD
from dynomite_mp.proto.buffer cimport buf_append, buf_clear, buf_free, buf_init, buf_len, buf_ptr
from dynomite_mp.proto.dnode.header cimport EXTENSION_NO_RELAY, EXTENSION_RESENT
from dynomite_mp.proto.command_lookup cimport (
    ACCESS_WRITE, CLASS_LEAD, CONFLICT_LEAD, CONFLICT_ORDERED, EFFECT_EXPIRE_AT, EFFECT_KEYS, CommandRow, command_row,
)
from dynomite_mp.proto.frames cimport RequestScan, request_scan_reset
from dynomite_mp.proto.verdicts cimport (
    EFFECT_FAILED, EFFECT_SAME, EFFECT_WRITTEN, EXPIRY_ABSOLUTE, FATE_AWAY, FATE_LARGE, FATE_UNDONE,
)
from dynomite_mp.workers.io.path.codes cimport E_NOT_LEAD, E_NO_LEAD, E_NO_MEMORY, E_NO_OWNER, E_UNKNOWN, REASON_DOUBT
from dynomite_mp.workers.io.path.answers cimport Answers
from dynomite_mp.workers.io.path.datastore_conn cimport DatastoreConn
from dynomite_mp.workers.io.path.errands cimport Errands
from dynomite_mp.workers.io.path.fanout cimport Fanout, reads_ids
from dynomite_mp.workers.io.path.leads cimport TERM_NS, Leads
from dynomite_mp.workers.io.path.missed_writes cimport HINT_UNKNOWN, MissedWrites
from dynomite_mp.workers.io.path.outcomes cimport Outcomes
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.shipping cimport LEAD_EPOCHS, Shipping
from dynomite_mp.workers.io.path.staleness cimport Staleness
from dynomite_mp.workers.io.path.stamps cimport Stamps
from dynomite_mp.workers.io.path.steps cimport AS_BEFORE, DOWN, OUT_ERROR, OUT_GOOD, OUT_UNREACHABLE, OUT_UNSENT
from dynomite_mp.workers.io.path.unsure_keys cimport UnsureKeys, key_of
from dynomite_mp.workers.io.path.write_spread cimport WriteSpread
from dynomite_mp.workers.links.conn cimport Conn
from dynomite_mp.workers.links.hooks cimport HOLD, REFUSED, TAKEN, DataPath
from dynomite_mp.workers.links.peer_out_conn cimport PeerOutConn
from dynomite_mp.workers.links.request cimport (
    REQUEST_WAITING, Probed, Request, Slot, request_new, request_of, request_release, slots_at, slots_len,
)
from dynomite_mp.workers.links.target_conn cimport TargetConn, oldest_asked


cdef enum:
    RETRY_EVERY_NS = 20000000       # while no rack wants to lead, or to be read
    REFUSED_NS = 500000000          # so long others may take the lead from one whose datastore takes no writes


cdef class LaterRequest:
    """A request that no rack wanted to lead, or to be read for, and its bytes."""


cdef class LeaderCommands:
    def __cinit__(self, DataPath path, Owners owners, Answers answers, Stamps stamps, Leads leads, UnsureKeys unsure,
                  MissedWrites missed, Staleness staleness, Errands errands, WriteSpread spread, Outcomes outcomes,
                  Fanout fanout, Shipping shipping):
        self.path = path
        self.protocol = path.protocol
        self.owners = owners
        self.answers = answers
        self.stamps = stamps
        self.leads = leads
        self.unsure = unsure
        self.missed = missed
        self.staleness = staleness
        self.errands = errands
        self.spread = spread
        self.outcomes = outcomes
        self.fanout = fanout
        self.shipping = shipping
        self.later = []
        self.spreading = []
        buf_init(&self.rewritten)
        buf_init(&self.probes)

    def __dealloc__(self):
        buf_free(&self.rewritten)
        buf_free(&self.probes)

    cdef int to_lead(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1:
        """A write that has other replicas: AS_BEFORE when its place in their order does not matter, or a node that
        cannot lead it owns the key too."""
        cdef RequestScan scan
        cdef int conflict = row.conflict
        if request.is_forwarded:                    # what the lead of another datacenter has executed
            if not request.is_foreign or not self.leads.all_can_lead(request.token, True):
                return AS_BEFORE
            request.level = LEVEL_ONE
            request.mode = PLAN_LEAD
            return self.ask_next(request, row, p, n, request.parent == NULL)
        if row.lead_words != NULL:
            request_scan_reset(&scan)
            self.protocol.next_request(p, n, &scan)
            conflict = self.protocol.conflict_of(row, p, &scan)
        if (request.conflict != CONFLICT_LEAD and conflict != CONFLICT_LEAD) or not self.leads.all_can_lead(
                request.token, conflict != CONFLICT_LEAD):
            request.conflict = <uint8_t>conflict
            return AS_BEFORE
        if request.level == LEVEL_EACH_SAFE_QUORUM and not self.owners.table.has_remote:
            request.level = LEVEL_SAFE_QUORUM
        request.mode = PLAN_LEAD
        request.klass = CLASS_LEAD
        request.conflict = CONFLICT_LEAD
        if self.stamps.is_stamping and conflict != CONFLICT_LEAD:
            request.is_repeatable = True
            self.stamps.stamp(request)              # its id
        if not self.spread.has_all_of(request, p, n):
            return self.ask_when_spread(request, p, n)
        return self.ask_next(request, row, p, n, request.parent == NULL)

    cdef int ask_when_spread(self, Request* request, const char* p, size_t n) except -1:
        """Overwrites of its keys are on their way to other racks, or others wait for such."""
        cdef LaterRequest waiting = self.waiting(request, p, n)
        waiting.buckets = self.spread.buckets_of(request, p, n)
        for bucket in waiting.buckets:
            self.spread.waiters[<uint16_t>bucket] += 1
        self.spreading.append(waiting)
        self.path.chores_ns = 0
        return TAKEN

    cdef int ask_spread(self) except -1:
        """At the end of every turn, each behind those that waited for the same key before it. Overwrites may go on
        coming, so it is enough that those which were sent before have been answered."""
        cdef LaterRequest waiting
        cdef Request* request
        cdef int taken
        cdef list all_waiting = self.spreading
        cdef set blocked = set()
        self.spreading = []
        for waiting in all_waiting:
            request = waiting.request
            if not blocked.isdisjoint(waiting.buckets) or not (
                    (self.spread.knows_all() and self.spread.has_all(waiting.buckets))
                    or self.has_answers_since(request)):
                blocked.update(waiting.buckets)
                self.spreading.append(waiting)
                continue
            for bucket in waiting.buckets:
                self.spread.waiters[<uint16_t>bucket] -= 1
            if request.state == REQUEST_WAITING:
                taken = self.ask_next(request, command_row(request.command), waiting.data, len(waiting.data), False)
                if taken == HOLD:
                    raise AssertionError("a request that may not be held was held")
            request_release(request)
        return 0

    cdef bint has_answers_since(self, Request* request) except -1:
        """Whether the other racks have answered everything that was sent to them when it came."""
        cdef int rack, node
        cdef PeerOutConn conn
        for rack in range(self.owners.table.racks):
            node = self.owners.table.owner(rack, request.token)
            if node == self.owners.table.local_node or node == NO_OWNER:
                continue
            conn = self.owners.peer(node, request.token)
            if conn is not None and not conn.is_silent and slots_len(&conn.slots) and (
                    slots_at(&conn.slots, conn.slots.head).queued_ns <= request.started_ns):
                return False
        return True

    cdef LaterRequest waiting(self, Request* request, const char* p, size_t n):
        cdef LaterRequest waiting = LaterRequest.__new__(LaterRequest)
        waiting.request = request
        waiting.data = p[:n]
        request.refs += 1
        self.path.start_ticking()
        return waiting

    cdef int ask_next(self, Request* request, const CommandRow* row, const char* p, size_t n,
                      bint may_hold) except -1:
        """The best rack that has not declined. TAKEN, REFUSED or HOLD, as dispatch."""
        cdef int rack, node, taken
        cdef uint32_t key = self.leads.lead_key(request.token)
        while True:
            rack = self.owners.table.leads.best(key, request.leads_tried | self.leads.not_leading(request.token))
            if rack == NO_LEAD:                     # those that did not say so may do so now
                rack = self.owners.table.leads.best(key, request.leads_tried)
            if rack == NO_LEAD:
                break
            node = self.owners.table.owner(rack, request.token)
            taken = DOWN
            if node == self.owners.table.local_node:
                if self.may_execute(request):
                    taken = self.execute(request, row, p, n, may_hold)
                else:
                    request.is_declined = True
            elif node != NO_OWNER:
                request.is_executed = False
                taken = self.fanout.to_peer(request, node, rack, row, p, n, may_hold)
                request.pending = 1
            if taken == HOLD:
                request.leads_tried = 0
                return HOLD
            if taken == TAKEN:
                return TAKEN
            request.leads_tried |= <uint64_t>1 << rack
        if self.errands.may_go(request) and self.errands.send(request, row, p, n):
            return TAKEN                            # nobody has executed it
        if request.is_declined:
            return self.ask_later(request, p, n)
        self.answers.fail(request, request.error_code if request.error_code else E_NO_OWNER)
        return REFUSED

    cdef int ask_later(self, Request* request, const char* p, size_t n) except -1:
        """Leads are changing: those who declined know more in a moment. Or racks are getting what they missed."""
        self.later.append(self.waiting(request, p, n))
        return TAKEN

    cdef int retry_later(self) except -1:
        """At every tick."""
        cdef LaterRequest waiting
        cdef Request* request
        cdef list all_waiting = self.later
        if not all_waiting or self.path.now_ns - self.retried_ns < RETRY_EVERY_NS:
            return 0
        self.retried_ns = self.path.now_ns
        self.later = []
        for waiting in all_waiting:
            request = waiting.request
            if request.state == REQUEST_WAITING and request.mode == PLAN_ONE_READ:
                self.staleness.forget_racks(request)
                if not self.errands.goes(request, command_row(request.command), waiting.data, len(waiting.data)):
                    self.fanout.read_next(request, command_row(request.command), waiting.data, len(waiting.data), False)
            elif request.state == REQUEST_WAITING:
                request.leads_tried = 0
                request.is_declined = False
                if self.path.now_ns > max(request.started_ns, self.path.awake_ns) + self.path.timeout_ns:
                    self.answers.fail(request, E_NO_LEAD)
                else:
                    self.ask_next(request, command_row(request.command), waiting.data, len(waiting.data), False)
            request_release(request)
        return 0

    cdef bint may_execute(self, const Request* request) except -1:
        """Whether this node leads the key. With one rack here nobody else does, but what it lacks after its return, or
        after its datastore's, another datacenter has: to count from less would lose that."""
        if self.owners.table.racks == 1 and self.owners.table.has_remote and not request.is_foreign and (
                self.staleness.is_catching_up):
            return False
        return self.leads.may_lead(request.token)

    cdef int execute_for(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1:
        """Another node takes this one for the lead."""
        cdef int taken = DOWN
        request.mode = PLAN_LEAD
        if not request.is_foreign:
            request.conflict = CONFLICT_LEAD
        if self.may_execute(request):
            taken = self.execute(request, row, p, n, True)
        elif not (request.is_foreign or request.marks & EXTENSION_NO_RELAY):
            taken = self.relay(request, row, p, n)
        if taken != DOWN:
            return taken
        self.answers.fail(request, E_NOT_LEAD)
        return REFUSED

    cdef int relay(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1:
        """To the key's lead, if it is in sight: from a node that does not see it. Always to a better rack, so that none
        gets it twice."""
        cdef uint32_t key = self.leads.lead_key(request.token)
        cdef int rack = self.owners.table.leads.best(
            key, self.leads.not_leading(request.token) | <uint64_t>1 << self.owners.table.my_rack)
        if rack == NO_LEAD or not self.owners.table.leads.is_better(key, rack, self.owners.table.my_rack):
            return DOWN
        request.mode = PLAN_LEAD
        request.is_executed = False
        request.pending = 1
        return self.fanout.to_peer(request, self.owners.table.owner(rack, request.token), rack, row, p, n, False)

    cdef int execute(self, Request* request, const CommandRow* row, const char* p, size_t n,
                     bint may_hold) except -1:
        """To this node's datastore, with what is needed to tell the effect behind it: TAKEN, DOWN, HOLD."""
        cdef RequestScan scan
        cdef int taken
        cdef int count = 0
        cdef bint is_probed = row.effect == EFFECT_KEYS or row.access != ACCESS_WRITE  # a read: it is published
        if row.access != ACCESS_WRITE and self.unsure.awaits_copy(key_of(self.protocol, p, n)):
            self.answers.fail(request, E_NOT_LEAD)  # it is due again
            return TAKEN
        if row.effect == EFFECT_EXPIRE_AT or is_probed:
            request_scan_reset(&scan)
            self.protocol.next_request(p, n, &scan)
            buf_clear(&self.rewritten)
        # By the row of the bytes at hand: this node may have made them absolute already, as another command.
        if row.effect == EFFECT_EXPIRE_AT and not request.is_foreign and self.protocol.absolute_expiry(
                self.protocol.row_of(p, &scan, NULL), p, &scan, unix_ms(), &self.rewritten) == EXPIRY_ABSOLUTE:
            p = buf_ptr(&self.rewritten)
            n = buf_len(&self.rewritten)
        if is_probed and not request.is_foreign:
            buf_clear(&self.probes)
            count = self.protocol.effect_probes(row, p, &scan, &self.probes)
            if request.probed == NULL:
                request.probed = <Probed*>calloc(1, sizeof(Probed))
            if count < 0 or request.probed == NULL or buf_append(&request.probed.request, p, n) < 0:
                request.error_code = E_NO_MEMORY
                return DOWN
            if self.stamps.is_stamping:
                request.probed.contained = self.stamps.recent.newest_of(
                    request.key_hash, self.owners.table.dc_mark, False, self.stamps.clock.last)
                request.probed.known = self.stamps.recent.kept.recent_count
        if self.leads.term and self.path.now_ns - self.leads.term_began_ns < TERM_NS and row.access == ACCESS_WRITE:
            self.first_of_term(request, p, n)
        self.unsure.note_late(request, row, p, n)
        request.is_executed = True
        request.pending = 1
        request.executed_ns = self.path.now_ns
        request.is_lead_open = True
        request.lead_epoch = <unsigned char>self.shipping.lead_epoch
        self.shipping.open_leads[self.shipping.lead_epoch] += 1
        if self.stamps.is_stamping and not (request.is_foreign or reads_ids(row)):
            self.stamps.stamp_led(request)          # in the order in which the datastore executes
        taken = self.fanout.to_datastore(request, self.owners.table.my_rack, row, p, n, may_hold)
        if taken != TAKEN:
            request.is_executed = False
            self.shipping.close_lead(request)
            return taken
        return self.send_probes(request, buf_ptr(&self.probes), buf_len(&self.probes), count) if count else TAKEN

    cdef int send_probes(self, Request* request, const char* p, size_t n, int count) except -1:
        """DUMP and PTTL of what it writes, right behind it on the same connection."""
        cdef RequestScan scan
        cdef Request* probe
        cdef size_t at = 0
        request.probed.left = <uint16_t>count
        while at < n:
            request_scan_reset(&scan)
            self.protocol.next_request(p + at, n - at, &scan)
            probe = request_new()
            if probe == NULL:
                raise MemoryError
            probe.refs = 1
            probe.mode = PLAN_PROBE
            probe.token = request.token
            probe.group = request.group
            probe.parent = request
            request.refs += 1
            if self.fanout.to_datastore(probe, self.owners.table.my_rack, self.protocol.row_of(p + at, &scan, NULL),
                                        p + at, scan.pos, False) != TAKEN:
                request.probed.failed = True
                request.probed.left -= 1
            request_release(probe)
            at += scan.pos
        return TAKEN

    cdef int lead_outcome(self, Request* request, int rack, int what, const char* reply, size_t reply_len,
                          const char* p, size_t n) except -1:
        if request.mode == PLAN_EFFECT:
            if what >= OUT_UNREACHABLE and n:
                self.shipping.missed_first(request, rack, p, n)
            return self.shipping.shipped(request, rack, what)
        if request.mode == PLAN_PROBE:
            return self.probed(request, what, reply, reply_len)
        if request.is_executed:
            return self.executed(request, what, reply, reply_len, p, n)
        if self.is_refused_for_now(what, reply, reply_len):
            return self.refused(request, reply, reply_len, p, n)
        if what < OUT_UNREACHABLE and not (request.is_repeatable and self.protocol.says(reply, reply_len, E_UNKNOWN)):
            return self.answers.complete(request, reply, reply_len)
        if what == OUT_UNSENT or (reply_len and self.protocol.fate_of(reply, reply_len) & FATE_UNDONE):
            request.is_declined = True
            request.leads_tried |= <uint64_t>1 << rack
            if request.is_lead_asked:               # it was relayed
                return self.answers.fail(request, E_NOT_LEAD)
            if request.state == REQUEST_WAITING:
                self.ask_next(request, command_row(request.command), p, n, False)
            return 0
        return self.lost_lead(request, rack, p, n)

    cdef int target_later(self, Conn target, Slot* slot, bytes data, const char* p, size_t n) except -1:
        """What the lead says when the other datacenters have said."""
        cdef Request* request = request_of(slot)
        cdef int what = OUT_GOOD
        if n:
            self.fanout.count_reply(<TargetConn>target, slot, n, self.protocol.is_error(p, n))
            if self.protocol.is_error(p, n):
                what = OUT_UNREACHABLE if self.protocol.fate_of(p, n) & FATE_AWAY else OUT_ERROR
        else:
            what = OUT_UNREACHABLE
            self.path.slab.add(self.path.cells.unreachable, 1)
        self.outcomes.outcome(request, slot.rack, what, p, n, data, len(data))
        request_release(request)
        return 0

    cdef int first_of_term(self, Request* request, const char* p, size_t n) except -1:
        """What this node has of the key goes with the first effect; whoever does not look at that gets the key."""
        cdef uint64_t before
        cdef int rack
        if self.owners.remote is None or self.owners.table.racks == 1 or not self.leads.is_led_anew(request.token):
            return 0
        before = self.stamps.recent.stamp_of(request.key_hash)
        if not self.shipping.key_terms.begin(<uint32_t>request.key_hash, self.leads.term, before if before else 1):
            return 0
        if self.leads.all_can_lead(request.token, True):
            return self.unsure.copy_keys(request, p, n, COPY_DISORDERED) if request.is_wide else 0  # it is published
        self.shipping.key_terms.take(<uint32_t>request.key_hash, self.leads.term)
        for rack in range(self.owners.table.racks):
            if rack != self.owners.table.my_rack:
                self.missed.by_owner(request, rack, HINT_UNKNOWN, p, n)
        return 0

    cdef int lost_lead(self, Request* request, int lost, const char* p, size_t n) except -1:
        """It may have executed the command and told some of the others: they copy the key from who leads now.

        What the new lead holds is what counts; were it to copy from the others, it would take back what it has given.
        """
        cdef int rack, lead
        self.shipping.close_lead(request)
        if reads_ids(command_row(request.command)):
            return self.read_again(request, lost, p[:n])
        if n and self.owners.table.racks == 1 and self.owners.table.has_remote:
            # The datastore may execute it yet, and nobody would tell other datacenters: the key is compared there.
            self.unsure.copy_keys(request, p, n, REASON_DOUBT)
        if n and self.fanout.may_repeat(request):
            if request.is_lead_asked or request.state != REQUEST_WAITING:
                return self.answers.fail(request, E_UNKNOWN)  # whoever has asked repeats it
            return self.repeat(request, lost, command_row(request.command), p, n)
        self.path.slab.add(self.path.cells.lead_unknown, 1)
        if n and self.owners.remote is not None and self.owners.table.racks > 1 and self.leads.all_can_lead(
                request.token, True):
            self.unsure.copy_keys(request, p, n, COPY_DISORDERED)
        elif n and self.owners.remote is not None and self.owners.table.racks > 1:
            lead = self.leads.next_lead(request.token, lost)
            for rack in range(self.owners.table.racks):
                if rack != lead:
                    self.missed.by_owner(request, rack, HINT_UNKNOWN, p, n)
        return self.answers.fail(request, E_UNKNOWN)

    cdef int read_again(self, Request* request, int lost, bytes copy) except -1:
        if not copy or request.is_lead_asked or request.state != REQUEST_WAITING:
            return self.answers.fail(request, E_NOT_LEAD)
        request.is_executed, request.is_declined = False, True
        request.leads_tried |= <uint64_t>1 << lost
        return self.ask_next(request, command_row(request.command), copy, len(copy), False)

    cdef int repeat(self, Request* request, int lost, const CommandRow* row, const char* p, size_t n) except -1:
        """To every rack at once: those that the lost lead has told know it by its id. Who leads now says the reply, as
        others repeat theirs at the same time, and each rack may get them in another order."""
        cdef bytes copy = p[:n]                     # p is part of a buffer that may move now
        cdef int lead = self.leads.next_lead(request.token, lost)
        cdef RequestScan scan
        request_scan_reset(&scan)
        self.protocol.next_request(copy, n, &scan)
        request.conflict = <uint8_t>self.protocol.conflict_of(row, copy, &scan)
        request.marks |= EXTENSION_RESENT
        request.is_executed = request.is_repeatable = False
        request.missed_racks = 0
        request.mode = <unsigned char>self.owners.table.plan(True, request.level, False)
        if request.conflict == CONFLICT_ORDERED:    # the lead may yet execute it, at another place
            self.unsure.copy_keys(request, copy, n, COPY_DISORDERED)
        if lead == NO_LEAD:
            lead = self.owners.table.my_rack
        self.unsure.note_late(request, row, copy, n)
        self.fanout.copy_to_racks(request, row, copy, n, lead, False)
        return 0

    cdef int executed(self, Request* request, int what, const char* reply, size_t reply_len,
                      const char* p, size_t n) except -1:
        """The datastore's outcome; the effect goes out even if nobody waits for the reply any more."""
        cdef RequestScan scan
        cdef const CommandRow* row = command_row(request.command)
        cdef bint is_late = False
        cdef bytes effect
        cdef int made
        if what == OUT_UNSENT or (what == OUT_UNREACHABLE and self.protocol.fate_of(reply, reply_len) & FATE_UNDONE):
            self.shipping.close_lead(request)
            request.is_declined = True
            request.leads_tried |= <uint64_t>1 << self.owners.table.my_rack
            if (request.probed != NULL and not request.is_foreign) or request.is_lead_asked:
                return self.answers.fail(request, E_NOT_LEAD)
            if request.state == REQUEST_WAITING:
                self.ask_next(request, row, p, n, False)
            return 0
        if self.is_refused_for_now(what, reply, reply_len) and request.probed == NULL and not request.is_foreign:
            self.shipping.close_lead(request)
            if not self.protocol.fate_of(reply, reply_len) & FATE_LARGE:
                self.leads.gives_up()
            return self.refused(request, reply, reply_len, p, n)
        if self.is_late(request):                   # that of another datacenter is known by its id
            request.marks |= EXTENSION_RESENT
            is_late = not request.is_foreign
        if what == OUT_UNREACHABLE or is_late:
            return self.lost_lead(request, self.owners.table.my_rack, p, n)
        self.path.slab.add(self.path.cells.lead_executed, 1)
        if request.probed != NULL and request.probed.left:
            buf_append(&request.probed.reply, reply, reply_len)
            return 0
        if request.probed != NULL and request.probed.failed:
            return self.lost_lead(request, self.owners.table.my_rack, p, n)
        if request.is_foreign:                      # it has happened: whatever became of it here, others get it too
            return self.shipping.ship_same(request, row, p, n, reply, reply_len)
        if self.fanout.forms.done is not None:
            effect = self.fanout.forms.take_effect(request, p, n)
            return self.shipping.ship(request, effect, len(effect), reply, reply_len)
        request_scan_reset(&scan)
        if not self.protocol.effect_is_same(row):
            self.protocol.next_request(p, n, &scan)
        buf_clear(&self.shipping.effects)
        made = self.protocol.effect_of(row, p, &scan, reply, reply_len, &self.shipping.effects)
        if made == EFFECT_FAILED:
            return self.lost_lead(request, self.owners.table.my_rack, p, n)
        if made == EFFECT_SAME:
            return self.shipping.ship_same(request, row, p, n, reply, reply_len)
        return self.ship(request, buf_ptr(&self.shipping.effects),
                         buf_len(&self.shipping.effects) if made == EFFECT_WRITTEN else 0, reply, reply_len)

    cdef bint is_refused_for_now(self, int what, const char* reply, size_t n) noexcept:
        """Whether a datastore has not executed it, and may do so later: it is full, read-only or the like."""
        return what == OUT_ERROR and self.protocol.fate_of(reply, n) & (FATE_UNDONE | FATE_AWAY) == FATE_UNDONE

    cdef int refused(self, Request* request, const char* reply, size_t reply_len,
                     const char* p, size_t n) except -1:
        """Another rack's datastore may take it, as soon as that leads. When none does, the client hears why."""
        if request.is_lead_asked or n == 0 or self.owners.table.racks == 1 or (
                self.path.now_ns - request.started_ns > REFUSED_NS):
            return self.answers.complete(request, reply, reply_len)
        return self.ask_later(request, p, n) if request.state == REQUEST_WAITING else 0

    cdef bint is_late(self, Request* request) noexcept:
        """Whether this node, or its datastore, has stood still since: another one leads by then."""
        return self.owners.table.racks > 1 and request.executed_ns <= self.path.stalled_ns

    cdef int probed(self, Request* probe, int what, const char* reply, size_t reply_len) except -1:
        """A probe's reply; the last one makes the effect."""
        cdef RequestScan scan
        cdef Request* request = probe.parent
        cdef Probed* seen = request.probed
        cdef const char* p = buf_ptr(&seen.request)
        cdef size_t n = buf_len(&seen.request)
        cdef int made = EFFECT_FAILED
        seen.failed = seen.failed or what > OUT_ERROR or buf_append(&seen.replies, reply, reply_len) < 0
        seen.left -= 1
        if seen.left or buf_len(&seen.reply) == 0:  # or its own outcome was a loss
            return 0
        request_scan_reset(&scan)
        self.protocol.next_request(p, n, &scan)
        buf_clear(&self.shipping.effects)
        if not (seen.failed or self.is_late(request)):
            made = self.protocol.effect_of_probes(
                command_row(request.command), p, &scan, buf_ptr(&seen.reply), buf_len(&seen.reply),
                buf_ptr(&seen.replies), buf_len(&seen.replies), unix_ms(), &self.shipping.effects)
        if made == EFFECT_FAILED:
            return self.lost_lead(request, self.owners.table.my_rack, p, n)
        return self.ship(request, buf_ptr(&self.shipping.effects), buf_len(&self.shipping.effects),
                         buf_ptr(&seen.reply), buf_len(&seen.reply))

    cdef int settle_journal(self) except -1:
        """Keys whose writes all have answered are in no doubt, should this process be killed."""
        cdef uint64_t now_ns = self.path.now_ns
        self.stamps.journal.settle(now_ns, min(
            oldest_asked(self.owners.datastores, now_ns), oldest_asked(self.owners.peers, now_ns),
            oldest_asked(self.owners.lead_peers, now_ns)))

    cdef int target_silent(self, TargetConn conn) except -1:
        """Of a node that does not answer, what it was asked for as a lead goes to the others, where it can."""
        cdef PeerOutConn peer
        cdef TargetConn asked
        self.fanout.target_silent(conn)
        if isinstance(conn, DatastoreConn):
            self.close_leads(conn)
        else:
            peer = <PeerOutConn>conn
            if peer.node >= 0 and self.owners.lead_peers[peer.node * self.owners.peer_count + peer.index] is not None:
                asked = <TargetConn>self.owners.lead_peers[peer.node * self.owners.peer_count + peer.index]
                self.fanout.target_silent(asked)
                asked.take_back()                   # else it would execute what another lead has executed
        return 0

    cdef int close_leads(self, TargetConn store) except -1:
        """Others are to lead at once, not when these have timed out; what it still answers comes late."""
        cdef Request* request
        cdef uint64_t at
        for at in range(store.slots.head, store.slots.tail):
            request = request_of(slots_at(&store.slots, at))
            if request != NULL and request.mode == PLAN_PROBE:
                request = request.parent
            if request != NULL:
                self.shipping.close_lead(request)
        return 0

    def next_lead_epoch(self):
        """Begins a new epoch; returns the one that has ended, whose requests leads_of() counts."""
        ended = self.shipping.lead_epoch
        self.shipping.lead_epoch = (self.shipping.lead_epoch + 1) % LEAD_EPOCHS
        return ended

    def leads_of(self, int epoch):
        """Requests of an epoch that were executed here and are not finished."""
        return self.shipping.open_leads[epoch]

    cdef int ship(self, Request* request, const char* p, size_t n, const char* reply, size_t reply_len) except -1:
        """The effect goes to the others, unless it is a value that this node is not to publish now."""
        if request.probed != NULL and self.is_withheld(request, p, n):
            self.shipping.close_lead(request)
            return self.answers.fail(request, E_NOT_LEAD)
        if n == 0 and request.stamp:
            leave_out(self.stamps.recent, request.key_hash, &request.id)
        return self.shipping.ship(request, p, n, reply, reply_len)

    cdef bint is_withheld(self, Request* request, const char* p, size_t n) except -1:
        """Whether the key is due again later: when all replicas have been compared, or a write has been copied that is
        missing here."""
        if self.unsure.is_unheard(request, p, n):
            self.stamps.recent.unpublish(request.key_hash)
            self.owners.remote.key_copy(request.token, key_of(self.protocol, p, n), COPY_UNHEARD)
            return True
        return command_row(request.command).access != ACCESS_WRITE and self.unsure.mends.lacks(
            key_of(self.protocol, p, n))
