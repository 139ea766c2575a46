"""What a key's lead has executed goes to the other racks, and its reply to whoever asked.

What it is: the second half of leader_commands. Each effect is a write like others, with the stamp of the request that
made it.

    the datastore's reply --> ship --+--> the owners in the other racks --> finish_lead, behind the last of them
                                     +--> one record for other datacenters

What it is not: it does not know what an effect is (proto.protocol), nor who leads.
"""

from libc.stdint cimport int64_t, uint16_t, uint32_t, uint64_t
from libc.stdio cimport snprintf

from dynomite_mp.cluster.replicas.key_terms cimport KeyTerms
from dynomite_mp.cluster.replicas.write_table cimport key_hash
from dynomite_mp.cluster.route cimport LEVEL_EACH_SAFE_QUORUM, LEVEL_ONE, NO_OWNER, PLAN_EFFECT
from dynomite_mp.ipc.message_codec cimport ACK_NONE, ACK_WRITE, COPY_DISORDERED
from dynomite_mp.proto.buffer cimport buf_append, buf_clear, buf_free, buf_init, buf_len, buf_ptr
from dynomite_mp.proto.dnode.header cimport EXTENSION_FIRST, EXTENSION_LACKED, EXTENSION_RESENT
from dynomite_mp.proto.command_lookup cimport (
    ACCESS_WRITE, CONFLICT_LEAD, CONFLICT_ORDERED, CONFLICT_OVERWRITE, CONFLICT_WHOLE, CommandRow, command_row,
)
from dynomite_mp.proto.frames cimport FRAME_OK, KeyWalk, RequestScan, Span, request_scan_reset
from dynomite_mp.proto.verdicts cimport EFFECT_SAME, FATE_AWAY
from dynomite_mp.workers.io.path.codes cimport E_NO_MEMORY, E_NO_QUORUM
from dynomite_mp.workers.io.path.answers cimport Answers
from dynomite_mp.workers.io.path.fanout cimport Fanout
from dynomite_mp.workers.io.path.leads cimport TERM_NS, Leads
from dynomite_mp.workers.io.path.missed_writes cimport HINT_MISSED, MissedWrites
from dynomite_mp.workers.io.path.outcomes cimport Outcomes
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.stamps cimport Stamps
from dynomite_mp.workers.io.path.steps cimport OUT_UNREACHABLE
from dynomite_mp.workers.io.path.unsure_keys cimport UnsureKeys
from dynomite_mp.workers.links.hooks cimport GROUP_BASIC, TAKEN, DataPath
from dynomite_mp.workers.links.request cimport (
    REQUEST_WAITING, Request, request_new, request_release, set_contained, untold_racks,
)


cdef enum:
    TALLY_ROOM = 256


