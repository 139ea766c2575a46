"""Connects the request path to the dispatcher, for client requests that do not simply go to their key's owner.

    handle --> commands.dispatcher.attend --> None     follow the command table: refuse, answer from the session or send
                                              bytes    the reply
                                              Instead  send another request in its place
                                              Later    a task computes the reply, with requests of its own (ask)

This module knows no individual command.

Invariants:
- a task starts after the client's earlier requests are answered, and later requests start after the task has ended. A
  task with `may_overlap` holds up no later request, and does not wait for other such tasks;
- turns do not linger while a task may be waiting for the event loop.
"""

from libc.stdint cimport UINT32_MAX, uint32_t, uint64_t

from dynomite_mp.membership.route cimport LEVEL_ONE, LEVEL_QUORUM
from dynomite_mp.protocol.buffer cimport buf_clear, buf_free, buf_init, buf_len, buf_ptr
from dynomite_mp.protocol.command_lookup cimport (
    ACCESS_WRITE, CONFLICT_LEADER, CONFLICT_OVERWRITE, CONFLICT_WHOLE, KEYS_NONE, LOCAL_DISPATCHER, LOCAL_HELLO,
    LOCAL_PING, LOCAL_RESET, ROUTING_ANSWERED, ROUTING_REFUSED, SESSION_DISPATCHER,
)
from dynomite_mp.protocol.frames cimport FRAME_OK, request_scan_reset
from dynomite_mp.workers.io.path.codes cimport E_OLDER_NODES, E_TOO_LARGE
from dynomite_mp.workers.io.path.placing cimport LEVEL_SHIFT
from dynomite_mp.workers.io.path.samples cimport time_command
from dynomite_mp.workers.links.hooks cimport GROUP_BASIC, GROUP_TYPED, HOLD, PAUSE_AWAITED, TAKEN
from dynomite_mp.workers.links.request cimport (
    REQUEST_WAITING, SLOT_PART, Slot, queue_len, queue_push, request_new, request_of, request_release, slots_at,
)
from dynomite_mp.workers.links.target_conn cimport TargetConn, oldest_asked

from dynomite_mp.enums import NodeState

cdef enum:
    BUSY_TURNS = 8                  # more than the longest chain of callbacks between a reply and the next request
    OVERLAP_MOST = 1024             # requests of one client
    SLOW_STORE_NS = 50000000
    UNANSWERED_MOST = 256           # per datastore connection; the request that blocks it is among the oldest
    UNANSWERED_BYTES = 1048576


