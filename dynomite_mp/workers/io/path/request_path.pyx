"""The hot path: a request's life in an io worker, from the client's bytes to the client's reply.

This module is the orchestrator. `proto` parses, `cluster` decides and `links.conn` moves bytes. Each other module of
this package handles one subject, and this one hands a request from one to the next. A request needs no task, no await
and no Python object.

io.worker listens, connects and applies settings. commands.sessions answers HELLO and CLIENT.

    client                                              datastore (a fixed number of connections per group)
      | (a) recv -> ClientConn.inbuf                                ^ (e) one send per turn: DatastoreConn.outbuf
      v                                                             |
    ClientConn.feed                                                 |
      | (b) next_request: where it ends, which command              |
      v                                                             |
    handle --(c) not just for its key's owner: command_path        |
      |      token of the key, worker, group: placing               |
      v                                                             |
    forward --(d) original bytes appended --------------------------+   request -> tail of SourceConn.queue
      |   |       targets.dispatch                                              -> tail of TargetConn.slots
      |   +--(d') owner is another node: header + the same bytes (PeerOutConn); its replies come back like (f)
      +--(d") key of another io worker: one record on a ring buffer (WorkerLink)
                                                                    | (f) recv -> DatastoreConn.inbuf
    ClientConn.outbuf <---(h) in request order------- targets <-----+ (g) next_reply, matched to the head of slots
      | (i) one send per turn
      v

Invariants:
- replies leave in request order: a reply that comes early is parked in its request (REQUEST_DONE);
- a slot leaves `slots` only with its reply or with its connection. At a deadline the client gets an error, and the slot
  stays to discard the late reply;
- a held client (its next request waits for a condition) is not read, and is retried at the end of every turn;
- only sources of requests are paused, never replies;
- within a protocol group, a key always uses the same connection. A write waits while the other group has an unanswered
  write of the same key.
"""

import logging

cimport cython
from cpython.ref cimport Py_INCREF
from libc.stdint cimport UINT32_MAX, uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memset

from dynomite_mp.ipc.counters cimport SlabWriter
from dynomite_mp.protocol.buffer cimport buf_clear, buf_forget, buf_free, buf_init, buf_len, buf_ptr
from dynomite_mp.protocol.dnode.header cimport EXTENSION_RUN, Extension, encode_extension
from dynomite_mp.protocol.command_lookup cimport (
    ACCESS_WRITE, CONFLICT_LEADER, KEYS_NONE, LOCAL_ALL_NODES, LOCAL_PING, ROUTING_ANSWERED, ROUTING_REFUSED,
    CommandRow,
)
from dynomite_mp.protocol.frames cimport FRAME_OK, RequestScan, arg_is, request_scan_reset
from dynomite_mp.protocol.split_request cimport SplitRequest
from dynomite_mp.workers.io.path.budgets cimport Budgets
from dynomite_mp.workers.io.path.client_conn cimport ClientConn
from dynomite_mp.workers.io.path.codes cimport E_NO_MEMORY, E_SEVERAL_NODES, E_STATE, MS
from dynomite_mp.workers.io.path.answers cimport Answers
from dynomite_mp.workers.io.path.command_path cimport CommandPath
from dynomite_mp.workers.io.path.datastore_conn cimport DatastoreConn
from dynomite_mp.workers.io.path.targets cimport Targets
from dynomite_mp.workers.io.path.log_path cimport LogPath
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.peer_in_conn cimport PeerInConn
from dynomite_mp.workers.io.path.peer_questions cimport PeerQuestions, is_for_node
from dynomite_mp.workers.io.path.placing cimport (
    LEVEL_SHIFT, SPLIT, WITH_ERRAND, WITH_FAILOVER, WITH_FORCE, WITH_FORWARD, WITH_LEVEL, WITH_LOCAL_ONLY, WITH_TYPES,
    Place, Placing, place_init,
)
from dynomite_mp.workers.io.path.samples cimport count_for_sample, prepare_sample
from dynomite_mp.workers.io.path.worker_link cimport WorkerLink
from dynomite_mp.workers.io.path.other_workers cimport OtherWorkers
from dynomite_mp.workers.io.path.source_conn cimport ARGUMENTS_PER_WEIGHT, SourceConn
from dynomite_mp.workers.io.path.steps cimport Steps
from dynomite_mp.workers.io.path.store_forms cimport StoreForms, Typed
from dynomite_mp.workers.io.path.write_order cimport WriteOrder, order_bucket
from dynomite_mp.workers.links.conn cimport Conn
from dynomite_mp.workers.links.hooks cimport HOLD, PAUSE_BUDGET, REFUSED, TAKEN, DataPath
from dynomite_mp.workers.links.peer_out_conn cimport PeerOutConn
from dynomite_mp.workers.links.request cimport Request, Slot, queue_push, request_new, request_release

