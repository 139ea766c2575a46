"""Identity and time of writes: what the coordinator gives each of them, and how nodes tell each other.

    client's write    --stamp--> id, stamp --describe_write--> Extension of the copies' frames, REPLICATE, HINT
    peer's write      --adopt--> the same id and stamp; a C node's gets ones of this node

What it is not: it does not decide what a replica does with a write that it knows (admission); nothing is stamped while
every key has one replica only.

Invariants: two deliveries of one write have one id; a coordinator's clock is above every stamp that it has seen.
"""

from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memset

from dynomite_mp.cluster.replicas.clock cimport HybridClock
from dynomite_mp.cluster.replicas.restored_writes cimport restore
from dynomite_mp.cluster.replicas.write_table cimport RECENTS, WRITE_WHOLE, WriteId, WriteTable, key_hash
from dynomite_mp.cluster.route cimport PLAN_LEAD
from dynomite_mp.ipc.clock cimport unix_ns
from dynomite_mp.proto.buffer cimport buf_clear, buf_free, buf_init, buf_len, buf_ptr, buf_reserve
from dynomite_mp.proto.dnode.header cimport (
    EXTENSION_CONTAINED, EXTENSION_FIRST, EXTENSION_LACKED, EXTENSION_LATER, EXTENSION_MOST, EXTENSION_ORIGIN,
    EXTENSION_RESENT, EXTENSION_RUN, EXTENSION_STALE, EXTENSION_STAMP, Extension, encode_extension,
)
from dynomite_mp.proto.frames cimport Span
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.source_conn cimport SourceConn
from dynomite_mp.workers.links.conn cimport Conn
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport Request, contained, request_is_stamped, set_contained
from dynomite_mp.workers.links.target_conn cimport TargetConn
from dynomite_mp.workers.links.value_writes cimport TOLD_FIELD, TOLD_ROOM, has_told, keep_told, tell_writes

from dynomite_mp.cluster.replicas.write_table import memory_bytes

cdef enum:
    BUCKETS = 8192
    BUCKETS_MOST = 65536            # of seven keys each: what was overwritten on both sides of a cut is decided by them
    BEHIND = 131072                 # 2 ms: a coordinator this far behind is told the time with the reply


cdef uint64_t recents_in(memory) except 0:
    """Who gives the memory says by its size how many writes are remembered."""
    cdef uint64_t recents = RECENTS
    while memory is not None and recents > 1 and memory_bytes(recents) > len(memory):
        recents //= 2
    return recents


cdef str address_of(Conn conn):
    """Of the node at the other end, as far as it is known."""
    if isinstance(conn, SourceConn):
        return str((<SourceConn>conn).address)
    return (<TargetConn>conn).owner.node.address

cdef enum:
    CACHED_BUCKETS = 16384          # a table of so many stays in the caches: to look ahead costs more than it saves