cdef class CommandPath:
    def __cinit__(self, DataPath path, Steps steps, Owners owners, Answers answers):
        self.path = path
        self.protocol = path.protocol
        self.steps = steps
        self.owners = owners
        self.answers = answers
        self.askers, self.deferred, self.plain_scripts = set(), {}, {}
        buf_init(&self.addressed)

    def __dealloc__(self):
        buf_free(&self.addressed)

    cdef int handle(self, ClientConn client, const char* p, RequestScan* scan, const CommandRow* row) except -1:
        cdef int taken
        if not self.is_told(client):
            return self.route(client, p, scan, row)
        session, words = self.session_of(client), self.protocol.arguments(p, scan)
        taken = self.route(client, p, scan, row)
        if taken != HOLD:
            self.dispatcher.taken(session, row.id, words)
        return taken

    cdef int handle_unknown(self, ClientConn client, const char* p, RequestScan* scan) except -1:
        """Handle a request that fits no row of the command table. `answers.scratch` holds the error."""
        refusal = buf_ptr(&self.answers.scratch)[:buf_len(&self.answers.scratch)]
        if self.dispatcher is None:
            self.count_error()
            return self.answers.answer_scratch(client)
        session, words = self.session_of(client), self.protocol.arguments(p, scan)
        taken = self.take_verdict(client, self.dispatcher.attend_unknown(session, words, refusal), scan.pos)
        if taken != HOLD and self.is_told(client):
            self.dispatcher.taken(session, 0, words)
        return taken

    cdef bint is_told(self, ClientConn client) except -1:
        """Return whether the dispatcher is told when this client's requests are accepted."""
        return self.attends_all or (client.is_attended and client.session.tracking is not None)

    def count_error(self):
        self.path.slab.add(self.path.cells.error_responses, 1)

    cdef object plain_script(self, ClientConn client, const char* p, const RequestScan* scan, const CommandRow* row):
        """Return the request's value in `plain_scripts`, or None."""
        cdef dict known = self.plain_scripts.get(client)
        if known is None or client.is_attended or scan.argc < 4 or p[scan.args[2].off] == c'0':
            return None
        return known.get((client.database, row.id, p[scan.args[1].off:scan.args[1].off + scan.args[1].len]))

    cdef int route(self, ClientConn client, const char* p, RequestScan* scan, const CommandRow* row) except -1:
        cdef int taken
        if row.routing == ROUTING_REFUSED and self.protocol.error_closes(row.refuse_code):
            return self.path.protocol_error(client, row.refuse_code)
        if row.local_code in (LOCAL_HELLO, LOCAL_RESET) and queue_len(&client.queue):
            return self.answers.hold(client, 0, False)  # replies awaited belong to the old protocol
        if row.session == SESSION_DISPATCHER and (head := self.plain_script(client, p, scan, row)) is not None:
            if not head:
                return self.send(client, p, scan, row, client.database)
            rest = p[scan.args[1].off + scan.args[1].len + 2:scan.pos]
            return self.send_bytes(client, b"*%d\r\n%b%b" % (scan.argc, head, rest), client.database)
        if self.dispatcher is not None and (
                client.is_attended or row.session == SESSION_DISPATCHER or row.routing == ROUTING_REFUSED):
            verdict = self.dispatcher.attend(self.session_of(client), row.id, self.protocol.arguments(p, scan))
            if verdict is not None:
                taken = self.take_verdict(client, verdict, scan.pos)
                if taken != HOLD and row.local_code == LOCAL_DISPATCHER:
                    self.path.slab.count_command(row.id)
                return taken
        if row.routing == ROUTING_REFUSED:
            return self.answers.refuse(client, row.refuse_code)
        if row.routing != ROUTING_ANSWERED or row.local_code > LOCAL_DISPATCHER:
            return self.send(client, p, scan, row, client.database)
        if row.local_code == LOCAL_PING and scan.argc == 1:
            self.path.slab.add(self.path.cells.local_requests, 1)
            return self.answers.answer(client, self.protocol.pong, self.protocol.pong_len)
        return self.answer(client, self.path.sessions.answer(
            self.session_of(client), row.local_code, self.protocol.arguments(p, scan)))

    cdef int take_verdict(self, ClientConn client, verdict, size_t size) except -1:
        cdef OwedReply owed
        if isinstance(verdict, bytes):
            return self.answer(client, verdict)
        if hasattr(verdict, "request"):
            return self.send_instead(client, verdict)
        cdef bint is_deferred = queue_len(&client.queue) and client.overlap_tail != client.queue.tail
        if queue_len(&client.queue) and not (
                verdict.may_overlap and queue_len(&client.queue) < OVERLAP_MOST
                and client.in_flight_bytes < self.path.client_soft_bytes):
            verdict.task.close()
            return self.answers.hold(client, 0, False)
        owed = self.owe(client, size)
        client.in_flight_bytes += owed.request.size
        if verdict.may_overlap:
            owed.request.conflict = CONFLICT_LEADER   # it is no read, for which a later write would have to wait
            if is_deferred:
                owed.task, owed.position = verdict.task, client.queue.tail - 1
                self.deferred.setdefault(client, []).append(owed)
                return TAKEN
            client.overlap_tail = client.queue.tail
        else:
            client.pause_bits |= PAUSE_AWAITED
            client.resume()                         # it may have been held
        if verdict.is_prompt:
            self.start_promptly(verdict.task, owed.give)
        else:
            self.dispatcher.start(verdict.task, owed.give)
        return TAKEN

    cdef OwedReply owe(self, ClientConn client, size_t size):
        cdef OwedReply owed = OwedReply.__new__(OwedReply)
        owed.command_path, owed.client, owed.request = self, client, request_new()
        if owed.request == NULL or queue_push(&client.queue, owed.request) < 0:
            raise MemoryError
        owed.request.client = <void*>client
        owed.request.refs = 2
        owed.request.size = min(size, <size_t>UINT32_MAX)
        owed.request.command, owed.request.started_ns = client.last_command, self.path.now_ns
        return owed

    cdef int send_instead(self, ClientConn client, verdict) except -1:
        cdef uint64_t position = client.queue.tail
        cdef int taken
        client.is_script = verdict.is_script
        taken = self.send_bytes(client, verdict.request, client.database)
        client.is_script = False
        if taken == HOLD:
            return HOLD
        if verdict.then is not None and client.queue.head <= position < client.queue.tail:
            self.divert_reply(client, verdict.then)
            if verdict.holds_key:
                hold_key(client)
        if verdict.when_taken is not None:
            verdict.when_taken()
            self.follow(client)
        return taken

    cdef int divert_reply(self, ClientConn client, then) except -1:
        """Give the reply to the client's last request to a task, which takes its place in the queue.

        An Asker takes over the request, so that the task runs even if the client has gone.
        """
        cdef Request* request = client.queue.items[(client.queue.tail - 1) & client.queue.mask]
        cdef Asker asker
        cdef OwedReply owed
        if request.state != REQUEST_WAITING:        # this node has refused it
            return 0
        asker = Asker.__new__(Asker)
        asker.path = asker.poll = self.path
        asker.command_path, asker.asking = self, client.session
        asker.future = self.dispatcher.context.loop.create_future()
        asker.is_inner = asker.frames_replies = True
        asker.in_flight_bytes, asker.in_flight_weight = request.size, request.weight
        if queue_push(&asker.queue, request) < 0:
            raise MemoryError
        self.askers.add(asker)
        request.client = <void*>asker
        client.queue.tail -= 1
        owed = self.owe(client, request.size)
        owed.request.weight, owed.request.token, owed.request.conflict = request.weight, request.token, request.conflict
        owed.task, owed.awaited, owed.position = then, asker.future, client.queue.tail - 1
        self.deferred.setdefault(client, []).append(owed)
        return 0

    cdef int start_deferred(self) except -1:
        """Start the tasks whose clients have the replies to all earlier requests, apart from those of such tasks."""
        cdef ClientConn client
        cdef OwedReply owed
        cdef list waiting
        cdef uint64_t at
        cdef Py_ssize_t started
        for client, waiting in list(self.deferred.items()):
            at, started = max(client.queue.head, (<OwedReply>waiting[0]).checked), 0
            for owed in waiting:
                while at < owed.position and client.queue.items[at & client.queue.mask].state != REQUEST_WAITING:
                    at += 1
                if at < owed.position or not (owed.awaited is None or owed.awaited.done()):
                    owed.checked = at
                    break
                task, owed.task = owed.task, None
                self.dispatcher.start(task if owed.awaited is None else task(owed.awaited.result()), owed.give)
                at, started = max(at, owed.position + 1), started + 1
            del waiting[:started]
            if not waiting:
                del self.deferred[client]
        return 0

    cdef int start_promptly(self, task, give) except -1:
        cdef list askers = []
        self.prompt_askers = askers
        try:
            self.dispatcher.context.start_promptly(task, give)
        finally:
            self.prompt_askers = None
        for asker in askers:
            self.path.guarded_feed(<Asker>asker)
        return 0

    cdef int answer(self, ClientConn client, bytes reply) except -1:
        self.path.slab.add(self.path.cells.local_requests, 1)
        self.answers.answer(client, reply, len(reply))
        self.follow(client)
        return TAKEN

    cdef int send_bytes(self, SourceConn source, bytes request, int database) except -1:
        cdef RequestScan scan
        cdef const CommandRow* row
        request_scan_reset(&scan)
        if self.protocol.next_request(request, len(request), &scan) != FRAME_OK:
            return self.answers.refuse(source, E_TOO_LARGE)
        buf_clear(&self.answers.scratch)
        row = self.protocol.row_of(request, &scan, &self.answers.scratch)
        if row == NULL:
            return self.answers.answer_scratch(source)
        return self.send(source, request, &scan, row, database)

    cdef int send(self, SourceConn source, const char* p, RequestScan* scan, const CommandRow* row,
                  int database) except -1:
        cdef RequestScan addressed
        cdef uint32_t level = source.write_level if row.access == ACCESS_WRITE else source.read_level
        if database and row.key_kind != KEYS_NONE:
            if self.has_older_nodes:
                return self.answers.refuse(source, E_OLDER_NODES)
            if row.conflict == CONFLICT_OVERWRITE and level == LEVEL_ONE and self.owners.is_logged:
                store = self.owners.datastores[0]
                if store is not None and not store.has_databases:   # the outbox would acknowledge a write that fails
                    level = LEVEL_QUORUM
            buf_clear(&self.addressed)
            self.protocol.in_database(p, scan, row, database, &self.addressed)
            p, scan = buf_ptr(&self.addressed), &addressed
            request_scan_reset(scan)
            if self.protocol.next_request(p, buf_len(&self.addressed), scan) != FRAME_OK:
                return self.answers.refuse(source, E_TOO_LARGE)
        return self.steps.forward(source, p, scan, row, source.group | level << LEVEL_SHIFT)

    cpdef int follow(self, ClientConn client) except -1:
        """Copy the session state that the path needs into the connection."""
        session = client.session
        client.group = GROUP_TYPED if session.protocol == 3 else GROUP_BASIC
        client.read_level = session.read_consistency
        client.write_level = session.write_consistency
        client.database = session.database
        client.is_attended = self.attends_all or session.is_attended
        client.is_anonymous = session.user is None
        if session.is_closing:
            client.finish()
        return 0

    cpdef object session_of(self, ClientConn client):
        if client.session is None:
            client.session = self.path.sessions.open(client.address, client.read_level, client.write_level, client)
            self.follow(client)
        return client.session

    def receive(self, ClientConn client):
        guest = self.path.sessions.guest
        if self.attends_all or guest is None or not guest.may_all:
            self.session_of(client)                 # without a session, its requests would bypass the dispatcher

    def open_sessions(self):
        return [self.session_of(conn) for conn in self.path.connections() if isinstance(conn, ClientConn)]

    def follow_all(self):
        for session in self.open_sessions():
            (<ClientConn?>session.conn).is_attended = self.attends_all or session.is_attended

    cpdef int make_way(self) except -1:
        self.busy_turn = self.path.turns + BUSY_TURNS
        return 0

    def ask(self, bytes request, int database, session, future):
        cdef Asker asker = Asker.__new__(Asker)
        asker.path = asker.poll = self.path
        asker.command_path, asker.request, asker.database, asker.future = self, request, database, future
        asker.is_inner = asker.frames_replies = True    # so each reply passes emit
        if session is not None:
            asker.asking = session
            asker.group = GROUP_TYPED if session.protocol == 3 else GROUP_BASIC
            asker.read_level, asker.write_level = session.read_consistency, session.write_consistency
        self.askers.add(asker)
        if self.prompt_askers is not None:
            self.prompt_askers.append(asker)
            return
        self.answers.hold(asker, 0, False)          # it starts in a turn, which reads the clock first
        self.make_way()
        self.path.want_turn()

    def push(self, ClientConn client, bytes message):
        if client.fd >= 0:
            self.answers.answer(client, message, len(message))

    def group_of(self, bytes key):
        cdef uint32_t token = 0
        self.owners.token(key, len(key), &token)
        return self.owners.table.signature(token, True) * self.owners.worker_count + self.owners.worker_of(token)

    def leads(self, bytes key):
        cdef uint32_t token = 0
        self.owners.token(key, len(key), &token)
        if self.owners.is_logged:
            return self.log is not None and self.log.leads(key, token)
        return self.owners.table.racks == 1 or self.owners.compat.executes(token)

    @property
    def is_logged(self):
        return self.owners.is_logged

    @property
    def is_first_worker(self):
        return self.owners.worker_index == 0

    def lagging(self, uint64_t ago_ns):
        cdef uint64_t now_ns = self.path.read_clock()
        cdef uint64_t then_ns = now_ns - min(ago_ns, now_ns)
        found = set(self.owners.compat.stale_peers())
        for peer in self.owners.peers:
            if oldest_asked([peer], now_ns + 1) <= then_ns:
                found.add(self.owners.address_of(peer))
        if oldest_asked(self.owners.datastores, now_ns + 1) <= then_ns or not (
                self.is_whole() and self.owners.datastores[0] is not None):
            found.add(self.owners.table.addresses[self.owners.table.local_node])
        return found

    cpdef bint is_store_slow(self) except -1:
        for store in self.owners.datastores:
            if store is not None and (<TargetConn>store).has_paused(SLOW_STORE_NS):
                return True
        for _, waited_ns in self.log.unanswered() if self.log is not None else ():
            if waited_ns > SLOW_STORE_NS:
                return True
        return False

    def unanswered(self):
        cdef TargetConn store
        cdef Slot* slot
        cdef uint64_t position, now_ns = self.path.read_clock()
        cdef size_t at
        found = []
        for store in self.owners.datastores:
            if store is None or store.fd < 0:
                continue
            at, parts = 0, []
            for position in range(store.slots.head, min(store.slots.tail, store.slots.head + UNANSWERED_MOST)):
                slot = slots_at(&store.slots, position)
                if at + slot.size > min(store.kept, <size_t>UNANSWERED_BYTES):
                    break
                parts.append(buf_ptr(&store.outbuf)[at:at + slot.size])
                at += slot.size
                if slot.kind < SLOT_PART:
                    session = self.asked_by(request_of(slot))
                    found += [(part, session, now_ns - slot.queued_ns) for part in parts]
                    parts = []
        return found

    cdef object asked_by(self, const Request* request):
        if request != NULL and request.parent != NULL:
            request = request.parent
        if request == NULL or request.state != REQUEST_WAITING or request.client == NULL or request.worker:
            return None
        return self.session_behind(<object>request.client)

    def session_behind(self, source):
        if isinstance(source, Asker):
            return (<Asker>source).asking
        return self.session_of(source) if isinstance(source, ClientConn) and (<ClientConn>source).fd >= 0 else None

    @property
    def reads_elsewhere(self):
        return self.owners.reads_elsewhere

    def is_whole(self):
        return self.owners.node_state == NodeState.NORMAL and not (self.owners.is_logged or self.owners.is_catching_up)


