"""Completes requests with a reply or an error, and holds sources whose next request must wait.

This is step (h) of the diagram in request_path. A request is completed once, whatever its replicas send later. The
reply goes to the client or peer that asked, to the io worker that the request came from, or to the split request that
it is a part of. outcomes decides which replica's reply is used.

Invariants:
- `complete` and `fail` do nothing for a request that has been answered;
- a held source (its next request waits for a condition) is not read. Held sources are retried at the end of every turn,
  oldest first.
"""

from libc.stdint cimport uint16_t, uint32_t
from libc.stdlib cimport malloc
from libc.string cimport memcpy

from dynomite_mp.protocol.buffer cimport buf_clear, buf_free, buf_init, buf_len, buf_ptr
from dynomite_mp.protocol.command_lookup cimport CLASS_NONE
from dynomite_mp.protocol.split_request cimport SplitRequest
from dynomite_mp.workers.io.path.codes cimport E_DATASTORE_TIMEOUT, E_PEER_LOST, E_PEER_TIMEOUT, E_UNKNOWN
from dynomite_mp.workers.io.path.samples cimport time_command
from dynomite_mp.workers.io.path.worker_link cimport WorkerLink
from dynomite_mp.workers.io.path.source_conn cimport SourceConn
from dynomite_mp.workers.io.path.write_order cimport WriteOrder
from dynomite_mp.workers.links.conn cimport Conn
from dynomite_mp.workers.links.hooks cimport HOLD, PAUSE_HELD, TAKEN, DataPath
from dynomite_mp.workers.links.request cimport (
    REQUEST_ANSWERED, REQUEST_DONE, REQUEST_WAITING, Request, queue_len, queue_push, request_new,
)