cdef class Stamps:
    def __cinit__(self, DataPath path, Owners owners):
        self.path = path
        self.owners = owners
        buf_init(&self.outgoing_value)

    def __dealloc__(self):
        buf_free(&self.outgoing_value)

    def set_identity(self, node_id, boot_id, worker_id, *, skew_max_ms, shift_ms=0, on_skew=None, keeps_newest=False,
                     memory=None):
        cdef uint64_t* newest = self.path.slab.newest
        self.node_id, self.boot_id, self.worker_id = node_id, boot_id, worker_id | self.owners.table.dc_mark << 16
        self.on_skew = on_skew
        if self.recent is None:
            self.clock = HybridClock(skew_max_ms, shift_ms)
            self.knows_floor = bool(keeps_newest and newest[0])
            if self.knows_floor:
                self.clock.pass_over(newest[0])
            self.recent = WriteTable(newest[0] if self.knows_floor else self.clock.now(unix_ns()),
                                     buckets=BUCKETS, buckets_most=BUCKETS_MOST, recents=recents_in(memory),
                                     memory=memory)
            restore(self.recent)
            if keeps_newest:
                self.recent.keep_highest(newest)
        else:
            self.clock.configure(skew_max_ms, shift_ms)
        self.follow_table()

    cdef uint64_t begin_write(self, const char* key, size_t n, bint is_begun_here) noexcept:
        """The hash of its key, of which the table's lines are on their way. Others send again what they have begun."""
        cdef uint64_t hash = key_hash(key, n)
        self.recent.fetch(hash)
        self.path.foresees = self.recent.bucket_mask >= CACHED_BUCKETS
        if is_begun_here and self.journal is not None:
            self.journal.note(key, n)
        return hash

    cdef uint64_t turn_unix_ns(self) noexcept:
        """The machine's time, read once a turn."""
        if self.unix_turn != self.path.turns or self.unix_now_ns == 0:
            self.unix_turn = self.path.turns
            self.unix_now_ns = unix_ns()
        return self.unix_now_ns

    cdef void stamp(self, Request* request) noexcept:
        """A write of this coordinator. The time is read after all that has been received so far, and not once a turn,
        which may be longer than a client's next step."""
        if self.stamp_receives != self.path.receives or self.stamp_turn != self.path.turns or not self.path.in_turn:
            self.stamp_receives, self.stamp_turn = self.path.receives, self.path.turns
            self.stamp_unix_ns = unix_ns()
        self.sequence += 1
        request.stamp = self.clock.now(self.stamp_unix_ns)
        request.id.origin_node = self.node_id
        request.id.origin_boot = self.boot_id
        request.id.origin_worker = self.worker_id
        request.id.sequence = self.sequence

    cdef void stamp_led(self, Request* request) noexcept:
        """Where it is executed. The id is the one that its coordinator has given it, if any."""
        cdef WriteId id = request.id
        cdef bint has_id = request.stamp != 0
        self.stamp(request)
        if has_id:
            request.id = id

    cdef void stamp_effect(self, Request* effect, Request* request, int conflict) noexcept:
        """An effect has the stamp of the request that made it; the first one its id too."""
        if request.stamp == 0:
            return
        effect.stamp = request.stamp
        effect.id = request.id
        effect.conflict = <uint8_t>conflict
        self.sequence += 1
        request.id.origin_node = self.node_id
        request.id.origin_boot = self.boot_id
        request.id.origin_worker = self.worker_id
        request.id.sequence = self.sequence

    cdef int adopt_extension(self, Request* request, const Extension* extension) except -1:
        """What a peer's frame says of its request."""
        request.marks = <uint8_t>extension.flags
        if not self.is_stamping:
            return 0
        if extension.fields & (EXTENSION_STAMP | EXTENSION_ORIGIN) == EXTENSION_STAMP | EXTENSION_ORIGIN:
            request.stamp = extension.stamp
            request.id.origin_node = extension.origin_node
            request.id.origin_boot = extension.origin_boot
            request.id.origin_worker = extension.origin_worker
            request.id.sequence = extension.sequence
            request.conflict = <uint8_t>extension.conflict_class
            if extension.fields & EXTENSION_CONTAINED:
                set_contained(request, extension.contained)
            if 8 <= extension.writes_len <= TOLD_ROOM and extension.conflict_class == WRITE_WHOLE:
                keep_told(request, extension.writes, extension.writes_len)
            request_is_stamped(request)
            self.adopt(request, extension.clock)
        return 0

    cdef int adopt(self, Request* request, uint64_t clock) except -1:
        """A write that another node has stamped: follow its clock; too far ahead, it gets a stamp of ours."""
        cdef uint64_t now_ns
        if clock < request.stamp:
            clock = request.stamp
        if clock > self.clock.last:
            self.follow(request.client, clock)
        now_ns = self.turn_unix_ns()
        if request.stamp > self.clock.limit(now_ns):
            request.stamp = self.clock.now(now_ns)
        request.is_behind = clock + BEHIND < self.clock.reading(now_ns)
        return 0

    cdef int follow(self, void* conn, uint64_t clock) except -1:
        """Another node's clock was seen, over this connection if one is given. A faster one has shown another time when
        this process began."""
        cdef int64_t ahead = self.clock.ahead
        cdef bint is_believed
        if clock <= self.clock.last:
            return 0
        if clock > self.clock.reading(self.turn_unix_ns()):
            self.unix_now_ns = unix_ns()            # it may have been told since this turn began: that is no lead
        is_believed = self.clock.follow(clock, self.turn_unix_ns())
        if self.clock.ahead != ahead and not self.knows_floor:
            self.recent.shift(<uint64_t>(self.clock.ahead - ahead))
        if is_believed:
            return 0
        self.path.slab.add(self.path.cells.clock_skews, 1)
        if self.on_skew is not None:
            self.on_skew(address_of(<Conn>conn) if conn != NULL else "")
        return 0

    cdef int heard_clock(self, Conn conn, uint64_t clock) except -1:
        return self.follow(<void*>conn, clock) if self.is_stamping else 0

    cdef size_t describe_write(self, Request* request, const char** data) noexcept:
        """The extension of a stamped write's frames; made once, for all its copies."""
        cdef Extension extension
        data[0] = self.outgoing
        if (self.outgoing_stamp == request.stamp and self.outgoing_sequence == request.id.sequence
                and self.outgoing_group == request.group):
            return self.outgoing_len
        memset(&extension, 0, sizeof(Extension))
        extension.protocol = 2 + request.group
        self.describe_origin(request, &extension)
        if has_told(request):
            return self.describe_value(request, &extension, data)
        self.outgoing_len = encode_extension(self.outgoing, &extension)
        self.outgoing_stamp = request.stamp
        self.outgoing_sequence = request.id.sequence
        self.outgoing_group = request.group
        return self.outgoing_len

    cdef size_t describe_value(self, Request* request, Extension* extension, const char** data) noexcept:
        """The same of a published value that tells which writes it has."""
        buf_clear(&self.outgoing_value)
        if buf_reserve(&self.outgoing_value, EXTENSION_MOST + TOLD_FIELD) == 0:
            extension.writes = buf_ptr(&request.probed.told)
            extension.writes_len = <uint32_t>buf_len(&request.probed.told)
            data[0] = buf_ptr(&self.outgoing_value)
            return encode_extension(buf_ptr(&self.outgoing_value), extension)
        return encode_extension(self.outgoing, extension)

    cdef int tell_with(self, Request* effect, const Request* request) except -1:
        """Which writes a published value has; of another datacenter's, what that has said."""
        cdef char[TOLD_ROOM] told
        if request.is_foreign:
            return keep_told(effect, buf_ptr(&request.probed.told), buf_len(&request.probed.told))
        return keep_told(effect, told, tell_writes(self.recent, request.key_hash, request.probed.known, told))

    cdef void describe_origin(self, Request* request, Extension* extension) noexcept:
        """Identity and time of a stamped write."""
        extension.fields = EXTENSION_STAMP | EXTENSION_ORIGIN
        extension.clock = self.clock.last
        extension.flags = request.marks & (EXTENSION_RESENT | EXTENSION_FIRST)
        extension.stamp = request.stamp
        extension.origin_node = request.id.origin_node
        extension.origin_boot = request.id.origin_boot
        extension.origin_worker = request.id.origin_worker
        extension.sequence = request.id.sequence
        extension.conflict_class = request.conflict
        if request.marks & EXTENSION_FIRST or (
                request.conflict == WRITE_WHOLE and request.mode == PLAN_LEAD and contained(request)):
            extension.fields |= EXTENSION_CONTAINED
            extension.contained = contained(request)

    cdef size_t describe_reply(self, Request* request, char* data) noexcept:
        cdef Extension extension
        if not self.is_stamping and not request.reply_marks & EXTENSION_LATER:
            data[0] = c"d"
            return 1
        memset(&extension, 0, sizeof(Extension))
        if self.is_stamping:
            extension.clock = self.clock.reading(self.turn_unix_ns())
        extension.flags = request.reply_marks
        extension.protocol = 2 + request.group
        if request.reply_marks & (EXTENSION_STALE | EXTENSION_LACKED):
            extension.fields = EXTENSION_STAMP
            extension.stamp = request.stamp
        return encode_extension(data, &extension)

    cdef size_t describe_run(self, uint64_t run, char* data) noexcept:
        cdef Extension extension
        memset(&extension, 0, sizeof(Extension))
        if self.is_stamping:
            extension.clock = self.clock.reading(self.turn_unix_ns())
        extension.protocol = 2
        if run > 1:
            extension.fields = EXTENSION_RUN
            extension.run = <uint32_t>run
        return encode_extension(data, &extension)

    cdef void foresee(self, const char* p, size_t n) noexcept:
        """What the table knows of its key is on its way from memory while the one at hand is handled."""
        cdef Span key
        if self.is_stamping and self.path.protocol.peek_key(p, n, &key):
            self.recent.fetch(key_hash(p + key.off, key.len))

    cdef void follow_table(self) noexcept:
        """After a new topology: whether anybody needs stamps."""
        self.is_stamping = self.recent is not None and not self.owners.is_logged and (
            self.owners.table.racks > 1 or self.owners.table.has_remote)