cdef void hold_key(ClientConn client) noexcept:
    """Make later reads and writes of its key wait for the client's last request (SourceConn.may_follow)."""
    client.queue.items[(client.queue.tail - 1) & client.queue.mask].conflict = CONFLICT_WHOLE
    client.follow(False)
    client.leader_run, client.stream = client.queue.tail, min(client.stream, -1)


cdef class Asker(SourceConn):
    """The source of one request of a task."""

    cdef int feed(self) except -1:
        return self.command_path.send_bytes(self, self.request, self.database)

    cdef int emit(self, Request* request, const char* p, size_t n) except -1:
        self.poll.graveyard.append(self)            # keeps it alive, because the caller holds no reference
        self.command_path.askers.discard(self)
        if not self.future.done():
            self.future.set_result(p[:n])
        return self.command_path.make_way()


cdef class OwedReply:
    """Reserves the position of a task's reply in its client's queue."""

    def __dealloc__(self):
        if self.request != NULL:
            request_release(self.request)

    def give(self, bytes reply):
        if self.request.state != REQUEST_WAITING:   # the client has gone
            return
        self.command_path.path.read_clock()
        time_command(self.command_path.path.slab, self.request.command,
                     self.command_path.path.now_ns - self.request.started_ns)
        self.client.deliver(self.request, reply, len(reply))
        self.command_path.follow(self.client)
        if self.client.is_finishing and not self.client.is_half_closed:
            buf_clear(&self.client.inbuf)           # input after the request that closes it is ignored
        self.client.clear_pause(PAUSE_AWAITED)