from dynomite_mp.membership.token import hash_kind


log = logging.getLogger("dynomite_mp.io")


cdef class PathSteps(Steps):
    """Routes each call of `Steps` to the later part of the path that implements it."""

    cdef int read_next(self, Request* request, const CommandRow* row, const char* p, size_t n, bint is_first) except -1:
        if self.path.owners.is_logged:
            return self.path.log.read_next(request, row, p, n, is_first)
        return self.path.owners.compat.read_next(request, row, p, n, is_first)

    cdef int from_worker(self, WorkerLink link, Request* request, const char* p, size_t n) except -1:
        return self.path.from_worker(link, request, p, n)

    cdef int begin_anew(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1:
        if self.path.owners.is_logged:
            return self.path.log.dispatch(request, row, p, n)
        return self.path.targets.dispatch(request, row, p, n)

    cdef int forward(self, SourceConn source, const char* p, RequestScan* scan, const CommandRow* row,
                     uint32_t flags) except -1:
        return self.path.forward(source, p, scan, row, flags)


cdef class RequestPath(DataPath):
    """The data plane of one io worker."""

    def __init__(self, schedule_turn, schedule_tick, SlabWriter slab, sessions, table, *, worker_index=0,
                 worker_count=1, datastore_connections=1, gather_bytes=None, data_store=0):
        super().__init__(schedule_turn, schedule_tick, slab, sessions, data_store)
        self.make_parts(worker_index, worker_count, datastore_connections)
        if gather_bytes is not None:
            self.gather_bytes = gather_bytes
        self.set_table(table, 1, ())

    def __cinit__(self, *args, **kwargs):
        buf_init(&self.inline_array)

    def __dealloc__(self):
        buf_free(&self.inline_array)

    cdef int make_parts(self, uint32_t worker_index, uint32_t worker_count, uint32_t datastore_connections) except -1:
        """Create the parts of the path. Each holds references to the earlier ones (steps)."""
        self.steps = PathSteps()
        self.order = WriteOrder()
        self.owners = Owners(worker_index, worker_count, datastore_connections)
        self.answers = Answers(self, self.order)
        self.forms = StoreForms(self, self.owners)
        self.targets = Targets(self, self.steps, self.order, self.owners, self.answers, self.forms)
        self.log = LogPath(self, self.owners, self.answers, self.targets)
        self.other_workers = OtherWorkers(self, self.steps, self.owners, self.answers)
        self.placing = Placing(self, self.owners)
        self.budgets = Budgets(self, self.order, self.owners)
        self.questions = PeerQuestions(self, self.answers)
        self.command_path = CommandPath(self, self.steps, self.owners, self.answers)
        self.steps.path = self
        return 0

    # ---- hooks of the connections, carried out by the parts

    cdef void stop_waiting(self, Conn source) noexcept:
        self.answers.stop_waiting(source)

    cdef int target_reply(self, Conn target, Slot* slot, const char* p, size_t n, bint is_error) except -1:
        return self.targets.target_reply(target, slot, p, n, is_error)

    cdef int target_expired(self, Conn target, Slot* slot, const char* p, size_t n) except -1:
        return self.targets.target_expired(target, slot, p, n)

    cdef int target_lost(self, Conn target, Slot* slot, const char* p, size_t n) except -1:
        return self.targets.target_lost(target, slot, p, n)

    cdef void target_sent(self, Conn target, uint64_t waited_ns) noexcept:
        self.targets.target_sent(target, waited_ns)

    cdef int heard_clock(self, Conn conn, uint64_t clock) except -1:
        return self.owners.compat.heard_clock(conn, clock)

    cdef size_t describe_reply(self, Request* request, char* data) noexcept:
        return self.describe_replies(request.reply_marks, request.group, 1, data)

    cdef size_t describe_run(self, uint64_t run, char* data) noexcept:
        return self.describe_replies(0, 0, run, data)

    cdef size_t describe_replies(self, uint8_t marks, uint8_t group, uint64_t run, char* data) noexcept:
        """Write the extension of a reply to `run` consecutive requests, and return its length."""
        cdef Extension extension
        memset(&extension, 0, sizeof(Extension))
        extension.clock = self.owners.compat.clock_reading()
        extension.flags = marks
        extension.protocol = 2 + group
        if run > 1:
            extension.fields = EXTENSION_RUN
            extension.run = <unsigned int>run
        return encode_extension(data, &extension)

    cdef size_t describe_write(self, Request* request, const char** data) noexcept:
        return self.owners.compat.describe_write(request, data)

    cdef int target_changed(self, Conn target) except -1:
        if isinstance(target, PeerOutConn) and not (<PeerOutConn>target).same_dc:
            return 0                                # it carries no requests of clients
        return self.targets.target_changed(target)

    def configure(self, *, hash_name, hash_tag, timeout_ms, peer_timeout_ms, peer_silence_ms, client_soft_bytes,
                  client_hard_bytes, datastore_bytes, peer_bytes, process_bytes, max_value_bytes=512 << 20,
                  owns_empty_tags=False, distinct_errors=False):
        """Apply the settings that may change while the worker runs."""
        self.owners.hash_kind = hash_kind(hash_name)
        self.owners.has_tag, self.owners.owns_empty_tags = bool(hash_tag), owns_empty_tags
        if hash_tag:
            self.owners.tag_open = <char><unsigned char>hash_tag[0]
            self.owners.tag_close = <char><unsigned char>hash_tag[1]
        self.timeout_ns = timeout_ms * MS
        self.owners.peer_timeout_ns = peer_timeout_ms * MS
        self.owners.peer_silence_ns = peer_silence_ms * MS
        self.client_soft_bytes = client_soft_bytes
        self.client_hard_bytes = client_hard_bytes
        self.datastore_bytes = datastore_bytes
        self.owners.peer_bytes = peer_bytes
        self.process_bytes = process_bytes
        self.has_distinct_errors = distinct_errors
        self.protocol.limit_values(max_value_bytes)

    @cython.final
    cdef CommandRow* lookup(self, const char* p, RequestScan* scan) noexcept:
        """Return the command table row of a request, or NULL with the error line in `answers.scratch`."""
        cdef CommandRow* row
        buf_clear(&self.answers.scratch)
        row = self.protocol.row_of(p, scan, &self.answers.scratch)
        if row == NULL:
            self.slab.add(self.cells.error_responses, 1)
        return row

    cdef int handle(self, Conn conn, const char* p, RequestScan* scan) except -1:
        """Answer or forward the complete request at p. After HOLD, nothing has happened and it stays in the input."""
        cdef ClientConn client = <ClientConn>conn
        cdef CommandRow* row
        cdef int taken
        if scan.is_inline:
            return self.handle_inline(client, p, scan)
        buf_clear(&self.answers.scratch)
        row = self.protocol.row_of(p, scan, &self.answers.scratch)
        if row == NULL:
            return self.command_path.handle_unknown(client, p, scan)
        client.last_command = row.id
        prepare_sample(self, p, scan, row, client.database)
        if client.is_attended or client.database or not row.is_plain:
            taken = self.command_path.handle(client, p, scan, row)
        else:
            taken = self.forward(client, p, scan, row,
                                 client.group | (client.write_level if row.access == ACCESS_WRITE
                                                 else client.read_level) << LEVEL_SHIFT)
        if taken != HOLD and not client.is_anonymous:
            count_for_sample(self)
        return taken

    cdef int handle_peer(self, Conn conn, const char* p, RequestScan* scan, bint is_forward,
                         const Extension* extension) except -1:
        """Answer or forward a peer's request, like `handle`."""
        cdef PeerInConn peer = <PeerInConn>conn
        cdef CommandRow* row
        cdef uint32_t flags
        self.slab.add_one(self.cells.dnode_requests, self.cells.dnode_request_bytes, scan.pos)
        if is_for_node(p, scan):
            if scan.argc >= 3 and arg_is(p, &scan.args[1], b"log"):
                return self.log.take_frame(peer, b"".join(self.protocol.arguments(p, scan)[2:]), True)
            return self.questions.serve(peer, p, scan)
        row = self.lookup(p, scan)
        if row == NULL:
            return self.answers.answer_scratch(peer)
        if row.routing == ROUTING_REFUSED:
            return self.answers.refuse(peer, row.refuse_code)
        if row.routing == ROUTING_ANSWERED and row.local_code < LOCAL_ALL_NODES:
            if row.local_code == LOCAL_PING:
                return self.answers.answer(peer, self.protocol.pong, self.protocol.pong_len)
            return self.answers.refuse(peer, E_SEVERAL_NODES)
        flags = peer.group | (WITH_FORWARD if is_forward else WITH_LOCAL_ONLY)
        if extension != NULL and (extension.flags or extension.fields):
            return self.owners.compat.from_peer(peer, p, scan, row, flags, extension)
        return self.forward(peer, p, scan, row, flags)

    @cython.final
    cdef int forward(self, SourceConn source, const char* p, RequestScan* scan, const CommandRow* row,
                     uint32_t flags) except -1:
        """Hand the original bytes to the owners of the key, or to the io worker that serves it."""
        cdef Place place
        cdef int code, taken
        cdef Request* request
        cdef RequestScan rewritten
        cdef const char* instead
        if self.answers.gate and row.key_kind != KEYS_NONE and not flags & WITH_LOCAL_ONLY:
            return self.answers.stop_at_gate(source)
        code = self.protocol.refusal(p, scan, row) if row.options else 0
        if code:
            return self.answers.refuse(source, <uint16_t>code)
        if row.access == ACCESS_WRITE:
            taken = self.owners.compat.admit_write(flags)
            if taken != TAKEN:
                return self.answers.hold(source, 0, False) if taken == HOLD else self.answers.refuse(source, E_STATE)
            instead = self.owners.compat.rewrite(p, scan, row, flags, &rewritten)
            if instead != NULL:
                p, scan = instead, &rewritten
        place_init(&place, self.owners.worker_index, flags)
        code = self.placing.place(p, scan, row, &place) if row.key_kind != KEYS_NONE else 0
        if code > 0:
            return self.answers.refuse(source, <uint16_t>code)
        if code == SPLIT and row.access == ACCESS_WRITE and not self.order.may_go(
                source.group, 0, True, self.answers.rerunning):
            return self.answers.hold(source, 0, True)
        if row.key_kind != KEYS_NONE and (place.conflict == CONFLICT_LEADER or source.leader_tail > source.queue.head):
            if not self.log.order(source, row, &place, code == SPLIT, p, scan.pos):
                return self.answers.hold(source, 0, False)
        request = self.admit(source, row, scan.pos)
        if request == NULL:
            return self.answers.refuse(source, E_NO_MEMORY)
        request.weight = 1 + scan.argc // ARGUMENTS_PER_WEIGHT
        source.in_flight_weight += request.weight
        if code == SPLIT:
            taken = self.split(request, p, scan, row, flags)
        else:
            taken = self.send_on(request, row, &place, p, scan.pos)
        if taken == HOLD:
            source.in_flight_bytes -= request.size  # as if it had never been read
            source.in_flight_weight -= request.weight
            source.queue.tail -= 1
            request_release(request)
            return self.answers.hold(source, order_bucket(place.token),
                                     row.access == ACCESS_WRITE and place.worker == self.owners.worker_index)
        if place.conflict == CONFLICT_LEADER:
            self.log.note_order(source, row, &place, code == SPLIT, p, scan.pos)
        self.count_request(row, scan.pos)
        if source.in_flight_bytes > self.client_soft_bytes:
            self.slab.add(self.cells.pauses, 1)
            source.set_pause(PAUSE_BUDGET)
        elif source.in_flight_weight >= source.window and not source.frames_replies:
            # A round trip to another datacenter must not count as a late reply.
            source.timely_ns = self.owners.peer_silence_ns // (1 if self.owners.table.has_remote else 4)
            source.set_pause(PAUSE_BUDGET)
        return TAKEN

    @cython.final
    cdef Request* admit(self, SourceConn source, const CommandRow* row, size_t size) noexcept:
        """Append a new request to the source's queue and return it, or NULL if memory is out."""
        cdef Request* request = request_new()
        if request == NULL or queue_push(&source.queue, request) < 0:
            return NULL
        request.client = <void*>source
        request.origin_id = source.frame_id
        request.started_ns = self.now_ns
        request.size = min(size, <size_t>UINT32_MAX)
        request.command = row.id
        request.klass = row.klass
        request.refs = 1
        source.in_flight_bytes += request.size
        return request

    @cython.final
    cdef int send_on(self, Request* request, const CommandRow* row, const Place* place,
                     const char* p, size_t n) except -1:
        """Send a request to its key's owners, or to the io worker that serves it. Return TAKEN, HOLD or REFUSED."""
        request.token = place.token
        request.is_wide = place.is_wide
        request.group = place.flags & WITH_TYPES
        request.level = (place.flags & WITH_LEVEL) >> LEVEL_SHIFT
        request.is_local_only = (place.flags & WITH_LOCAL_ONLY) != 0
        request.is_forwarded = (place.flags & WITH_FORWARD) != 0
        request.is_forced = (place.flags & WITH_FORCE) != 0
        request.is_errand = (place.flags & WITH_ERRAND) != 0
        request.is_failed_over = (place.flags & WITH_FAILOVER) != 0
        request.conflict = place.conflict
        if self.owners.compat.incoming != NULL:
            self.owners.compat.adopt(request)
        if place.worker != self.owners.worker_index:
            return self.other_workers.send(request, place, p, n)
        if not (self.owners.table.is_node_rack or request.is_local_only or row.key_kind == KEYS_NONE) and (
                self.owners.table.owner(self.owners.table.my_rack, place.token) != self.owners.table.local_node):
            self.slab.add(self.cells.forwarded, 1)
        if self.owners.is_logged and row.key_kind != KEYS_NONE and not place.is_unowned:
            return self.log.dispatch(request, row, p, n)
        return self.targets.dispatch(request, row, p, n)

    @cython.final
    cdef int split(self, Request* whole, const char* p, RequestScan* scan, const CommandRow* row,
                   uint32_t flags) except -1:
        """Split a request into one part for each set of owners. `SplitRequest` merges their replies."""
        cdef SplitRequest fragments = self.protocol.split()
        cdef Request* part
        cdef Place place
        cdef RequestScan inner
        cdef const char* q
        cdef size_t n
        cdef int i
        if fragments.build(p, scan, row, self.placing.groups, self.placing.group_count) < 0:
            self.answers.fail(whole, E_NO_MEMORY)
            return REFUSED
        Py_INCREF(fragments)
        whole.fragments = <void*>fragments
        whole.refs += 1                             # parts may fail, and so complete it, while others are being sent
        self.slab.add(self.cells.fragments, fragments.parts)
        for i in range(fragments.parts):
            part = request_new()
            if part == NULL:
                self.answers.fail(whole, E_NO_MEMORY)
                break
            part.parent = whole
            whole.refs += 1
            part.refs = 1
            part.part = <uint16_t>i
            part.started_ns = whole.started_ns
            part.command = row.id
            part.klass = row.klass
            fragments.part(i, &q, &n)
            memset(&inner, 0, sizeof(RequestScan))
            self.protocol.next_request(q, n, &inner)
            place_init(&place, self.owners.worker_index, flags)
            place.is_wide = True
            self.placing.place(q, &inner, row, &place)
            self.send_on(part, row, &place, q, n)
            request_release(part)
        request_release(whole)
        return TAKEN

    cdef int handle_inline(self, ClientConn client, const char* p, RequestScan* scan) except -1:
        """Handle an inline command or a memcached request as the equivalent array of arguments."""
        cdef RequestScan whole
        buf_clear(&self.inline_array)
        request_scan_reset(&whole)
        if self.protocol.line(p, scan, &self.inline_array, &whole) == 0:
            return self.answers.refuse(client, E_NO_MEMORY)
        if whole.argc == 0 and self.protocol.next_request(
                buf_ptr(&self.inline_array), buf_len(&self.inline_array), &whole) != FRAME_OK:
            return self.protocol_error(client, whole.error_code)
        self.forms.typed = Typed(buf_ptr(&self.inline_array), &whole, p, scan.pos if scan.is_verbatim else 0)
        try:
            return self.handle(client, buf_ptr(&self.inline_array), &whole)
        finally:
            self.forms.typed.array = NULL
            buf_forget(&self.inline_array)

    cdef int protocol_error(self, Conn conn, uint16_t code) except -1:
        """Send the error and close the connection, because no further input can be parsed."""
        cdef ClientConn client = <ClientConn>conn
        self.slab.add(self.cells.protocol_errors, 1)
        self.answers.refuse_begin()
        self.protocol.append_broken(&self.answers.scratch, code, &client.scan)
        self.answers.answer_scratch(client)
        client.is_lingering = True
        client.finish()
        return 0

    cdef void peer_opened(self, Conn conn, int change) noexcept:
        self.peer_clients += change
        self.slab.put(self.cells.dnode_clients, self.peer_clients)

    cdef int peer_log(self, Conn conn, bytes frame, bint wants_reply) except -1:
        self.slab.add_one(self.cells.dnode_requests, self.cells.dnode_request_bytes, len(frame))
        return self.log.take_frame(<PeerInConn>conn, frame, wants_reply)

    cdef int peer_gossip(self, Conn conn, const char* p, size_t n) except -1:
        if self.on_gossip_text is not None:
            self.on_gossip_text((<PeerInConn>conn).address, p[:n])
        return 0

    cdef void target_mismatch(self, Conn target) noexcept:
        self.slab.add(self.cells.peer_mismatches, 1)

    @cython.final
    cdef void count_request(self, const CommandRow* row, size_t n) noexcept:
        self.slab.add_one(self.cells.write_requests if row.access == ACCESS_WRITE else self.cells.read_requests,
                          self.cells.request_bytes, n)
        self.slab.count_command(row.id)
        if row.access == ACCESS_WRITE:
            self.slab.observe(self.cells.payload_size, n)

    cdef bint awaits_events(self) noexcept:
        """Return whether a request may be in flight, and no task is waiting for the event loop."""
        return self.ticking and (<DataPath>self).turns >= self.command_path.busy_turn

    cdef int awaited_fd(self) noexcept:
        cdef DatastoreConn store = <DatastoreConn>self.owners.datastores[0]
        return store.fd if self.owners.datastore_count == 1 and store is not None and store.owes_line() else -1

    cdef int before_flush(self) except -1:
        if self.other_workers.is_open:
            self.other_workers.serve()
        if self.answers.held:
            self.answers.rerun_held()
        while self.log.is_due:
            self.log.act()
            if self.answers.held:                   # the log's replies may have freed them
                self.answers.rerun_held()
        if self.command_path.deferred:
            self.command_path.start_deferred()
        return 0

    cdef int after_flush_turn(self) except -1:
        if self.owners.worker_count > 1:
            self.other_workers.ring_doorbells()
        self.owners.compat.end_turn()
        return 0

    cdef int from_worker(self, WorkerLink link, Request* request, const char* p, size_t n) except -1:
        """Handle a request that another io worker has read. Its reply goes back over the ring buffer."""
        cdef RequestScan scan
        cdef CommandRow* row
        cdef Place place
        cdef int code, taken
        memset(&scan, 0, sizeof(RequestScan))
        if self.protocol.next_request(p, n, &scan) != FRAME_OK:
            raise ValueError(f"io worker {link.peer_index} sent a request that is none")
        row = self.lookup(p, &scan)
        if row == NULL:
            raise ValueError(f"io worker {link.peer_index} sent a command that is none")
        request.started_ns = self.now_ns
        request.command = row.id
        request.klass = row.klass
        place_init(&place, self.owners.worker_index, link.flags)
        code = self.placing.place(p, &scan, row, &place)
        place.worker = self.owners.worker_index
        if self.answers.gate and row.key_kind != KEYS_NONE and not place.flags & WITH_LOCAL_ONLY:
            if self.answers.gate < 0:
                return HOLD
            code = self.answers.gate
        taken = self.owners.compat.admit_write(link.flags) if row.access == ACCESS_WRITE else TAKEN
        if taken == HOLD:
            return HOLD
        if taken == REFUSED:
            self.answers.fail(request, E_STATE)
        elif code > 0 and row.key_kind != KEYS_NONE and (self.owners.is_logged or self.answers.gate):
            self.answers.fail(request, <uint16_t>code)
            taken = REFUSED
        elif code == SPLIT and self.owners.is_logged:   # the other worker has used an earlier cluster map
            taken = self.split(request, p, &scan, row, link.flags)
        else:
            taken = self.send_on(request, row, &place, p, n)
        if taken != HOLD:
            self.slab.add(self.cells.worker_received, 1)
            request_release(request)                # only the references of slots, if any, remain
        return taken

    def tick(self):
        """Check the deadlines, every 10 ms while something is in flight. Return whether another tick is needed."""
        cdef DatastoreConn store
        cdef PeerOutConn peer
        cdef ClientConn client
        # With no replica to fail over to, a datastore counts as unresponsive only when its requests expire.
        cdef uint64_t store_silence_ns = (
            self.timeout_ns if self.owners.table.racks == 1 else self.owners.peer_silence_ns)
        self.read_clock()
        for item in self.owners.datastores:
            if item is not None:
                store = <DatastoreConn>item
                store.expire(self.timeout_ns)
                if not self.holds_writes and store.watch_silence(store_silence_ns):
                    self.slab.add(self.cells.store_ejects, 1)
                    self.targets.target_silent(store)
        if self.command_path.dispatcher is not None and self.command_path.is_store_slow():
            self.command_path.dispatcher.on_slow_store()
        for item in self.owners.peers:
            if item is not None:
                peer = <PeerOutConn>item
                peer.expire(self.owners.peer_timeout_ns)
                if peer.watch_silence(self.owners.peer_silence_ns):
                    self.slab.add(self.cells.peer_ejects, 1)
                    self.targets.target_silent(peer)
        is_awaited = self.owners.compat.tick()
        if (self.owners.worker_count > 1 and not (self.owners.is_logged or self.owners.table.has_replicas)
                and self.now_ns >= self.awake_ns + self.owners.peer_silence_ns):
            self.other_workers.read_here()
        if self.now_ns >= self.awake_ns + self.timeout_ns:  # deadlines restart after a pause of this process
            self.other_workers.expire()
        if self.lingering:
            for client in self.lingering:
                if client.fd >= 0 and self.now_ns > client.linger_until_ns:
                    client.close_now(0)
            self.lingering = [c for c in self.lingering if (<ClientConn>c).fd >= 0]
        if self.answers.held or self.owners.worker_count > 1:
            self.want_turn()
        self.ticking = bool(self.log.tick() or self.in_flight or self.answers.held or self.lingering or is_awaited)
        return self.ticking

    def accept(self, fd, address):
        """Create the connection for an accepted client socket."""
        return ClientConn(self, fd, address, self.sessions.read_consistency, self.sessions.write_consistency)

    def accept_peer(self, fd, address, keys):
        """Create the connection for an accepted peer socket. `keys` decrypts its frames."""
        return PeerInConn(self, fd, address, keys)

    def set_gossip_text(self, on_gossip_text):
        """Set the callback that gets (address, text) for gossip from Netflix Dynomite nodes."""
        self.on_gossip_text = on_gossip_text

    def set_table(self, table, int peer_count, conns):
        """Switch to a new route table. `conns` are the PeerOutConn to keep, each with its `node` already updated."""
        self.owners.set_table(table, peer_count, conns)
