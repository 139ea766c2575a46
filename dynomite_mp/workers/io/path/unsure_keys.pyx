"""Keys whose replicas may differ: each gets the value that its lead has, or a copy from another replica.

What it is: the list of such keys (replicas.key_mends) and what is decided by it while writes of them come.

    mend_key --+--> its lead can publish it ----> mends.want: publishing asks the lead, or publishes
               +--> COPY_READ, C nodes about ---> replication process: key_copies

What it is not: it sends no value (publishing), and does not find out that a key is unsure: admission, missed_writes and
outcomes do.
"""

from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.string cimport memset

from dynomite_mp.cluster.leader cimport NO_LEAD
from dynomite_mp.cluster.replicas.key_mends cimport KeyMends
from dynomite_mp.cluster.replicas.refused_writes cimport lacks_value, take_back
from dynomite_mp.cluster.replicas.restored_writes cimport settle_key
from dynomite_mp.cluster.replicas.write_table cimport key_hash
from dynomite_mp.cluster.route cimport NO_OWNER, PLAN_LOCAL
from dynomite_mp.ipc.message_codec cimport (
    COPY_BEHIND, COPY_DISORDERED, COPY_FORGOTTEN, COPY_LARGE, COPY_READ, COPY_REFUSED, COPY_REFUSED_THERE,
    COPY_SKIPPED, COPY_WIDE,
)
from dynomite_mp.ipc.key_journal cimport LATE_NS
from dynomite_mp.proto.command_lookup cimport (
    ACCESS_WRITE, CONFLICT_OVERWRITE, CONFLICT_WHOLE, EFFECT_KEYS, CommandRow, command_row,
)
from dynomite_mp.proto.dnode.header cimport EXTENSION_RESENT
from dynomite_mp.proto.frames cimport FRAME_OK, KeyWalk, RequestScan, Span, request_scan_reset
from dynomite_mp.proto.verdicts cimport FATE_LARGE, FATE_OPEN
from dynomite_mp.workers.io.path.codes cimport ALL_RACKS, REASON_DOUBT
from dynomite_mp.workers.io.path.leads cimport Leads
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.stamps cimport Stamps
from dynomite_mp.workers.io.path.write_order cimport order_bucket
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport UNFIT_KIND, Request, untold_racks
from dynomite_mp.workers.links.value_writes cimport is_given

from dynomite_mp.ipc.messages import ANY_KEY


cdef enum:
    WANTED_MOST = 1000              # in the journal, besides those that are wanted still
    LATE = 500 << 16                # stamps of half a second: no way between datacenters is as long


