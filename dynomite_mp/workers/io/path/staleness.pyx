"""What replicas may lack: who is read, and how good a reply to a write is.

What it is: this node's own state on its way back (enums.Missing), and what others say of theirs. A read goes to a
replica that lacks nothing; where none is, to the one that lacks the fewest writes. A reply that is counted from an old
value is the answer only if no better one comes: GRADE_*.

What it is not: it sends nothing; fanout asks it.
"""

from libc.stdint cimport int64_t, uint8_t, uint16_t, uint32_t, uint64_t

from dynomite_mp.cluster.route cimport NO_OWNER, PLAN_LEAD, PLAN_LOCAL, PLAN_ONE_READ, PLAN_ONE_WRITE
from dynomite_mp.proto.dnode.header cimport (
    EXTENSION_CATCHING_UP, EXTENSION_FORCE_READ, EXTENSION_LACKED, EXTENSION_LOCAL_ONLY,
)
from dynomite_mp.proto.command_lookup cimport CONFLICT_OVERWRITE
from dynomite_mp.workers.io.path.admission cimport Admission
from dynomite_mp.workers.io.path.codes cimport E_STATE, RACKS_WATCHED
from dynomite_mp.workers.io.path.leads cimport Leads
from dynomite_mp.workers.io.path.missed_writes cimport MissedWrites
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.stamps cimport Stamps
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.peer_out_conn cimport PeerOutConn
from dynomite_mp.workers.links.request cimport ERRAND_HERE, Request
from dynomite_mp.workers.links.target_conn cimport TargetConn


cdef enum:
    LANE_WAIT_NS = 1000000000       # a read waits so long for a replica to get what it missed
    DETOUR_NS = 2000000000          # by then one that a lead cannot reach knows that it lacks writes


