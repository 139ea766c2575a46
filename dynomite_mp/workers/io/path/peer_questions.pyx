"""Serves the requests that peers address to this node itself. They come in the same frames as datastore requests.

- `DYNO CALL <question>` is for the replication process.
- `DYNO HEAR <broadcast>` is for the io workers.
- `DYNO MOVE <part> ..` is a frame about the cluster map, for the first io worker.
- `DYNO MODE <status>` exchanges what two nodes do about replication (compat.switch).
- `DYNO TELL behind` comes from an earlier release, which keeps hints for this node.

The io worker passes a call to the replication process unchanged. The answer returns on the same connection, in request
order. workers.replication.calls and workers.io.peers.broadcasts interpret the payloads.

    io worker:  PeerInConn --DYNO CALL--> pass_on --PEER_CALL--> replication process
                           <-- deliver <-- answer <--PEER_ANSWER--+

Invariants:
- a call gets an error if the replication process has exited and so does not answer in time;
- an answer is dropped if its connection is closed, or if its call came from a predecessor of this process.
"""

from libc.stdint cimport uint64_t

from dynomite_mp.protocol.buffer cimport buf_len, buf_ptr
from dynomite_mp.protocol.frames cimport RequestScan, arg_is
from dynomite_mp.workers.io.path.codes cimport E_CALL_LOST, E_NO_MEMORY
from dynomite_mp.workers.io.path.answers cimport Answers
from dynomite_mp.workers.io.path.peer_in_conn cimport PeerInConn
from dynomite_mp.workers.io.path.source_conn cimport SourceConn
from dynomite_mp.workers.links.hooks cimport TAKEN, DataPath
from dynomite_mp.workers.links.request cimport REQUEST_WAITING, Request, queue_push, request_new


cdef uint64_t CALL_NS = 3000000000  # the replication process answers much sooner, if only to report progress


cdef class PeerQuestions:
    def __cinit__(self, DataPath path, Answers answers):
        self.path = path
        self.protocol = path.protocol
        self.answers = answers
        self.calls = {}

    cdef int serve(self, PeerInConn peer, const char* p, RequestScan* scan) except -1:
        """Serve a peer's request `DYNO <what> ...`."""
        if scan.argc == 3 and arg_is(p, &scan.args[1], b"call"):
            return self.pass_on(peer, self.on_call, p, scan)
        if scan.argc == 3 and arg_is(p, &scan.args[1], b"hear"):
            return self.pass_on(peer, self.on_hear, p, scan)
        if scan.argc == 3 and arg_is(p, &scan.args[1], b"tell") and arg_is(p, &scan.args[2], b"behind"):
            self.on_behind()
            return self.answers.answer(peer, self.protocol.ok, self.protocol.ok_len)
        if arg_is(p, &scan.args[1], b"move") and self.on_move is not None:
            self.on_move(b"".join(self.protocol.arguments(p, scan)[2:]))
            return self.answers.answer(peer, self.protocol.ok, self.protocol.ok_len)
        if scan.argc == 3 and arg_is(p, &scan.args[1], b"mode"):
            reply = self.on_mode(p[scan.args[2].off:scan.args[2].off + scan.args[2].len])
            return self.answers.answer(peer, reply, len(reply))
        if arg_is(p, &scan.args[1], b"place") and self.place is not None:
            return self.answers.answer(peer, self.place, len(self.place))
        if arg_is(p, &scan.args[1], b"state") and self.state is not None:
            return self.answers.answer(peer, self.state, len(self.state))
        self.answers.refuse_begin()
        self.protocol.append_unknown(&self.answers.scratch, p, scan)
        return self.answers.answer_scratch(peer)

    cdef int pass_on(self, PeerInConn source, whom, const char* p, RequestScan* scan) except -1:
        cdef bytes question = p[scan.args[2].off:scan.args[2].off + scan.args[2].len]
        cdef Request* request
        self.next_call += 1
        request = request_new()
        if request == NULL or queue_push(&source.queue, request) < 0:
            return self.answers.refuse(source, E_NO_MEMORY)
        request.client = <void*>source
        request.origin_id = source.frame_id
        request.refs = 1
        self.calls[self.next_call] = (source, source.frame_id, self.path.now_ns + CALL_NS)
        if whom is None or not whom(self.next_call, source.address, question):
            self.give_up(self.next_call)
        return TAKEN

    cdef Request* find_call(self, SourceConn source, uint64_t frame_id) noexcept:
        """Return the waiting request with this frame id, or NULL if it no longer waits."""
        cdef uint64_t i
        cdef Request* request
        for i in range(source.queue.head, source.queue.tail):
            request = source.queue.items[i & source.queue.mask]
            if request.origin_id == frame_id and request.state == REQUEST_WAITING:
                return request
        return NULL

    def answer(self, uint64_t call_id, bytes reply):
        cdef Request* request
        cdef SourceConn source
        found = self.calls.pop(call_id, None)
        if found is None:
            return
        source = found[0]
        request = self.find_call(source, found[1]) if source.fd >= 0 else NULL
        if request != NULL:
            self.path.read_clock()
            source.deliver(request, reply, len(reply))

    def expire(self):
        self.path.read_clock()
        for call_id, (_source, _frame, until_ns) in list(self.calls.items()):
            if self.path.now_ns >= until_ns:
                self.give_up(call_id)

    cdef int give_up(self, uint64_t call_id) except -1:
        self.answers.refuse_begin()
        self.protocol.append_error(&self.answers.scratch, E_CALL_LOST)
        self.answer(call_id, buf_ptr(&self.answers.scratch)[:buf_len(&self.answers.scratch)])
        return 0

    def take_id(self):
        self.next_call += 1
        return self.next_call

    def connect(self, on_call, uint64_t first_id):
        self.on_call = on_call
        self.next_call = first_id
