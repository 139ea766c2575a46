"""Where the request path meets the replication log (cluster.log).

    read at DC_ONE --> a replica that is in sync, this rack's first --declined or lost--> the next one, then as below
    read behind its client's write of the shard --> as below, as a write that changes nothing (order)
    anything else  --> Gathering --> the shard's Coordinator --> LogPath.reply

A direct read makes no Python object. The log's frames travel on the ordinary peer connections, so they get whatever
encryption and identity checks those have. A node of 0.3.0 sends and gets them as requests `DYNO LOG part ..`. So
does a link with Netflix Dynomite's cipher, which finds the pieces of a payload by parsing it as a request.

Invariant: only the log writes a replicated key. A peer that asks for a write, because it runs without the log, is
refused.
"""

from cpython.ref cimport Py_REFCNT
from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free
from libc.string cimport memcmp, strcmp

from dynomite_mp.replication.log.gathering cimport Gathered, Gathering
from dynomite_mp.replication.log.outbox_tokens cimport OutboxTokens
from dynomite_mp.ipc.clock cimport monotonic_ns
from dynomite_mp.protocol.log.slices cimport Strings
from dynomite_mp.membership.route cimport LEVEL_ONE, PLAN_LOCAL, PLAN_ONE_READ
from dynomite_mp.ipc.counters cimport cell_index
from dynomite_mp.protocol.buffer cimport buf_consume, buf_len, buf_ptr, buf_shrink_idle
from dynomite_mp.protocol.command_lookup cimport ACCESS_WRITE, CONFLICT_LEADER, CONFLICT_OVERWRITE, CommandRow
from dynomite_mp.protocol.dnode.header cimport (
    DNODE_HEADER_MOST, DNODE_REQ, DNODE_VERSION_LOG, EXTENSION_MOST, EXTENSION_NOT_EXECUTED,
)
from dynomite_mp.protocol.frames cimport FRAME_ERROR, FRAME_MORE, reply_scan_reset
from dynomite_mp.workers.io.path.codes cimport E_STATE, E_TAKES_LESS
from dynomite_mp.workers.io.path.answers cimport Answers
from dynomite_mp.workers.io.path.targets cimport Targets
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.peer_in_conn cimport PeerInConn
from dynomite_mp.workers.io.path.placing cimport LEVEL_SHIFT, WITH_LEVEL, Place
from dynomite_mp.workers.io.path.source_conn cimport SourceConn
from dynomite_mp.workers.io.path.steps cimport DOWN
from dynomite_mp.workers.links.conn cimport KEEP_BYTES, Timer
from dynomite_mp.workers.links.hooks cimport REFUSED, TAKEN, DataPath
from dynomite_mp.workers.links.peer_out_conn cimport PeerOutConn
from dynomite_mp.workers.links.request cimport REQUEST_WAITING, SLOT_PROBE, Request, Slot, queue_len, request_release
from dynomite_mp.workers.links.target_conn cimport TargetConn

from dynomite_mp.protocol.dnode.questions import log_request
from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.protocol.log.messages import AT_ANY, AT_EVERY_DATACENTER, AT_MAJORITY
from dynomite_mp.replication.log.environment import LARGE_BYTES

cdef extern from "<string.h>" nogil:
    void* memmem(const void* p, size_t n, const void* wanted, size_t wanted_n)

cdef enum:
    KEYS_COMPARED_MOST = 256        # of a client's unanswered requests, for each overwrite
    ORDERED_READS_MOST = 128        # behind one write; more would load the leader, and keep large replies in the log
    WITH_OWN_ROUTE = -2             # SourceConn.stream while a request of `has_own_route` may be unanswered
    TOUCH_PERIOD_BITS = 28          # a key that is read is touched in every period of 2 ** 28 ns, about 0.27 s
    HASHED_BYTES_MOST = 256
    DIRECT_RACKS_MOST = 64
    SPARE_ASKERS_MOST = 8192
    GATHERING_MS = 1                # the period of the timer
    GATHERING_REST_NS = 120000      # between turns; without it, each returning client would wake this process