cdef class Staleness:
    def __cinit__(self, DataPath path, Owners owners, Stamps stamps, Leads leads, Admission admission,
                  MissedWrites missed):
        self.path = path
        self.owners = owners
        self.stamps = stamps
        self.leads = leads
        self.admission = admission
        self.missed = missed

    cdef int note_lacked(self, Request* request, uint64_t racks) except -1:
        """Its lead has executed it, and these racks have missed it."""
        cdef int mine = self.owners.table.my_rack
        if request.is_lead_asked:                   # it was relayed, and is not sent again from here
            request.reply_marks, request.stamp = EXTENSION_LACKED, racks
        if racks >> (mine & 63) & 1:
            if self.path.now_ns >= self.detours_until_ns:
                self.detours = set()
            self.detours.add(self.owners.table.owner(mine, request.token))
            self.detours_until_ns = self.path.now_ns + DETOUR_NS
        return 0

    cdef int take_detour(self, Request* request) except -1:
        request.read_from = self.owners.table.owner(self.owners.table.my_rack, request.token) in self.detours
        return 0

    cdef void put_off(self, Request* request, int missing, int rack) noexcept:
        """A replica did not take a read because of what it may lack. Of one that lacks little an old value is better
        than none; else none, as long as a rack that cannot be reached may have what the others lack. `rack`: who is to
        be asked first then, rather than one that lacks everything; NO_RACK: who lacks what this node knows of."""
        cdef int racks = self.owners.table.racks
        if missing == MISSING_EVERYTHING:
            request.put_off += 1
            return
        missing = max(missing, <int>MISSING_MOMENT)
        request.put_off = <uint16_t>racks
        request.reply_marks |= marks_of(missing)    # where a peer asks: it may ask again so
        if rack != NO_RACK and (request.old_rack == 0 or missing < request.old_missing):
            request.old_rack = <uint16_t>(1 + (rack + racks - self.owners.table.my_rack) % racks)
        if request.old_missing == 0 or missing < request.old_missing:
            request.old_missing = <uint8_t>missing

    cdef void put_off_by(self, Request* request, TargetConn conn, int rack) noexcept:
        """A peer has answered that it is catching up; it says how."""
        self.put_off(request, missing_by(
            (<PeerOutConn>conn).reply_marks if isinstance(conn, PeerOutConn) else 0), rack)

    cdef bint takes_nothing(self, Request* request) noexcept:
        """Whether a forced read may be answered by who may lack everything: when nobody is known to lack less. A copy
        made of it would delete the key elsewhere. Where other datacenters have the other replicas, these were asked or
        ask themselves: only a node that has never had anything says that there is nothing."""
        if self.owners.table.racks == 1 and self.owners.table.has_remote and not request.marks:
            return request.is_errand != ERRAND_HERE and not self.was_whole
        if request.marks:
            return request.marks & EXTENSION_CATCHING_UP and not request.marks & EXTENSION_LOCAL_ONLY
        return not request.reply_marks & EXTENSION_FORCE_READ

    cdef bint has_way(self, Request* request) noexcept:
        """Whether a read may go to another rack, or once more to one that has put it off."""
        return request.racks_tried < self.owners.table.racks or (
            request.put_off >= self.owners.table.racks and not request.is_forced)

    cdef bint leaves_silent(self, Request* request) noexcept:
        """Whether a read is not to wait for a rack that has become silent. What somebody has who was away is old."""
        request.met_silent = True
        return request.racks_tried < self.owners.table.racks or (
            self.has_way(request) and request.old_missing == MISSING_MOMENT)

    cdef bint may_read_on(self, Request* request) except -1:
        """Whether it has a way, and where to begin once more: at the silent ones when all others were away, then at who
        lacks the fewest writes."""
        if request.racks_tried >= self.owners.table.racks and self.has_way(request):
            request.racks_tried = 0
            if request.met_silent and not request.is_patient and request.old_missing != MISSING_MOMENT:
                request.is_patient = True
                request.read_from = 0
                return True
            request.is_forced = True
            request.read_from = request.old_rack - 1 if request.old_rack else self.latest_rack(request.token)
        return request.racks_tried < self.owners.table.racks

    cdef uint16_t latest_rack(self, uint32_t token) except? 65535:
        """Distance from this rack of the one that has the latest of what this coordinator has acknowledged, when all
        have missed some: it has missed none for longest."""
        cdef int distance, node
        cdef uint64_t missed_ns
        cdef uint64_t best_ns = ~<uint64_t>0
        cdef uint16_t best = self.is_catching_up == MISSING_EVERYTHING
        for distance in range(best, self.owners.table.racks):
            node = self.owners.table.owner((self.owners.table.my_rack + distance) % self.owners.table.racks, token)
            missed_ns = self.missed.missed_ns.get(self.owners.table.addresses[node], 0) if node != NO_OWNER else best_ns
            if missed_ns < best_ns:
                best, best_ns = <uint16_t>distance, missed_ns
        return best

    cdef bint is_put_off(self, Request* request) noexcept:
        """A read is not for a replica that misses writes which this coordinator has acknowledged, if another has them.
        (One that only other coordinators know to be behind says so itself.)"""
        if request.is_write or request.is_forced or request.mode == PLAN_LOCAL or request.mode >= PLAN_LEAD:
            return False
        request.error_code = E_STATE
        self.put_off(request, MISSING_WRITES, NO_RACK)
        return True

    cdef bint may_wait(self, Request* request) noexcept:
        """Whether a read that has nowhere else to go waits until the replica has what it missed of this coordinator's
        writes. Not if others have waited in vain: an old value is better than none."""
        if not request.is_forced or request.is_write or request.mode != PLAN_ONE_READ or self.missed.lanes_are_slow:
            return False
        self.missed.lanes_are_slow = self.path.now_ns > request.started_ns + LANE_WAIT_NS
        return not self.missed.lanes_are_slow

    cdef void forget_racks(self, Request* request) noexcept:
        """Before a read begins anew."""
        request.racks_tried = request.put_off = request.old_rack = request.read_from = 0
        request.old_missing = 0
        request.reply_marks = 0
        request.is_forced = request.met_silent = request.is_patient = False

    cdef void doubt(self, Request* request, int rack, int missing) noexcept:
        """That rack's owner executes this write without some earlier ones: what it replies may be counted wrong. The
        reply to an overwrite is the same everywhere."""
        if request.conflict == CONFLICT_OVERWRITE:
            return
        if rack < RACKS_WATCHED:
            request.doubtful_racks |= <uint64_t>1 << rack
            request.away_racks |= <uint64_t>(missing > MISSING_MOMENT) << rack
            request.empty_racks |= <uint64_t>(missing == MISSING_EVERYTHING) << rack
        if request.mode == PLAN_ONE_WRITE and rack == request.primary:
            request.primary_failed = True

    cdef void lacks(self, Request* request, int rack) noexcept:
        """This node answers a write while it is catching up: whoever has sent it is told."""
        self.doubt(request, rack, self.is_catching_up)
        request.reply_marks |= marks_of(self.is_catching_up)

    cdef void guess(self, Request* request, int rack) noexcept:
        """A replica may not have what this node has acknowledged, as it has skipped this write or missed some: what the
        reply should be it does not know."""
        self.doubt(request, rack, MISSING_WRITES)
        if rack == request.primary:
            request.is_guess = True

    cdef int grade(self, Request* request, int rack) noexcept:
        """How good a rack's reply to a write is."""
        if rack >= RACKS_WATCHED or not request.doubtful_racks >> rack & 1:
            return GRADE_WHOLE
        if request.empty_racks >> rack & 1:
            return GRADE_EMPTY
        if rack == request.primary and (request.is_guess or self.was_away):
            return GRADE_GUESS
        return (GRADE_BEHIND if request.away_racks >> rack & 1 else GRADE_MOMENT) + (rack == request.primary)

    cdef bint has_answer(self, Request* request) noexcept:
        """Whether what is kept of a write's replies will do if no better one comes soon."""
        return request.has_reserve and (request.is_foreign or request.reserve_grade > GRADE_GUESS)

    cdef bint are_all_empty(self, Request* request) noexcept:
        """Whether no rack is known that has more than nothing to count from: a cluster that has just been made."""
        cdef int rack
        for rack in range(min(self.owners.table.racks, <int>RACKS_WATCHED)):
            if not request.empty_racks >> rack & 1:
                return False
        return True

    def set_catching_up(self, int missing):
        """What this node may lack (enums.Missing): reads go to other racks, if any can take them."""
        if missing >= MISSING_WRITES:
            self.leads.was_behind(self.path.now_ns)
        self.is_catching_up = missing
        self.was_whole = self.was_whole or missing == 0
        self.was_away = missing == MISSING_EVERYTHING or (missing and self.was_away)

    def has_had_keys(self):
        self.was_whole = True

    def close_store(self):
        self.is_store_closed = True

    def open_store(self, int64_t contained_ms, int64_t until_ms):
        if self.is_store_closed and contained_ms >= 0 and self.stamps.recent is not None:
            self.admission.has_copy(contained_ms, until_ms)
        self.is_store_closed = False


cdef uint8_t marks_of(int missing) noexcept nogil:
    """How a reply says what its sender may lack, enums.Missing; EVERYTHING is said only where a write was counted."""
    if missing == MISSING_EVERYTHING:
        return EXTENSION_CATCHING_UP
    return EXTENSION_FORCE_READ | (EXTENSION_CATCHING_UP if missing == MISSING_WRITES else 0)


cdef int missing_by(uint32_t marks) noexcept nogil:
    if not marks & EXTENSION_FORCE_READ:
        return MISSING_EVERYTHING
    return MISSING_WRITES if marks & EXTENSION_CATCHING_UP else MISSING_MOMENT