cdef class Shipping:
    def __cinit__(self, DataPath path, Owners owners, Answers answers, Stamps stamps, Leads leads, UnsureKeys unsure,
                  MissedWrites missed, Outcomes outcomes, Fanout fanout):
        self.path = path
        self.protocol = path.protocol
        self.owners = owners
        self.answers = answers
        self.stamps = stamps
        self.leads = leads
        self.unsure = unsure
        self.missed = missed
        self.outcomes = outcomes
        self.fanout = fanout
        self.key_terms = KeyTerms()
        buf_init(&self.effects)

    def __dealloc__(self):
        buf_free(&self.effects)

    cdef void close_lead(self, Request* request) noexcept:
        """It has left nothing undone here."""
        if request.is_lead_open:
            self.unsure.note_passed(request)
            request.is_lead_open = False
            self.open_leads[request.lead_epoch] -= 1

    cdef int ship_same(self, Request* request, const CommandRow* row, const char* p, size_t n,
                       const char* reply, size_t reply_len) except -1:
        """The effect is the request itself, or one for each key, as elsewhere the first may hold something else."""
        cdef RequestScan scan
        cdef int conflict = row.conflict
        cdef int apart = EFFECT_SAME
        if request.is_foreign:
            conflict = request.conflict
        elif conflict == CONFLICT_LEAD:
            conflict = CONFLICT_ORDERED
        request.refs += 1
        request.pending = 1
        if request.is_wide and not request.is_foreign:
            request_scan_reset(&scan)
            self.protocol.next_request(p, n, &scan)
            buf_clear(&self.effects)
            apart = self.protocol.moves_apart(row, p, &scan, reply, reply_len, &self.effects)
        if apart == EFFECT_SAME:
            self.ship_one(request, row, conflict, p, n, self.protocol.is_error(reply, reply_len), False)
        else:
            self.ship_all(request, buf_ptr(&self.effects), buf_len(&self.effects))
        return self.sent_all(request, reply, reply_len)

    cdef int ship(self, Request* request, const char* p, size_t n, const char* reply, size_t reply_len) except -1:
        """p[:n] are the effect's requests, none when nothing has changed."""
        request.refs += 1
        request.pending = 1                         # nobody finishes it before the last one is on its way
        self.ship_all(request, p, n)
        return self.sent_all(request, reply, reply_len)

    cdef int ship_all(self, Request* request, const char* p, size_t n) except -1:
        cdef RequestScan scan
        cdef size_t at = 0
        cdef bint is_whole = command_row(request.command).access != ACCESS_WRITE
        while at < n:
            request_scan_reset(&scan)
            self.protocol.next_request(p + at, n - at, &scan)
            self.ship_one(request, self.protocol.row_of(p + at, &scan, NULL),
                          <int>CONFLICT_WHOLE if is_whole else self.protocol.effect_conflict(p + at, scan.pos),
                          p + at, scan.pos, False, at > 0)
            at += scan.pos
        return 0

    cdef int sent_all(self, Request* request, const char* reply, size_t reply_len) except -1:
        """The last effect is on its way."""
        request.pending -= 1
        if request.pending == 0:
            self.finish_lead(request, reply, reply_len)
        elif request.state == REQUEST_WAITING:      # else another datacenter has failed it already
            self.outcomes.keep_reserve(request, reply, reply_len)
        request_release(request)
        return 0

    cdef int ship_one(self, Request* request, const CommandRow* row, int conflict, const char* p, size_t n,
                      bint is_refused, bint is_further) except -1:
        """One request to the owners in the other racks, and one record for other datacenters.

        A script that failed here (is_refused) goes out as it is, for what it wrote before: it is to fail there too.
        """
        cdef Request* effect = request_new()
        cdef int rack
        if effect == NULL:
            raise MemoryError
        effect.refs = 1
        effect.mode = PLAN_EFFECT
        effect.parent = request
        request.refs += 1
        effect.token = request.token
        effect.command = row.id
        effect.klass = row.klass
        effect.group = GROUP_BASIC
        effect.is_write = True
        effect.is_wide = request.is_wide
        effect.is_foreign = request.is_foreign
        effect.marks = request.marks & EXTENSION_RESENT
        self.stamps.stamp_effect(effect, request, conflict)
        if effect.stamp and not request.is_foreign and (is_further or conflict == CONFLICT_OVERWRITE):
            self.note_shipped(request, effect, row, p, n, is_further)
        self.unsure.note_late(request, row, p, n)
        if self.path.now_ns - self.leads.term_began_ns < 2 * TERM_NS and not (effect.marks or untold_racks(request)[0]):
            self.tell_before(effect)
        if conflict == CONFLICT_WHOLE and request.probed != NULL:
            self.stamps.tell_with(effect, request)
        self.fanout.expect(effect)
        effect.is_taken = not is_refused            # this rack has it
        for rack in range(self.owners.table.racks):
            if rack == self.owners.table.my_rack or self.owners.table.owner(rack, request.token) == NO_OWNER or (
                    untold_racks(request)[0] >> rack & 1):
                continue
            if self.fanout.to_node(effect, rack, row, p, n, False) == TAKEN:
                request.pending += 1
            else:
                request.missed_racks |= <uint64_t>1 << (rack & 63)
                if effect.is_owed:
                    self.missed.by_owner(effect, rack, HINT_MISSED, p, n)
                self.missed_first(effect, rack, p, n)
        if self.owners.table.has_remote and self.owners.remote is not None and not (
                request.is_foreign or untold_racks(request)[0]):
            self.ship_far(effect, row, p, n)
        self.path.slab.add(self.path.cells.lead_effects, 1)
        request_release(effect)
        return 0

    cdef int note_shipped(self, Request* request, Request* effect, const CommandRow* row, const char* p, size_t n,
                          bint is_further) except -1:
        """Others know the keys' writes by what went out, and so does this node when it tells them what a value has."""
        cdef RequestScan scan
        cdef KeyWalk walk
        cdef Span key
        cdef int64_t index
        cdef bint is_over = effect.conflict == CONFLICT_OVERWRITE
        if not request.is_wide:
            self.stamps.recent.was_shipped(request.key_hash, &effect.id, effect.stamp, is_over, is_further)
            return 0
        request_scan_reset(&scan)
        if self.protocol.next_request(p, n, &scan) != FRAME_OK or self.protocol.walk_keys(&walk, p, &scan, row) < 0:
            return 0
        while self.protocol.walk_key(&walk, &key, &index):
            self.stamps.recent.was_shipped(
                key_hash(p + key.off, key.len), &effect.id, effect.stamp, is_over, is_further)
        return 0

    cdef int missed_first(self, Request* effect, int rack, const char* p, size_t n) except -1:
        """It did not arrive: a rack that may have the key otherwise gets its value, but for the one that was lost."""
        if effect.marks & EXTENSION_FIRST and not self.leads.lost_racks >> rack & 1:
            self.unsure.copy_keys(effect, p, n, COPY_DISORDERED)
        return 0

    cdef int ship_far(self, Request* effect, const CommandRow* row, const char* p, size_t n) except -1:
        """One record for all other datacenters; at DC_EACH_SAFE_QUORUM the request waits for what they say."""
        cdef Request* request = effect.parent
        if effect.conflict == CONFLICT_WHOLE and not self.owners.table.is_first:
            self.owners.remote.send(effect, command_row(request.command), buf_ptr(&request.probed.request),
                                    buf_len(&request.probed.request), self.path.now_ns, ACK_NONE)
            return 0
        if effect.conflict == CONFLICT_WHOLE:
            # Once more: some of these the datastore may have refused.
            set_contained(effect, self.stamps.recent.newest_of(
                request.key_hash, self.owners.table.dc_mark, False, request.probed.contained))
            buf_clear(&self.stamps.outgoing_value)  # what it has stands behind it
            if buf_append(&self.stamps.outgoing_value, p, n) < 0 or buf_append(
                    &self.stamps.outgoing_value, buf_ptr(&effect.probed.told), buf_len(&effect.probed.told)) < 0:
                raise MemoryError
            p, n = buf_ptr(&self.stamps.outgoing_value), buf_len(&self.stamps.outgoing_value)
        if request.level != LEVEL_EACH_SAFE_QUORUM:
            self.owners.remote.send(effect, row, p, n, self.path.now_ns, ACK_NONE)
            return 0
        effect.remote_pending = <uint16_t>self.owners.table.remote_dcs
        request.remote_pending += 1
        if self.owners.remote.send(effect, row, p, n, self.path.now_ns, ACK_WRITE) < 0:
            self.effect_verdict(effect, False, NULL, 0)
        return 0

    cdef int effect_verdict(self, Request* request, bint is_good, const char* reply, size_t n) except -1:
        """What another datacenter says of it."""
        cdef Request* asked = request.parent
        if request.remote_pending == 0:
            return 0
        request.remote_pending = request.remote_pending - 1 if is_good else 0
        if request.remote_pending:
            return 0
        asked.remote_pending -= 1
        if not is_good:                             # never an error that would say that the lead has not executed
            if n and not self.protocol.fate_of(reply, n) & FATE_AWAY:
                return self.answers.complete(asked, reply, n)
            return self.answers.fail(asked, E_NO_QUORUM)
        if asked.remote_pending == 0 and asked.pending == 0 and asked.state == REQUEST_WAITING:
            return self.outcomes.use_reserve(asked) if asked.has_reserve else self.answers.fail(asked, E_NO_MEMORY)
        return 0

    cdef int shipped(self, Request* effect, int rack, int what) except -1:
        """What became of the effect in one rack."""
        cdef Request* request = effect.parent
        if what >= OUT_UNREACHABLE:
            request.missed_racks |= <uint64_t>1 << (rack & 63)
        request.pending -= 1
        if request.pending:
            return 0
        if not request.has_reserve:
            self.close_lead(request)
            self.fanout.forms.is_everywhere(request)
            return self.answers.fail(request, E_NO_MEMORY)
        if request.reserve_len:
            return self.finish_lead(request, request.reserve, request.reserve_len)
        return self.finish_lead(request, request.reply, request.reply_len)

    cdef int finish_lead(self, Request* request, const char* reply, size_t reply_len) except -1:
        """The reply, if as many racks have it as the level asks for."""
        cdef char[TALLY_ROOM] text
        cdef const char* sentence
        cdef size_t n
        cdef int written
        cdef int racks = self.owners.table.racks
        cdef int applied = racks
        cdef uint64_t missed = request.missed_racks
        self.close_lead(request)
        if self.fanout.forms.messages:
            self.fanout.forms.is_everywhere(request)
        if missed and request.is_lead_asked and not request.is_foreign and (
                self.path.now_ns < self.missed.unaware_until_ns):
            request.reply_marks, request.stamp = EXTENSION_LACKED, <uint32_t>missed
        while missed:
            missed &= missed - 1
            applied -= 1
        if request.level == LEVEL_ONE or applied >= racks // 2 + 1:
            if request.remote_pending == 0 or request.state != REQUEST_WAITING:
                return self.answers.complete(request, reply, reply_len)
            if not request.has_reserve:             # the other datacenters have not said yet
                self.outcomes.keep_reserve(request, reply, reply_len)
            return 0
        sentence = self.protocol.error_text(E_NO_QUORUM, &n)
        written = snprintf(text, TALLY_ROOM, b"%.*s (%d of %d racks applied it)\r\n", <int>n, sentence, applied, racks)
        self.path.slab.add(self.path.cells.no_quorum_writes, 1)
        self.path.slab.add(self.path.cells.error_responses, 1)
        return self.answers.complete(request, text, min(written, <int>TALLY_ROOM - 1))

    cdef void tell_before(self, Request* effect) noexcept:
        """The first effect of a key that another node led a moment ago says what this one had of it before."""
        cdef uint64_t before = self.key_terms.take(<uint32_t>effect.parent.key_hash, self.leads.term)
        if before and effect.conflict != CONFLICT_WHOLE:
            effect.marks |= EXTENSION_FIRST
            set_contained(effect, before)