cdef class Answers:
    def __cinit__(self, DataPath path, WriteOrder order):
        self.path = path
        self.protocol = path.protocol
        self.order = order
        self.held = []
        self.worker_links = []
        buf_init(&self.scratch)
        buf_init(&self.merged)

    def __dealloc__(self):
        buf_free(&self.scratch)
        buf_free(&self.merged)

    cdef int complete(self, Request* request, const char* p, size_t n) except -1:
        """Deliver the reply to a request. Later replies from replicas are discarded."""
        cdef size_t quote = 0
        if request.state != REQUEST_WAITING:
            return 0
        if request.parent != NULL:
            return self.part_complete(request, p, n)
        if request.worker:
            request.state = REQUEST_ANSWERED
            self.path.slab.add(self.path.cells.worker_replies_sent, 1)
            return (<WorkerLink>self.worker_links[request.worker - 1]).send_reply(request, p, n)
        self.path.slab.observe(self.path.cells.request_latency + request.klass, self.path.now_ns - request.started_ns)
        if not (<SourceConn>request.client).frames_replies:     # a client, not a peer or this node itself
            time_command(self.path.slab, request.command, self.path.now_ns - request.started_ns)
        if n and p[0] == c"-" and ((<SourceConn>request.client).is_inner or not (
                <SourceConn>request.client).frames_replies):
            quote = self.protocol.quote_of(p, n)
        return (<SourceConn>request.client).deliver(request, p + quote, n - quote)

    cdef int fail(self, Request* request, uint16_t code) except -1:
        """Complete a request with an error from the wire-error table.

        A client whose write may have been executed is told that the outcome is unknown. Peers get the original code.
        """
        if request.state != REQUEST_WAITING:
            return 0
        if request.is_write and not (request.is_local_only or request.is_forwarded) and (
                code == E_DATASTORE_TIMEOUT or code == E_PEER_LOST or code == E_PEER_TIMEOUT):
            code = E_UNKNOWN
        buf_clear(&self.scratch)
        self.protocol.append_error(&self.scratch, code)
        self.path.slab.add(self.path.cells.error_responses, 1)
        return self.complete(request, buf_ptr(&self.scratch), buf_len(&self.scratch))

    cdef int part_complete(self, Request* part, const char* p, size_t n) except -1:
        """Take the reply to one part of a split request. The last part completes the whole request."""
        cdef Request* whole = part.parent
        part.state = REQUEST_ANSWERED
        if whole.state != REQUEST_WAITING or (<SplitRequest>whole.fragments).accept(part.part, p, n) != 1:
            return 0
        buf_clear(&self.merged)
        (<SplitRequest>whole.fragments).merge(&self.merged)
        return self.complete(whole, buf_ptr(&self.merged), buf_len(&self.merged))

    cdef void refuse_begin(self) noexcept:
        buf_clear(&self.scratch)
        self.path.slab.add(self.path.cells.error_responses, 1)

    cdef int refuse(self, SourceConn source, uint16_t code) except -1:
        self.path.slab.add(self.path.cells.refused, 1)
        self.refuse_begin()
        self.protocol.append_error(&self.scratch, code)
        return self.answer_scratch(source)

    cdef int answer_scratch(self, SourceConn source) except -1:
        return self.answer(source, buf_ptr(&self.scratch), buf_len(&self.scratch))

    cdef int answer(self, SourceConn source, const char* p, size_t n) except -1:
        """Queue a locally made reply behind the replies that the source still awaits."""
        cdef Request* request
        self.path.mark_dirty(source)
        if queue_len(&source.queue) == 0 and not source.frames_replies:
            source.emit(NULL, p, n)
            source.check_limits()
            return TAKEN
        request = request_new()
        if request == NULL or queue_push(&source.queue, request) < 0:
            source.close_now(0)
            return TAKEN
        request.refs = 1
        request.klass = CLASS_NONE
        request.client = <void*>source
        request.origin_id = source.frame_id
        request.reply = <char*>malloc(n if n else 1)
        if request.reply == NULL:
            source.close_now(0)
            return TAKEN
        memcpy(request.reply, p, n)
        request.reply_len = n
        request.state = REQUEST_DONE
        source.parked_bytes += n
        if queue_len(&source.queue) == 1:
            source.flush_done()
        source.check_limits()
        return TAKEN

    cdef int hold(self, SourceConn source, uint32_t bucket, bint is_order) except -1:
        """Hold the source's next request. It is retried at the end of every turn."""
        # An earlier request's claim would block another io worker's ring buffer, and with it the awaited reply.
        self.stop_waiting(source)
        if is_order:
            source.wait_bucket = 1 + bucket
            self.order.waits(bucket)
        if not source.is_held:
            source.is_held = True
            source.set_pause(PAUSE_HELD)
            self.held.append(source)
            self.path.start_ticking()
        return HOLD

    cdef int stop_at_gate(self, SourceConn source) except -1:
        if self.gate < 0:
            return self.hold(source, 0, False)
        cdef size_t before = buf_len(&source.outbuf)
        cdef int taken = self.refuse(source, <uint16_t>self.gate)
        if source.fd >= 0 and not queue_len(&source.queue) and buf_len(&source.outbuf) == before:
            source.finish()                     # with noreply, only the close tells the client to go elsewhere
        return taken

    def set_gate(self, int gate):
        """Requests with keys go on (0), are held (-1), or get the error with this code."""
        self.gate = gate
        self.want_turn()

    def get_gate(self):
        return self.gate

    def want_turn(self):
        """To be called before something is sent outside a turn."""
        if not self.path.in_turn:
            self.path.read_clock()
            self.path.want_turn()

    @property
    def in_flight(self):
        return self.path.in_flight

    cdef int rerun_held(self) except -1:
        cdef list held = self.held
        cdef SourceConn source
        self.held = []
        self.rerunning = True
        try:
            for source in held:
                source.is_held = False
                if source.fd < 0 and not source.is_inner:
                    continue
                source.pause_bits &= ~PAUSE_HELD
                self.path.guarded_feed(source)
                if not source.is_held:
                    self.stop_waiting(source)
                    if source.pause_bits == 0:
                        source.resume()
        finally:
            self.rerunning = False
        return 0

    cdef void stop_waiting(self, Conn conn) noexcept:
        cdef SourceConn source = <SourceConn>conn
        if source.wait_bucket:
            self.order.waits_no_more(source.wait_bucket - 1)
            source.wait_bucket = 0

    def part(self):
        """Prepare for a drain: close each client after its next reply."""
        cdef SourceConn source
        for item in self.path.connections():
            if isinstance(item, SourceConn):
                source = <SourceConn>item
                if not source.frames_replies:       # peers can fail over to other nodes
                    source.part()

    def begin_drain(self, bint with_peers=True):
        """Stop reading requests, and close each source as soon as it has its replies."""
        self.path.read_clock()
        for item in self.path.connections():
            if isinstance(item, SourceConn) and (with_peers or not (<SourceConn>item).frames_replies):
                (<SourceConn>item).drain()
