"""One connection to the disk store: parses its requests, and keeps the replies in request order.

    receive --> serve: look ahead, read all their keys at once --> each: string_commands, else other_commands --> send

A request for the helper Valkey leaves a gap in the replies. One round trip fills all gaps of one `serve`.

Invariant: only `send` sends replies, and the server calls it after the writes are in the journal.
"""

cimport cython
from libc.errno cimport EAGAIN, EINTR, errno
from libc.stdint cimport int64_t
from posix.unistd cimport read, write

from dynomite_mp.disk.hash_commands cimport want_fields
from dynomite_mp.disk.records cimport DATABASES_MOST, Records, must_append
from dynomite_mp.disk.string_commands cimport Call, execute_plain, may_be_plain, want_keys
from dynomite_mp.protocol.buffer cimport (
    buf_consume, buf_free, buf_len, buf_produce, buf_ptr, buf_reserve, buf_room, buf_shrink_idle, buf_tail,
)
from dynomite_mp.protocol.frames cimport FRAME_ERROR, FRAME_OK, ArgWalk, RequestScan, Span, arg_is, request_scan_reset
from dynomite_mp.protocol.redis.resp cimport arg_integer, next_request, walk_args, walk_next

from dynomite_mp.protocol.redis.framer import frame_requests
from dynomite_mp.protocol.redis.requests import request

cdef enum:
    RECEIVED_AT_ONCE = 65536
    IDLE_KEPT = 1048576
    ANSWERED_AT_ONCE = 4194304


@cython.final
cdef class Session:
    def __cinit__(self, int fd, Records records, others):
        self.fd = fd
        self.records = records
        self.others = others
        self.protocol = 2
        self.gaps = []

    def __dealloc__(self):
        buf_free(&self.asked)
        buf_free(&self.answers)

    @property
    def unsent_bytes(self):
        return buf_len(&self.answers)

    @property
    def unserved_bytes(self):
        return buf_len(&self.asked)

    def receive(self):
        cdef ssize_t got
        if buf_reserve(&self.asked, RECEIVED_AT_ONCE) < 0:
            raise MemoryError
        got = read(self.fd, buf_tail(&self.asked), buf_room(&self.asked))
        if got > 0:
            buf_produce(&self.asked, got)
        elif got == 0 or errno not in (EAGAIN, EINTR):
            self.is_ending = True

    def send(self):
        cdef ssize_t sent = write(self.fd, buf_ptr(&self.answers), buf_len(&self.answers))
        if sent >= 0:
            buf_consume(&self.answers, sent)
            buf_shrink_idle(&self.answers, IDLE_KEPT)
        elif errno not in (EAGAIN, EINTR):
            buf_free(&self.answers)
            self.is_ending = True

    def serve(self, int most):
        """Execute at most `most` requests."""
        cdef size_t enough = buf_len(&self.answers) + ANSWERED_AT_ONCE
        cdef int outcome = next_request(buf_ptr(&self.asked), buf_len(&self.asked), &self.scan)
        if outcome == FRAME_OK and self.look_ahead(most):
            self.look_ahead(most)
        while outcome == FRAME_OK and not self.is_ending:
            if self.scan.is_inline and self.scan.argc:
                self.run(request(*frame_requests(buf_ptr(&self.asked)[:self.scan.pos])[0][0].args))
            elif self.scan.argc:
                self.execute(buf_ptr(&self.asked), &self.scan)
            buf_consume(&self.asked, self.scan.pos)
            request_scan_reset(&self.scan)
            most -= 1
            if not most or buf_len(&self.answers) > enough:
                break
            outcome = next_request(buf_ptr(&self.asked), buf_len(&self.asked), &self.scan)
        self.fill_gaps()
        if outcome == FRAME_ERROR:
            self.say(b"-ERR Protocol error\r\n")
            self.is_ending = True
        self.has_more = outcome == FRAME_OK and buf_len(&self.asked) and not self.is_ending
        buf_shrink_idle(&self.asked, IDLE_KEPT)

    cdef bint look_ahead(self, int most) except -1:
        """Read the records of the next requests at once. Return whether some of them may lead to parts of hashes."""
        cdef bint has_hashes = False
        cdef RequestScan scan = self.scan
        cdef const char* p = buf_ptr(&self.asked)
        cdef size_t left = buf_len(&self.asked)
        cdef int64_t database = self.database, selected
        for _ in range(most):
            if scan.argc > 1 and not scan.is_inline:
                want_keys(self.records, p, &scan, database)
                has_hashes |= want_fields(self.records, p, &scan, database)
                if arg_is(p, &scan.args[0], b"select") and arg_integer(p, &scan.args[1], &selected):
                    database = selected if 0 <= selected < DATABASES_MOST else database
            p, left = p + scan.pos, left - scan.pos
            request_scan_reset(&scan)
            if next_request(p, left, &scan) != FRAME_OK:
                break
        self.records.fetch()
        return has_hashes

    cdef int execute(self, const char* p, RequestScan* scan) except -1:
        cdef Call call = Call(p, scan, &self.answers, self.database, self.protocol, 0)
        cdef ArgWalk walk
        cdef Span arg
        cdef list words
        self.served += 1
        if self.has_pending_script and not self.is_queueing and may_be_plain(self.records, &call):
            self.fill_gaps()    # the script comes first: it may use this key without declaring it
        if not self.is_queueing and execute_plain(self.records, &call):
            return 0
        words = []
        walk_args(&walk, p, scan)
        while walk_next(&walk, &arg):
            words.append(p[arg.off:arg.off + arg.len])
        reply = self.others.serve(self, words, p[:scan.pos])
        if reply is None:
            self.gaps.append(buf_len(&self.answers))
        else:
            self.say(reply)
        return 0

    def run(self, bytes frame):
        """Execute one complete request in array form, as if it had just arrived."""
        cdef RequestScan scan
        request_scan_reset(&scan)
        if next_request(frame, len(frame), &scan) == FRAME_OK:
            self.execute(frame, &scan)

    def say(self, bytes reply):
        must_append(&self.answers, <char*>reply, len(reply))

    def fill_gaps(self):
        cdef size_t first, gap, done = 0
        cdef bytes behind
        if not self.gaps:
            return
        gaps, self.gaps, self.has_pending_script = self.gaps, [], False
        replies = self.others.finish()
        first = gaps[0]
        behind = buf_ptr(&self.answers)[first:buf_len(&self.answers)] if buf_len(&self.answers) else b""
        self.answers.tail = self.answers.head + first
        for gap, reply in zip(gaps, replies, strict=True):
            must_append(&self.answers, <char*>behind + done, gap - first - done)
            done = gap - first
            self.say(reply)
        must_append(&self.answers, <char*>behind + done, len(behind) - done)

    def take_if(self, bytes frame):
        """Consume the next request if it equals `frame`, ignoring case. Return whether it did."""
        if buf_len(&self.asked) < <size_t>len(frame) or buf_ptr(&self.asked)[:len(frame)].upper() != frame:
            return False
        buf_consume(&self.asked, len(frame))
        request_scan_reset(&self.scan)
        return True