cdef class UnsureKeys:
    def __cinit__(self, DataPath path, Owners owners, Stamps stamps, Leads leads):
        self.path = path
        self.protocol = path.protocol
        self.owners = owners
        self.stamps = stamps
        self.leads = leads
        self.mends = KeyMends()
        self.held = {}

    cdef int note_late(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1:
        """The keys of a write that leaves now and has waited here: the journal may take them for settled."""
        cdef RequestScan scan
        cdef KeyWalk walk
        cdef Span key
        cdef int64_t index
        if self.stamps.journal is None or self.path.now_ns - request.started_ns < LATE_NS:
            return 0
        request_scan_reset(&scan)
        if self.protocol.next_request(p, n, &scan) != FRAME_OK or self.protocol.walk_keys(&walk, p, &scan, row) < 0:
            return 0
        while self.protocol.walk_key(&walk, &key, &index):
            self.stamps.journal.note(p + key.off, key.len)
        return 0

    cdef int copy_keys(self, Request* request, const char* p, size_t n, int reason) except -1:
        """This node's copy of the keys of a request has to be mended."""
        return self.mend_keys(command_row(request.command), request, p, n, reason)

    cdef int executed_late(self, const char* p, size_t n) except -1:
        """A write was given up, and the datastore has executed it after all. Where no other rack is near, nobody has
        told other datacenters."""
        cdef const CommandRow* row = row_of(self.protocol, p, n)
        if self.owners.table.racks > 1 or not self.owners.table.has_remote:
            return 0
        if row == NULL or row.conflict == CONFLICT_OVERWRITE:   # that was sent to all
            return 0
        return self.mend_keys(row, NULL, p, n, REASON_DOUBT)

    cdef int refused_late(self, const char* p, size_t n, int fate) except -1:
        """A write was given up, and the datastore has refused it since. It counts as applied when it comes again, as it
        may have already."""
        cdef const CommandRow* row = row_of(self.protocol, p, n)
        if not (self.stamps.is_stamping and fate & FATE_OPEN) or row == NULL or row.access != ACCESS_WRITE:
            return 0
        return self.mend_keys(row, NULL, p, n, COPY_FORGOTTEN)

    cdef int unanswered(self, Request* unsent, const char* p, size_t n) except -1:
        """The datastore's connection has ended before the reply to a write, which counts as applied; `unsent`: its
        request, if it has not left whole. Another rack has the key whole. Another datacenter may lack what was answered
        here, so that a copy of a key that is being written could lose writes: from there the datastore is filled."""
        if self.owners.table.racks > 1:
            return self.refused_late(p, n, FATE_OPEN)
        if unsent != NULL:                          # a value that the datastore breaks off must cost nobody a filling
            return self.refused(unsent, p, n, FATE_OPEN) if unsent.stamp else 0
        if self.owners.table.has_remote and self.owners.remote is not None and self.unanswered_ns != self.path.now_ns:
            self.unanswered_ns = self.path.now_ns
            self.owners.remote.key_copy(0, ANY_KEY, COPY_FORGOTTEN)
            self.path.want_turn()
        return 0

    cdef int refused(self, Request* request, const char* p, size_t n, int fate) except -1:
        """The own datastore has answered an error to a write that the table has noted, under each of its keys."""
        cdef const CommandRow* row = command_row(request.command)
        cdef RequestScan scan
        cdef KeyWalk walk
        cdef Span key
        cdef int64_t index
        if request.conflict == CONFLICT_WHOLE and request.is_foreign:
            self.value_refused(request.token, key_of(self.protocol, p, n), fate)
        if not fate & FATE_OPEN or row.effect == EFFECT_KEYS:     # a script may have written before it failed
            return 0
        request_scan_reset(&scan)
        if self.protocol.next_request(p, n, &scan) != FRAME_OK or self.protocol.walk_keys(&walk, p, &scan, row) < 0:
            return 0
        while self.protocol.walk_key(&walk, &key, &index):
            take_back(self.stamps.recent, key_hash(p + key.off, key.len), &request.id)
        return 0

    cdef int value_refused(self, uint32_t token, bytes key, int fate) except -1:
        """The writes that it has count as applied, and are skipped when they come by themselves: only another value
        brings them, and until then nobody may take what this node has for the key."""
        if self.stamps.recent is None or self.owners.remote is None:
            return 0
        lacks_value(self.stamps.recent, key_hash(key, len(key)))
        if fate & (FATE_OPEN | FATE_LARGE) == FATE_OPEN:
            self.refused_ns = self.path.now_ns
            self.mend_key(token, key, COPY_FORGOTTEN)
        return 0

    cdef int mend_keys(self, const CommandRow* row, Request* request, const char* p, size_t n, int reason) except -1:
        cdef RequestScan scan
        cdef KeyWalk walk
        cdef Span key
        cdef int64_t index
        cdef uint32_t token = 0
        memset(&scan, 0, sizeof(RequestScan))
        if self.owners.remote is None or self.protocol.next_request(p, n, &scan) != FRAME_OK:
            return 0
        if self.protocol.walk_keys(&walk, p, &scan, row) < 0:
            return 0
        while self.protocol.walk_key(&walk, &key, &index):
            if reason == COPY_FORGOTTEN and request == NULL:
                lacks_value(self.stamps.recent, key_hash(p + key.off, key.len))
            elif reason == COPY_FORGOTTEN:
                self.stamps.recent.note_lacking(key_hash(p + key.off, key.len), request.conflict, &request.id,
                                                request.stamp)
            self.owners.token(p + key.off, key.len, &token)
            self.mend_key(token, p[key.off:key.off + key.len], reason, request)
        if not self.path.in_turn:
            self.path.want_turn()
        return 0

    cdef int mend_key(self, uint32_t token, bytes key, int reason, Request* request=NULL) except -1:
        """By its lead, which publishes what it has, or by a copy from the other replicas."""
        if not self.publishes(token, key, reason, request):
            self.owners.remote.key_copy(token, key, reason)
        return 0

    cdef bint publishes(self, uint32_t token, bytes key, int reason, Request* request=NULL) except -1:
        """Whether a key's lead will mend it."""
        cdef bint is_lacking = reason in (COPY_REFUSED, COPY_FORGOTTEN, COPY_BEHIND)
        cdef bint is_lead_lacking = is_lacking and self.leads.may_lead(token)
        if reason in (COPY_READ, COPY_LARGE, REASON_DOUBT) or not self.leads.all_can_lead(token, True):
            return False
        self.now_wanted(key, self.mends.want(
            key, token, self.path.now_ns, reason in (COPY_REFUSED, COPY_REFUSED_THERE), is_lacking,
            <uint64_t>1 << self.owners.table.my_rack if is_lead_lacking or reason in (COPY_FORGOTTEN, COPY_BEHIND)
            else ALL_RACKS, self.has_crossed(request, reason)))
        if reason in (COPY_DISORDERED, COPY_WIDE) and self.may_be_twice(request, key) and not (
                self.leads.may_lead(token)):
            self.mends.overfull(key)
        return not is_lead_lacking                  # what the lead lacks, the others have

    cdef bint may_be_twice(self, const Request* request, bytes key) except -1:
        """Whether a write that this replica had missed is applied to a published value, which may have it already. The
        lead's next value mends that, unless this node leads before it has come."""
        if request == NULL or request.mode != PLAN_LOCAL or request.conflict == CONFLICT_OVERWRITE:
            return False
        return request.marks & EXTENSION_RESENT != 0 and self.stamps.recent is not None and is_given(
            self.stamps.recent, key_hash(key, len(key)))

    cdef void note_passing(self, Request* request) noexcept:
        """This lead is to execute a write of another datacenter. An old one is not among those that a copy has to
        contain, so no copy is read until the other racks have it."""
        if request.is_lead_open != PASSED_ON and request.stamp + LATE < self.stamps.clock.last:
            request.is_lead_open = PASSED_ON
            self.passing[order_bucket(request.token)] += 1

    cdef void note_passed(self, const Request* request) noexcept:
        if request.is_lead_open == PASSED_ON:
            self.passing[order_bucket(request.token)] -= 1

    cdef bint has_crossed(self, Request* request, int reason) noexcept:
        """Whether it is a write of another datacenter that has met newer ones here. How late these come is noted."""
        cdef uint32_t mark = request.id.origin_worker >> 16 if request != NULL and request.is_foreign else 0
        if mark == 0 or mark == self.owners.table.dc_mark:
            return False
        if request.stamp + LATE < self.stamps.clock.last:
            self.mends.late_ns = self.path.now_ns
        return reason in (COPY_DISORDERED, COPY_SKIPPED, COPY_WIDE)

    cdef int now_wanted(self, bytes key, bint is_new) except -1:
        """Should this process be killed before the key has come, its successor has it compared."""
        if is_new and self.wanted is not None:
            if self.noted > WANTED_MOST + 2 * len(self.mends):
                self.wanted.renew(self.mends.wanted())
                self.noted = len(self.mends)
            self.wanted.note(key, len(key))
            self.noted += 1
        self.mending = True
        self.path.chores_ns = 0
        self.path.start_ticking()
        return 0

    cdef int publish_copied(self, uint32_t token, bytes key) except -1:
        """A lead has taken over what another replica has of a key: from now on all have the same."""
        self.mends.copied(key, self.path.now_ns)
        if not self.owners.table.is_alone and self.leads.may_publish(token):
            self.now_wanted(key, self.mends.want(key, token, self.path.now_ns))
        return 0

    cdef bint publishes_to(self, Request* request, bytes node, const char* p, size_t n) except -1:
        """Whether a replica that has refused a write gets the keys from their lead. What the lead itself refuses it may
        lack, unless it was of another kind than the value there: that counts."""
        cdef int lead = self.owners.table.leads.best(self.leads.lead_key(request.token), 0)
        cdef int owner = self.owners.table.owner(lead, request.token) if lead != NO_LEAD else NO_OWNER
        if owner == NO_OWNER or not self.leads.all_can_lead(request.token, True):
            return False
        if self.owners.table.addresses[owner] == node and request.unfit != UNFIT_KIND:
            return False
        self.copy_keys(request, p, n, COPY_REFUSED_THERE)
        return True

    cdef bint awaits_copy(self, bytes key) except -1:
        """Whether this node is not to publish a key yet. Of one that is held the value would be read before the writes
        that wait, and would count as published behind them."""
        return self.mends.lacks(key) or key in self.held

    cdef bint takes_late(self, Request* request) except -1:
        """Whether this node leads the key of an overwrite that comes behind newer writes, so that these come first for
        everybody."""
        return self.is_fresh(request) and self.leads.may_publish(request.token)

    cdef bint is_fresh(self, Request* request) noexcept:
        """Whether its coordinator has waited for this node until now. After that, newer writes may have been made of
        what an overwrite had left."""
        return request.stamp + ((self.path.pause_ns // 1000000) << 16) > self.stamps.clock.last

    cdef bint keeps_own(self, Request* request, const char* p, size_t n) except -1:
        """Whether this node leads a key of which another one's value comes late: that one led it before, or on the
        other side of a cut. Its writes come by themselves."""
        if not self.leads.may_publish(request.token):
            return False
        self.copy_keys(request, p, n, COPY_DISORDERED)
        return True

    cdef bint may_come_again(self, const char* p, size_t n) except -1:
        """Whether a key that is not taken as published will be published again. What its lead has not got by now, it
        may never get: then its value is taken as it is."""
        return not self.mends.is_vain(key_of(self.protocol, p, n))

    cdef bint is_unsure(self, Request* request, const char* p, list keys) except -1:
        """Whether one of these keys, [(offset, length)], waits to be published."""
        if len(self.mends) == 0 or not (request.is_foreign or not self.owners.table.is_first):
            return False
        for off, size in keys:
            if self.mends.is_wanted(p[<size_t>off:<size_t>off + <size_t>size]):
                return True
        return False

    cdef int note_published(self, Request* request, const char* p, size_t n) except -1:
        """A key has come from the lead whose word is the last, or goes out as such. What only one rack lacks is nothing
        to other datacenters."""
        if not request.is_foreign:
            self.path.slab.add(self.path.cells.published_keys, 1)
        if len(self.mends) and (request.is_foreign or self.owners.table.is_first or untold_racks(request)[0]):
            self.mends.done(key_of(self.protocol, p, n), self.path.now_ns, n,
                            not (request.is_foreign or untold_racks(request)[0]))
        elif len(self.mends):
            self.mends.shared(key_of(self.protocol, p, n))
        return 0

    cdef bint is_unheard(self, Request* request, const char* p, size_t n) except -1:
        """Whether the value to publish is that there is none, and nobody has asked the other replicas."""
        cdef RequestScan scan
        if self.stamps.recent is None or self.owners.remote is None:
            return False
        if command_row(request.command).access == ACCESS_WRITE or not self.stamps.recent.is_unheard(request.key_hash):
            return False
        request_scan_reset(&scan)
        if self.protocol.next_request(p, n, &scan) != FRAME_OK or scan.argc != 2:
            return False
        return not self.mends.is_compared(key_of(self.protocol, p, n))

    def keys_settled(self, keys):
        self.path.read_clock()
        for key in keys if self.stamps.recent is not None else ():
            settle_key(self.stamps.recent, key_hash(key, len(key)))
            self.mends.hasten(key, self.path.now_ns)
        self.mend_soon()

    def keys_compared(self, keys):
        self.path.read_clock()
        for key in keys:
            self.mends.compared(key, self.path.now_ns)
        self.mend_soon()

    cdef int mend_soon(self) except -1:
        if len(self.mends):
            self.mending = True
            self.path.chores_ns = 0
            self.path.start_ticking()
            self.path.want_turn()
        return 0

    def set_far_lag(self, uint64_t lag_ms):
        cdef uint64_t now_ns = self.path.read_clock()
        self.mends.queued_from_ns = now_ns - min(lag_ms * 1000000, now_ns - 1) if lag_ms else 0

    def is_wanted(self, bytes key):
        return self.mends.is_wanted(key)

    def wanted_keys(self):
        return self.mends.wanted_count

    def lacks_keys(self):
        """Whether this node waits for values that their leads are to publish. Where nobody leads, all would wait."""
        return self.mends.wanted_count > 0 and self.leads.sees_lead()


cdef const CommandRow* row_of(const Protocol* protocol, const char* p, size_t n) noexcept:
    cdef RequestScan scan
    request_scan_reset(&scan)
    return protocol.row_of(p, &scan, NULL) if protocol.next_request(p, n, &scan) == FRAME_OK else NULL


cdef bytes key_of(const Protocol* protocol, const char* p, size_t n):
    """The first argument."""
    cdef RequestScan scan
    request_scan_reset(&scan)
    if protocol.next_request(p, n, &scan) != FRAME_OK or scan.argc < 2:
        return b""
    return p[scan.args[1].off:scan.args[1].off + scan.args[1].len]
