"""What a replica decides about a write before its datastore sees it.

What it is: it asks the table of recent writes (replicas.write_table) whether this node's datastore may have a write.

    own datastore <--admit-- APPLY | skip: a success without the datastore | KEY_COPY: to be copied from elsewhere

Of a value that another datacenter has published it knows up to which of this one's writes it has them; where newer ones
are on their way to it, the value is put off.
"""

from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.stdlib cimport free, malloc
from libc.string cimport memset

from dynomite_mp.cluster.replicas.write_table cimport (
    COMES_AGAIN, COMES_FIRST, COMES_UNSEEN, FAMILY_MIXED, NOTE_APPLY, NOTE_APPLY_AND_COPY, NOTE_DUPLICATE,
    NOTE_SKIP_AND_COPY, NOTE_STALE, WRITE_COMMUTE, WRITE_ORDERED, WRITE_OVERWRITE, WRITE_WHOLE, key_hash,
)
from dynomite_mp.cluster.route cimport PLAN_LEAD, PLAN_LOCAL
from dynomite_mp.ipc.clock cimport unix_ns
from dynomite_mp.ipc.message_codec cimport COPY_BEHIND, COPY_DISORDERED, COPY_FORGOTTEN, COPY_SKIPPED, COPY_WIDE
from dynomite_mp.proto.dnode.header cimport EXTENSION_FIRST, EXTENSION_RESENT, EXTENSION_STALE
from dynomite_mp.proto.command_lookup cimport (
    ACCESS_WRITE, CONFLICT_LEAD, KEYS_NONE, KEYS_RANGE, SPLIT_NONE, CommandRow, command_lookup, is_of_unit,
)
from dynomite_mp.proto.frames cimport FRAME_OK, KeyWalk, RequestScan, Span
from dynomite_mp.proto.split_request cimport SplitRequest
from dynomite_mp.workers.io.path.leads cimport Leads
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.stamps cimport Stamps
from dynomite_mp.workers.io.path.unsure_keys cimport UnsureKeys
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport Request, contained, untold_racks
from dynomite_mp.workers.links.value_writes cimport has_told, knows_others, learn_writes

cdef enum:
    FAMILIES = 512
    TERM = 10000 << 16              # stamps of ten seconds: no lead has told later what it executed before

# Commands of one family commute with each other, whatever their order. Sums of fractions do not quite: they are rounded
cdef uint8_t FAMILY[FAMILIES]
memset(FAMILY, 0, sizeof(FAMILY))
for _number, _names in enumerate(
        ("incr decr incrby decrby", "pfadd", "sadd", "srem", "hincrby", "zincrby"), 1):
    for _name in _names.encode().split():
        FAMILY[command_lookup(<const char*>_name, len(_name))] = <uint8_t>_number


cdef int class_of(const Request* request, const CommandRow* row) noexcept:
    if request.conflict != CONFLICT_LEAD and request.conflict != 0:
        return request.conflict
    if row.conflict == WRITE_COMMUTE:
        return WRITE_COMMUTE
    return WRITE_ORDERED if row.access == ACCESS_WRITE else WRITE_WHOLE