cdef size_t LARGE_VALUE_BYTES = LARGE_BYTES
cdef bytes LOG_KEY = RESERVED
cdef int REMOTE_REQUESTS = cell_index("remote_peer_requests")
cdef int REMOTE_REQUEST_BYTES = cell_index("remote_peer_request_bytes")

# By the levels of membership.route.
cdef tuple LOG_LEVELS = (AT_ANY, AT_MAJORITY, AT_MAJORITY, AT_EVERY_DATACENTER)
cdef tuple INSPECTIONS = (
    b"exists", b"type", b"ttl", b"pttl", b"expiretime", b"pexpiretime", b"object", b"memory", b"dyno:await")


cdef inline bint counts_as_use(LogPath log_path, const CommandRow* row) except -1:
    """Return whether the datastore evicts, and this read protects its keys from that."""
    return log_path.sample_mask != ~<uint64_t>0 and not (<bytes>row.name).startswith(INSPECTIONS)


cdef bint has_own_route(LogPath log_path, SourceConn source, const CommandRow* row, const Place* place, const char* p,
                        size_t n) except -1:
    """Return whether a write may run in another datacenter than other writes of its key, as XADD and EXPIRE do."""
    if row.name[0] != c'x' or row.access != ACCESS_WRITE or source.frames_replies or place.is_unowned:
        return False
    if log_path.service is None:                    # only the first io worker knows the homes
        return log_path.owners.is_logged
    forwarding = log_path.coordinators[log_path.shard_of(place.token)].forwarding
    level = LOG_LEVELS[(place.flags & WITH_LEVEL) >> LEVEL_SHIFT]
    return forwarding is not None and forwarding.has_own_route(p[:n], level)


cdef bint changes_route(LogPath log_path, SourceConn source, const CommandRow* row, const Place* place, const char* p,
                        size_t n) except -1:
    """Return whether a write could overtake an unanswered request on its token that runs in another datacenter."""
    cdef Request* earlier
    cdef uint64_t at
    if source.leader_tail <= source.queue.head:
        return False
    cdef bint is_own = has_own_route(log_path, source, row, place, p, n)
    if is_own or source.stream == WITH_OWN_ROUTE:
        for at in reversed(range(source.queue.head, source.leader_tail)):
            earlier = source.queue.items[at & source.queue.mask]
            if earlier.state == REQUEST_WAITING and earlier.token == place.token:
                return (earlier.remote_pending != 0) != is_own
    return False


cdef bint meets_unlogged_read(SourceConn source, uint32_t token, bint has_several) noexcept:
    """After a failover, the next leader runs memcached's `gets` or `mg` again. It must not find a later write."""
    cdef Request* one
    cdef uint64_t at
    for at in range(source.queue.head, source.unlogged_tail):
        one = source.queue.items[at & source.queue.mask]
        if one.state == REQUEST_WAITING and (has_several or one.is_wide or one.fragments != NULL or one.token == token):
            return True
    return False


cdef bint follows_write(SourceConn source, uint64_t before_ns, uint32_t token, bint has_several) noexcept:
    """Return whether a write that was read before that time is unanswered, and may have the same key.

    An overwrite behind it must not be blind. The leader orders a blind one by its time, and so before that write.
    """
    cdef Request* one
    cdef uint64_t at
    for at in range(source.queue.head, source.queue.tail):
        one = source.queue.items[at & source.queue.mask]
        if one.started_ns >= before_ns:
            break
        if at - source.queue.head >= KEYS_COMPARED_MOST:
            return True
        if one.state == REQUEST_WAITING and one.conflict == CONFLICT_LEADER and at < source.write_tail and (
                has_several or one.is_wide or one.token == token):
            return True
    return False


cdef class LogPath:
    def __cinit__(self, DataPath path, Owners owners, Answers answers, Targets targets):
        self.path = path
        self.owners = owners
        self.answers = answers
        self.targets = targets
        self.outbox, self.touched, self.blocked = OutboxTokens(), {}, {}
        self.spare_askers = []
        self.unflushed = []
        self.gathering = Gathering(())
        self.sample_mask = ~<uint64_t>0

    def __dealloc__(self):
        free(self.ends)
        free(self.shards)
        free(self.reads)

    def connect(self, service, ends, shards, coordinators, outboxes):
        """From now on all keys are served by the log. `ends` and `shards` are those of a ShardMap."""
        cdef size_t at
        cdef Gathered asker
        free(self.ends)
        free(self.shards)
        free(self.reads)
        self.ranges = len(ends)
        self.ends = <uint32_t*>calloc(self.ranges, sizeof(uint32_t))
        self.shards = <uint32_t*>calloc(self.ranges, sizeof(uint32_t))
        self.reads = <ShardReads*>calloc(max(shards) + 1, sizeof(ShardReads))
        if self.ends == NULL or self.shards == NULL or self.reads == NULL:
            raise MemoryError
        for at in range(self.ranges):
            self.ends[at], self.shards[at] = ends[at], shards[at]
        self.service, self.coordinators = service, list(coordinators)
        self.in_order = None if service is None else service.commands.in_order
        self.touched = {}
        self.outbox = OutboxTokens() if outboxes is None else outboxes.tokens
        for asker in self.gathering.connect(coordinators):
            asker.shard = self.shard_of((<LogAsker>asker).request.token)
        self.owners.is_logged = True

    def allow_reads(self, size_t shard, uint64_t racks):
        self.reads[shard].racks = racks

    def serve_reads(self, size_t shard, bint is_served):
        self.reads[shard].is_served = is_served

    cdef uint32_t shard_of(self, uint32_t token) noexcept:
        cdef size_t low = 0, high = self.ranges - 1, middle
        while low < high:
            middle = (low + high) // 2
            if self.ends[middle] < token:
                low = middle + 1
            else:
                high = middle
        return self.shards[low]

    # ---- the order of one client's requests

    cdef int64_t stream_of(self, SourceConn source, const Place* place, bint is_split, const char* p,
                           size_t n) except -2:
        """Return the shard whose one stream would carry the request, or -1."""
        if self.service is None or is_split or place.is_unowned or source.frames_replies:
            return -1
        cdef int64_t shard = self.shard_of(place.token)
        if not self.owners.table.has_remote:
            return shard
        if queue_len(&source.queue) <= 1 and buf_len(&source.inbuf) <= n:
            return -1                               # no pipeline, so the answer is not worth a call of Python
        forwarding = self.coordinators[shard].forwarding
        level = LOG_LEVELS[(place.flags & WITH_LEVEL) >> LEVEL_SHIFT]
        return shard if forwarding is not None and forwarding.stays_local(p[:n], level) else -1

    cdef bint order(self, SourceConn source, const CommandRow* row, Place* place, bint is_split, const char* p,
                    size_t n) except -1:
        """Return whether a request may go now, although its client has unanswered ones.

        Requests in one stream keep their order. So a read joins the writes before it, and gets their class, if it would
        have to wait for their replies in any case.
        """
        place.has_several |= source.is_script
        cdef bint needs_leader = place.conflict == CONFLICT_LEADER
        cdef bint may_go = source.may_follow(place.token, place.has_several, place.is_wide, needs_leader)
        if source.unlogged_tail > source.queue.head and needs_leader and strcmp(row.name, b"mc:gets") and (
                meets_unlogged_read(source, place.token, place.has_several or is_split)):
            return False
        # The first io worker may divide this turn's requests, which matters unless all of them are overwrites.
        cdef uint64_t before_ns = self.path.now_ns + (source.awaited_tail > source.queue.head)
        if place.worker != self.owners.worker_index and self.owners.is_logged and (
                row.conflict == CONFLICT_OVERWRITE
                and (place.flags & WITH_LEVEL) >> LEVEL_SHIFT == LEVEL_ONE
                and follows_write(source, before_ns, place.token, place.has_several)):
            return False                            # the first io worker cannot tell this one's clients apart
        if needs_leader and may_go:
            return not (self.owners.table.has_remote and changes_route(self, source, row, place, p, n))
        if not needs_leader and source.waking_tail > source.queue.head:
            return False
        cdef int64_t stream = self.stream_of(source, place, is_split, p, n)
        if stream < 0 or (stream != source.stream and source.leader_tail > source.queue.head):
            return may_go
        if needs_leader:
            return not source.has_direct_read()
        if may_go and source.awaited_tail <= source.queue.head:
            return True
        if self.in_order is None or row.is_planned or source.queue.tail >= source.write_tail + ORDERED_READS_MOST:
            return may_go
        place.conflict = CONFLICT_LEADER
        return True

    cdef int note_order(self, SourceConn source, const CommandRow* row, const Place* place, bint is_split,
                        const char* p, size_t n) except -1:
        """Record that the last queued request goes to a leader."""
        cdef int64_t stream = self.stream_of(source, place, is_split, p, n)
        if self.owners.table.has_remote and queue_len(&source.queue) and has_own_route(self, source, row, place, p, n):
            source.queue.items[(source.queue.tail - 1) & source.queue.mask].remote_pending = 1
            stream = WITH_OWN_ROUTE
        if stream != source.stream and source.leader_tail > source.queue.head:
            stream = min(stream, source.stream, -1)
        source.stream = stream
        if row.access == ACCESS_WRITE:
            source.write_tail = source.queue.tail
        if self.in_order is None and self.owners.is_logged and not (
                strcmp(row.name, b"mc:gets") and strcmp(row.name, b"mc:mg.led")):
            source.unlogged_tail = source.queue.tail
        if row.conflict != CONFLICT_OVERWRITE or (place.flags & WITH_LEVEL) >> LEVEL_SHIFT != LEVEL_ONE:
            source.awaited_tail = source.queue.tail
        source.follow(place.has_several or is_split)
        return 0

    # ---- requests

    cdef int dispatch(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1:
        """A request with keys: TAKEN, REFUSED or HOLD."""
        request.is_write = row.access == ACCESS_WRITE
        if request.is_local_only:
            return self.serve_peer(request, row, p, n)
        if request.is_write and n > self.targets.values.largest and self.targets.values.is_too_large(p, n):
            self.answers.fail(request, E_TAKES_LESS)    # the datastore would close the log's connection
            return REFUSED
        if request.is_write:
            self.has_written = True
            if self.touched:                        # a touch after the write would count a miss as a use of the value
                for key in self.targets.forms.keys_of(p, n):
                    self.touched.pop(key, None)
            return self.submit(request, row, p, n)
        if request.conflict == CONFLICT_LEADER or memmem(p, n, <char*>LOG_KEY, len(LOG_KEY)) != NULL:
            return self.submit(request, row, p, n)  # the leader refuses a key of the log
        if row.id != self.await_id and (request.level != LEVEL_ONE or (
                self.outbox.runs and (request.is_wide or row.is_planned or self.outbox.has(request.token)))):
            return self.submit(request, row, p, n)
        request.mode = PLAN_ONE_READ
        return self.read_next(request, row, p, n, request.parent == NULL)

    cdef int note_read(self, Request* request, const char* p, size_t n) except -1:
        """One replica answers a read, but all of them evict. So the others are told of the first read of a key in
        each period, which LRU needs, and of a sample of the rest, which LFU needs."""
        cdef uint32_t digest = 2166136261U, mark
        cdef size_t at
        if request.replicas_tried & (request.replicas_tried - 1):
            return 0                                # this is not the first attempt
        for at in range(min(n, <size_t>HASHED_BYTES_MOST)):
            digest = (digest ^ <unsigned char>p[at]) * 16777619U
        mark = digest + <uint32_t>(self.path.now_ns >> TOUCH_PERIOD_BITS)
        self.reads_seen += 0x9E3779B97F4A7C15ULL    # a step of 1 would skip keys that clients read in a cycle
        if self.recent_reads[digest % RECENT_READS] != mark or self.reads_seen >> 32 & self.sample_mask == 0:
            self.recent_reads[digest % RECENT_READS] = mark
            reader = self.shard_of(request.token), request.replicas_tried
            for key in self.targets.forms.keys_of(p, n):
                self.touched[key] = reader
            if not self.path.ticking:
                self.path.start_ticking()
        return 0

    @property
    def evicts(self):
        return self.sample_mask != ~<uint64_t>0

    @property
    def may_log_evictions(self):
        return self.service is not None and all([one.has_no_whole_copy for one in self.service.node.replicas.values()])

    cdef int serve_peer(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1:
        cdef int taken = DOWN
        request.mode = PLAN_LOCAL
        request.error_code = E_STATE
        if not request.is_write and self.reads[self.shard_of(request.token)].is_served:
            taken = self.targets.to_datastore(request, self.owners.table.my_rack, row, p, n, request.parent == NULL)
        if taken != DOWN:
            return taken
        request.reply_marks |= EXTENSION_NOT_EXECUTED
        self.answers.fail(request, request.error_code)
        return REFUSED

    cdef int read_next(self, Request* request, const CommandRow* row, const char* p, size_t n, bint is_first) except -1:
        """Asks the next replica that is in sync; `replicas_tried` has the racks that were asked."""
        cdef ShardReads* reads = &self.reads[self.shard_of(request.token)]
        cdef int distance, rack, taken
        for distance in range(self.owners.table.racks):
            rack = (self.owners.table.my_rack + distance) % self.owners.table.racks
            if rack >= DIRECT_RACKS_MOST or not (reads.racks & ~request.replicas_tried) >> rack & 1:
                continue
            if self.owners.table.owner(rack, request.token) == self.owners.table.local_node and not reads.is_served:
                continue
            self.owners.reads_elsewhere += distance != 0
            request.replicas_tried |= <uint64_t>1 << rack
            if counts_as_use(self, row):
                self.note_read(request, p, n)
            taken = self.targets.to_node(request, rack, row, p, n, is_first)
            if taken != DOWN:
                return taken
        self.owners.reads_elsewhere += 1
        return self.submit(request, row, p, n)

    cdef int submit(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1:
        cdef LogAsker asker
        cdef bint is_ordered = request.conflict == CONFLICT_LEADER and not request.is_write
        if self.service is None:                    # a read that the first io worker has left unanswered
            self.answers.fail(request, E_STATE)
            return REFUSED
        if not (request.is_write or request.replicas_tried) and counts_as_use(self, row):
            self.note_read(request, p, n)
        asker = self.spare_askers.pop() if self.spare_askers else None
        if asker is None or Py_REFCNT(asker) > 1:   # its holder must never answer another client's request
            asker = LogAsker.__new__(LogAsker)
        asker.request = request
        request.refs += 1
        self.path.in_flight += 1
        if not self.path.ticking:
            self.path.start_ticking()
        self.is_due = True
        asker.shard, asker.token = self.shard_of(request.token), -1 if request.is_wide else <int64_t>request.token
        if n > LARGE_VALUE_BYTES:
            self.service.note_large(n)
        asker.set_text(p, n)
        asker.is_write = request.is_write or is_ordered
        asker.level, asker.protocol = LOG_LEVELS[request.level], 2 + request.group
        if self.blocked and request.is_write and request.client != NULL and isinstance(
                <object>request.client, SourceConn):
            asker.waking = [key for key in self.targets.forms.keys_of(p, n) if key in self.blocked]
            if asker.waking:
                (<SourceConn>request.client).waking_tail = (<SourceConn>request.client).queue.tail
        if request.level == LEVEL_ONE and not asker.is_write:       # the outbox may have the reply
            self.has_event = True
            self.coordinators[asker.shard].submit(asker, asker.command, asker.token, False, asker.level, asker.protocol)
        else:
            if is_ordered:
                asker.asked = p[:n]
                asker.command = self.in_order(asker.asked, self.owners.table.has_remote)
            asker.is_overwrite = request.level == LEVEL_ONE and row.conflict == CONFLICT_OVERWRITE and not (
                request.client != NULL
                and follows_write(<SourceConn>request.client, self.gathering.handed_ns + 1, 0, True))
            self.gathering.add(
                asker, <size_t>request.client,
                request.client != NULL and queue_len(&(<SourceConn>request.client).queue) == 1)
        if not self.path.in_turn:
            self.path.want_turn()
        return TAKEN

    def reply(self, object waiting, bytes reply):
        self.give(waiting, reply, len(reply))

    def reply_all(self, list askers, Strings replies not None):
        cdef Py_ssize_t at
        if len(askers) != replies.used:
            raise ValueError(f"the leader has given {replies.used} replies to {len(askers)} requests")
        for at in range(replies.used):
            self.give(askers[at], replies.slices[at].p, replies.slices[at].n)

    cdef int give(self, object waiting, const char* p, size_t n) except -1:
        """`waiting` is a LogAsker, or the callback of a request that the node has made itself."""
        if type(waiting) is not LogAsker:
            waiting(p[:n])
            return 0
        cdef LogAsker asker = <LogAsker>waiting
        cdef Request* request = asker.request
        assert request != NULL, "a request is answered once"
        asker.request = NULL
        self.path.in_flight -= 1
        self.gathering.note_reply(asker, self.path.now_ns)
        if self.path.protocol.is_error(p, n):
            self.path.slab.add(self.path.cells.error_responses, 1)
        if self.late_left > 0 and self.path.now_ns - request.started_ns >= self.late_ns:
            self.tell_late(asker.asked or asker.command, request)
        if asker.waking and request.state == REQUEST_WAITING and request.client != NULL:
            self.targets.forms.execution.woken(<object>request.client, asker.waking)
        self.answers.complete(request, p, n)
        request_release(request)
        asker.drop_text()
        asker.asked = asker.waking = None
        asker.is_counted, asker.handed_ns = False, 0
        if len(self.spare_askers) < SPARE_ASKERS_MOST:
            self.spare_askers.append(asker)
        return 0

    cdef int tell_late(self, bytes asked, Request* part) except -1:
        cdef Request* request = part if part.parent == NULL else part.parent
        cdef bint has_source = request.state == REQUEST_WAITING and request.client != NULL and not request.worker
        self.late_left -= 1
        self.on_late(asked, <object>request.client if has_source else None, self.path.now_ns - part.started_ns)

    # ---- frames

    cpdef int send(self, PeerOutConn conn, bytes frame, bint is_urgent=False) except -1:
        """Best effort: a frame is dropped if the connection is down or over its budget."""
        if conn is None or not conn.is_up:
            return 0
        if conn.version_seen < DNODE_VERSION_LOG or conn.cipher is not None:
            self.send_request(conn, log_request(frame, self.part_bytes))
        elif self.admits(conn, len(frame)):
            conn.enqueue_log(frame, len(frame))
        if is_urgent:
            conn.flush()
        return 0

    def send_request(self, PeerOutConn conn, bytes request):
        """The same for a request whose reply nobody waits for."""
        cdef char[DNODE_HEADER_MOST + EXTENSION_MOST] head
        cdef Slot* slot
        if conn is not None and conn.is_up and self.admits(conn, len(request)):
            slot = conn.enqueue_frame(head, DNODE_REQ, b"d", 1, request, len(request))
            if slot == NULL:
                raise MemoryError
            slot.kind = SLOT_PROBE

    cdef bint admits(self, PeerOutConn conn, size_t n) noexcept:
        """Return whether the connection is within its budget. If so, count a frame of `n` bytes."""
        if buf_len(&conn.outbuf) > self.owners.peer_bytes:
            return False
        if conn.same_dc:
            self.path.slab.add_one(self.path.cells.peer_requests, self.path.cells.peer_request_bytes, n)
        else:
            self.path.slab.add_one(REMOTE_REQUESTS, REMOTE_REQUEST_BYTES, n)
        return True

    cdef int take_frame(self, PeerInConn peer, bytes frame, bint wants_reply) except -1:
        """A reply only frees the sender's buffer, so it waits for the next tick and saves a system call."""
        cdef bint is_dirty = peer.is_dirty
        if self.service is None:
            return self.answers.refuse(peer, E_STATE) if wants_reply else REFUSED
        self.is_due = self.has_event = True
        self.service.on_frame(frame)
        if not wants_reply:
            return TAKEN
        if not self.path.ticking:
            return self.answers.answer(peer, self.path.protocol.ok, self.path.protocol.ok_len)
        peer.is_dirty = True
        try:
            self.answers.answer(peer, self.path.protocol.ok, self.path.protocol.ok_len)
        finally:
            peer.is_dirty = is_dirty
        if peer not in self.unflushed:
            self.unflushed.append(peer)
        return TAKEN

    # ---- turns

    cdef int act(self) except -1:
        cdef bint has_work = self.has_event and self.service is not None
        self.is_due = self.has_event = False
        if self.gathering.hand_over(self.path.now_ns) or has_work:
            self.service.flush()
            if not self.path.ticking and self.service.is_busy():
                self.path.start_ticking()
        if self.gathering.awaits_clients():
            self.path.rest_ns = GATHERING_REST_NS
        elif self.path.rest_ns == GATHERING_REST_NS:
            self.path.rest_ns = 0
        if not self.is_timed and self.gathering.is_waiting():
            if self.timer is None:
                self.timer = Timer(self.path, self.on_timer)
            self.is_timed = True
            self.timer.every(GATHERING_MS)
        return 0

    @property
    def has_gathered(self):
        """Whether a request has not reached its coordinator yet."""
        return bool(self.gathering.overwrites or self.gathering.waiting)

    def on_timer(self):
        self.is_due |= self.gathering.is_waiting()

    def wake(self):
        """The log has had an event."""
        self.is_due = self.has_event = True
        if not self.path.in_turn:
            self.path.want_turn()

    cdef bint tick(self) except -1:
        """Whether it wants to be called again."""
        cdef PeerInConn peer
        for peer in self.unflushed:
            self.path.mark_dirty(peer)
        self.unflushed.clear()
        if self.touched:
            touched, self.touched = self.touched, {}
            self.service.note_reads(touched)
            self.wake()
        if self.is_timed and not self.gathering.is_waiting():
            self.is_timed = False
            self.timer.every(0)
        return self.service is not None and (self.service.tick() or self.is_timed)


cdef class LogAsker(Gathered):
    """A request that the log has to answer."""


cdef class ExchangeConn(TargetConn):
    """A replica's connection to its datastore. `on_replies` gets all replies to one exchange together."""

    def __init__(self, DataPath path, owner):
        self.poll = self.path = path
        self.owner, self.on_replies = owner, owner.on_replies
        reply_scan_reset(&self.scan)

    def exchange(self, bytes payload, size_t replies):
        assert self.wanted == 0 and replies > 0, "one exchange at a time"
        self.wanted, self.replies = replies, []
        self.payload, self.asked_ns = payload, monotonic_ns()
        self.send_handshake(payload)

    def unanswered(self):
        return (self.payload, monotonic_ns() - self.asked_ns) if self.wanted else (b"", 0)

    cdef int feed(self) except -1:
        cdef Slot slot
        cdef int framed
        cdef bytes reply = b""
        self.heard()
        while buf_len(&self.inbuf) and self.fd >= 0:
            framed = self.path.protocol.next_reply(buf_ptr(&self.inbuf), buf_len(&self.inbuf), &self.scan)
            if framed == FRAME_MORE:
                break
            if framed == FRAME_ERROR or self.wanted == 0:
                return self.close_now(0)
            if self.scan.pos > LARGE_VALUE_BYTES:
                self.owner.on_large(self.scan.pos)
            # Nearly all replies to a transaction are equal, so they share one object.
            if self.scan.pos != <size_t>len(reply) or memcmp(buf_ptr(&self.inbuf), <char*>reply, self.scan.pos):
                reply = buf_ptr(&self.inbuf)[:self.scan.pos]
            self.replies.append(reply)
            buf_consume(&self.inbuf, self.scan.pos)
            reply_scan_reset(&self.scan)
            if <size_t>len(self.replies) == self.wanted:
                if self.take(&slot):
                    return 0
                self.let_go(&slot)
                replies, self.replies, self.payload, self.wanted = self.replies, None, None, 0
                self.on_replies(replies)
        if self.inbuf.cap > KEEP_BYTES:
            buf_shrink_idle(&self.inbuf, 0)
        return 0