cdef class Admission:
    def __cinit__(self, DataPath path, Owners owners, Stamps stamps, Leads leads, UnsureKeys unsure):
        self.path = path
        self.protocol = path.protocol
        self.owners = owners
        self.stamps = stamps
        self.leads = leads
        self.unsure = unsure

    cdef int has_copy(self, uint64_t contained_ms, uint64_t until_ms) except -1:
        """The datastore has the content of others, with all writes that are older than the first of these times, and
        none newer than the second."""
        cdef uint64_t now = self.stamps.clock.now(unix_ns())
        # Old writes of other datacenters may still be on their way to all racks: their keys come from their leads.
        self.stamps.recent.take_over(0 if self.owners.table.has_remote else now - (contained_ms << 16),
                                     now - (until_ms << 16))

    cdef bint was_slow(self, Request* request, uint64_t newer) noexcept:
        """Whether an overwrite got a stamp of a clock that had not heard yet how late it is: `newer`, which made
        another rack call it stale, would not even have been made by now."""
        return (request.conflict == WRITE_OVERWRITE
                and newer > request.stamp + ((self.path.now_ns - request.started_ns) << 10) // 15625)

    cdef int note(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1:
        """What is to be done with a stamped write, NOTE_*."""
        cdef int klass = class_of(request, row)
        cdef int verdict
        cdef int family
        cdef int coming = COMES_AGAIN if request.marks & EXTENSION_RESENT else COMES_FIRST
        if row.key_kind == KEYS_NONE:
            return NOTE_APPLY
        if coming:
            self.resent_ns = self.path.now_ns
            if request.stamp + self.late_after < self.stamps.clock.last and not self.owners.table.has_remote:
                self.leads.was_behind(self.path.now_ns - ((self.stamps.clock.last - request.stamp) >> 16) * 1000000)
        family = FAMILY[row.id] if klass == WRITE_COMMUTE and row.id < FAMILIES and FAMILY[row.id] else FAMILY_MIXED
        if klass != WRITE_OVERWRITE:
            verdict = self.stamps.recent.seen(&request.id, request.stamp, coming == COMES_AGAIN)
            if verdict != NOTE_APPLY:
                self.mend_skipped(request, row, verdict, klass == WRITE_ORDERED and coming == COMES_FIRST, p, n)
                return verdict
            # Its id is new for certain, but a value that was copied from another datacenter may have it before it comes
            if coming or request.is_late or (request.is_foreign and klass != WRITE_WHOLE):
                coming = COMES_UNSEEN
        if klass == WRITE_WHOLE and coming and request.mode == PLAN_LOCAL and self.unsure.keeps_own(request, p, n):
            return NOTE_DUPLICATE
        if request.is_wide or request.key_hash == 0:
            return self.note_keys(request, row, klass, family, coming, p, n)
        if klass == WRITE_WHOLE and self.lacks_own(request):
            return self.put_off_value(request, p, n)
        if klass == WRITE_WHOLE and request.is_foreign and self.is_poor(request) and self.unsure.may_come_again(p, n):
            self.stamps.recent.newest = request.stamp
            self.unsure.copy_keys(request, p, n, COPY_SKIPPED)  # the next one will have both
            if request.mode != PLAN_LEAD:
                return NOTE_SKIP_AND_COPY
            untold_racks(request)[0] = ~<uint64_t>0
            return NOTE_DUPLICATE
        verdict = self.stamps.recent.note(request.key_hash, klass, family, &request.id, request.stamp, coming)
        if (verdict == NOTE_APPLY_AND_COPY or verdict == NOTE_SKIP_AND_COPY) and request.is_forwarded:
            self.path.slab.add(self.path.cells.remote_conflicts, 1)
        if verdict == NOTE_APPLY_AND_COPY:
            self.unsure.copy_keys(request, p, n, COPY_BEHIND if self.may_wipe(request, klass) else COPY_DISORDERED)
        elif verdict == NOTE_SKIP_AND_COPY and klass == WRITE_WHOLE and request.mode == PLAN_LEAD and (
                request.is_foreign):
            return self.put_off_value(request, p, n)
        elif verdict == NOTE_SKIP_AND_COPY and klass == WRITE_OVERWRITE and self.is_built_on(
                request, request.key_hash, coming):
            self.unsure.copy_keys(request, p, n, COPY_BEHIND)
        elif verdict == NOTE_SKIP_AND_COPY and (request.is_foreign or request.is_late or coming):
            self.unsure.copy_keys(request, p, n, COPY_FORGOTTEN if coming and klass != WRITE_WHOLE else COPY_SKIPPED)
            if klass == WRITE_OVERWRITE and not coming and self.unsure.takes_late(request):
                return NOTE_APPLY
        elif klass == WRITE_WHOLE and verdict == NOTE_APPLY:
            if request.is_foreign:
                if has_told(request):
                    learn_writes(self.stamps.recent, request.key_hash, &request.probed.told)
                self.stamps.recent.was_given(request.key_hash, has_told(request))
            self.unsure.note_published(request, p, n)
        return verdict

    cdef bint may_wipe(self, Request* request, int klass) except -1:
        """Whether this node leads the key of an overwrite that is older than its table. Newer writes may have come
        before that, which other replicas remember: what it has now is not to be published."""
        return klass == WRITE_OVERWRITE and request.stamp <= self.stamps.recent.kept.first_floor and (
            self.leads.may_lead(request.token))

    cdef bint is_built_on(self, Request* request, uint64_t hash, int coming) noexcept:
        """Whether newer writes that came before this overwrite may have been made of what it had left: in the other
        datacenter that it comes from, or by way of others while this node was out of sight. Then only a copy has both.
        Where all newer ones are of here, nobody has both in order, and the key's leads settle it."""
        cdef uint32_t mark = request.id.origin_worker >> 16
        if not request.is_foreign:
            return False
        if mark != 0 and mark != self.owners.table.dc_mark:
            return self.stamps.recent.newest_of(hash, mark, True, ~<uint64_t>0) > request.stamp
        return not (coming or self.unsure.is_fresh(request))

    cdef bint is_key_by_key(self, const CommandRow* row, const char* p, RequestScan* scan, int keys) except -1:
        """Whether it is a unit's writes, of which none reads another key. Were doubt to pass from one key to the next
        there too, keys that are written together all the time would never be done with."""
        cdef RequestScan inner
        cdef bytes write
        if not is_of_unit(row):
            return False
        for write in self.protocol.arguments(p, scan)[2 + keys:]:
            memset(&inner, 0, sizeof(RequestScan))
            if self.protocol.next_request(write, len(write), &inner) != FRAME_OK or inner.is_inline or not inner.argc:
                return False
            row = self.protocol.row_of(write, &inner, NULL)
            if row == NULL or row.key_kind != KEYS_RANGE or (row.first_key != row.last_key and row.split == SPLIT_NONE):
                return False
        return True

    cdef int compare_before(self, Request* request, const char* p, size_t n) except -1:
        """The first effect of a key's new lead: whether this node had the same of the one before it."""
        cdef uint64_t before = contained(request)
        before = 0 if before == 1 else before
        if self.stamps.recent.is_unlike(request.key_hash, before, request.stamp - min(request.stamp, <uint64_t>TERM)):
            self.unsure.copy_keys(
                request, p, n,
                COPY_BEHIND if self.stamps.recent.stamp_of(request.key_hash) < before else COPY_DISORDERED)
        return 0

    cdef void note_arrival(self, uint64_t reached) noexcept:
        """Writes of this datacenter with lower stamps have reached the first one."""
        if self.stamps.clock is None:
            return
        self.latest_arrival = (self.latest_arrival + 1) % ARRIVALS
        self.arrivals[self.latest_arrival] = Arrival(self.stamps.clock.now(unix_ns()), reached)

    cdef uint64_t arrived_before(self, uint64_t stamp) noexcept:
        """Which of them a value from there could have: it may have been on its way for longer than they were. 0 for one
        that is older than what is remembered."""
        cdef int place
        cdef const Arrival* arrival
        for place in range(ARRIVALS):
            arrival = &self.arrivals[(self.latest_arrival + ARRIVALS - place) % ARRIVALS]
            if arrival.known <= stamp:
                return arrival.reached
        return 0

    cdef bint lacks_own(self, Request* request) noexcept:
        """Whether a value that another datacenter has published lacks writes of this one. They are on their way there;
        what is not, it will never have."""
        cdef uint64_t newest
        if request.mode != PLAN_LEAD or contained(request) == 0:
            return False
        newest = self.stamps.recent.newest_of(request.key_hash, self.owners.table.dc_mark, True, request.stamp)
        return newest > contained(request) and newest > self.arrived_before(request.stamp)

    cdef bint is_poor(self, Request* request) noexcept:
        """Whether a published value lacks writes that are known here. One that was missed, and comes from the log of
        missed writes, does not tell what it has."""
        if has_told(request):
            return knows_others(self.stamps.recent, request.key_hash, &request.probed.told, self.owners.table.dc_mark,
                                0 if self.owners.table.is_first else self.arrived_before(request.stamp))
        return request.mode == PLAN_LOCAL and request.marks & EXTENSION_RESENT != 0

    cdef int put_off_value(self, Request* request, const char* p, size_t n) except -1:
        """No rack here gets it: the next one will have more."""
        self.unsure.note_published(request, p, n)
        self.unsure.copy_keys(request, p, n, COPY_SKIPPED)
        untold_racks(request)[0] = ~<uint64_t>0
        return NOTE_DUPLICATE

    cdef int admit(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1:
        """NOTE_APPLY, or why the datastore is not to have a write. One of this coordinator gets a newer stamp."""
        cdef int verdict
        if request.marks & EXTENSION_FIRST and request.key_hash:
            self.compare_before(request, p, n)
        if request.is_lead_open and request.is_foreign:
            self.unsure.note_passing(request)
        verdict = self.note(request, row, p, n)
        if verdict <= NOTE_APPLY_AND_COPY:
            return NOTE_APPLY
        if request.is_foreign or request.is_late or verdict == NOTE_DUPLICATE or (
                verdict == NOTE_SKIP_AND_COPY and request.marks & EXTENSION_RESENT):  # its lead may have executed it
            if verdict != NOTE_DUPLICATE and request.mode == PLAN_LOCAL:
                request.reply_marks |= EXTENSION_STALE
                request.stamp = self.stamps.recent.newest  # for the reply; no other rack gets this request from here
            return verdict
        self.stamps.clock.pass_over(self.stamps.recent.newest)
        self.stamps.stamp(request)
        self.path.slab.add(self.path.cells.restamped_writes, 1)
        self.note(request, row, p, n)
        return NOTE_APPLY

    cdef int mend_skipped(self, Request* request, const CommandRow* row, int verdict, bint is_out_of_turn,
                          const char* p, size_t n) except -1:
        """The keys of a write whose id is known, or may be."""
        if verdict == NOTE_SKIP_AND_COPY:
            self.unsure.copy_keys(request, p, n, COPY_FORGOTTEN)
        elif request.is_wide and is_of_unit(row) and request.mode != PLAN_LEAD and (
                request.stamp > self.stamps.recent.kept.contained):
            # Its id may have come with the value of one of its keys: the others lack it then.
            self.unsure.copy_keys(request, p, n, COPY_BEHIND)
        elif is_out_of_turn:
            # Its coordinator gave up the lead and sent it to all, but the lead has executed it later.
            self.unsure.copy_keys(request, p, n, COPY_DISORDERED)
        return 0

    cdef int note_keys(self, Request* request, const CommandRow* row, int klass, int family, int coming,
                       const char* p, size_t n) except -1:
        """A write of several keys is applied when it is news to any of them; keys that then have it too old are
        copied."""
        cdef RequestScan scan
        cdef KeyWalk walk
        cdef Span key
        cdef int64_t index
        cdef int verdict = NOTE_APPLY
        cdef int applied = 0
        cdef uint64_t hash
        cdef list old = []
        cdef set behind = set()
        cdef list is_old = []
        cdef list keys = []
        cdef uint32_t token = 0
        memset(&scan, 0, sizeof(RequestScan))
        if self.protocol.next_request(p, n, &scan) != FRAME_OK or self.protocol.walk_keys(&walk, p, &scan, row) < 0:
            return NOTE_APPLY
        while self.protocol.walk_key(&walk, &key, &index):
            hash = key_hash(p + key.off, key.len)
            verdict = self.stamps.recent.note(hash, klass, family, &request.id, request.stamp, coming)
            keys.append((key.off, key.len))
            if verdict != NOTE_APPLY and not (verdict == NOTE_STALE and klass == WRITE_OVERWRITE):
                old.append((key.off, key.len))
            if verdict == NOTE_SKIP_AND_COPY and klass == WRITE_OVERWRITE and self.is_built_on(request, hash, coming):
                behind.add(key.off)
            elif verdict == NOTE_SKIP_AND_COPY and klass == WRITE_OVERWRITE and not coming and (
                    request.is_foreign and self.unsure.takes_late(request)):
                verdict = NOTE_APPLY
            elif verdict == NOTE_APPLY_AND_COPY and self.may_wipe(request, klass):
                behind.add(key.off)
            is_old.append(verdict > NOTE_APPLY_AND_COPY)
            applied += verdict <= NOTE_APPLY_AND_COPY
        if not applied and is_old:
            if (request.is_foreign or request.is_late or coming) and verdict == NOTE_SKIP_AND_COPY:
                self.unsure.copy_keys(request, p, n, COPY_BEHIND if behind else COPY_SKIPPED)
            return verdict
        if klass != WRITE_OVERWRITE and (old or self.unsure.is_unsure(request, p, keys)) and not (
                self.is_key_by_key(row, p, &scan, len(keys))):
            old = keys                              # what it makes of one depends on the others
        for off, size in old:
            self.owners.token(p + <size_t>off, size, &token)
            self.unsure.mend_key(token, p[<size_t>off:<size_t>off + <size_t>size],
                                 COPY_BEHIND if off in behind else COPY_WIDE, request)
        if klass == WRITE_OVERWRITE and row.split != SPLIT_NONE and any(is_old):
            self.keep_new(row, p, &scan, is_old)
        return NOTE_APPLY

    cdef int keep_new(self, const CommandRow* row, const char* p, RequestScan* scan, list is_old) except -1:
        """Of an overwrite of several keys that part which is not older than what its keys hold."""
        cdef uint64_t* groups = <uint64_t*>malloc(len(is_old) * sizeof(uint64_t))
        cdef SplitRequest parts = self.protocol.split()
        if groups == NULL:
            raise MemoryError
        for i in range(len(is_old)):
            groups[i] = is_old[i]
        if parts.build(p, scan, row, groups, len(is_old)) == 0:
            self.kept = parts
        free(groups)
        return 0
