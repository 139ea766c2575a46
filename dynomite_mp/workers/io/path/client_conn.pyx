"""A client's connection: parses requests from its input, and sends their replies.

These are steps (a), (b), (h) and (i) of the diagram in request_path. This module knows neither commands nor datastores,
and passes each complete request to `path.handle`.

Invariants:
- after QUIT, a protocol error or EOF, the connection is closed once all replies are sent. After a protocol error it
  first waits for the client to close, because a TCP reset could discard the error reply;
- if the connection is closed in place of an error (Sessions.withholds), the client gets all replies before that error.
"""

import logging

from dynomite_mp.ipc.clock cimport monotonic_ns
from dynomite_mp.protocol.buffer cimport buf_append, buf_clear, buf_consume, buf_free, buf_len, buf_ptr, buf_shrink_idle
from dynomite_mp.protocol.frames cimport FRAME_ERROR, FRAME_MORE, SCAN_ARGS, request_scan_reset
from dynomite_mp.workers.links.conn cimport EPOLLET, EPOLLIN, EPOLLRDHUP, KEEP_BYTES, REQUESTS_PER_TURN
from dynomite_mp.workers.links.hooks cimport HOLD, PAUSE_AWAITED, DataPath
from dynomite_mp.workers.links.request cimport Request, queue_len
from dynomite_mp.workers.io.path.source_conn cimport SourceConn

from dynomite_mp.errors import WIRE_ERRORS

log = logging.getLogger("dynomite_mp.io")

cdef extern from "<sys/socket.h>" nogil:
    enum:
        SHUT_WR
    int c_shutdown "shutdown"(int fd, int how)

cdef enum:
    LINGER_NS = 2000000000
    ANONYMOUS_ARGS = 10             # limits of a client that has not logged in; the first two are those of Redis
    ANONYMOUS_BULK_BYTES = 16384
    ANONYMOUS_HELD_BYTES = 524288   # its input and its unread replies


cdef class ClientConn(SourceConn):
    def __init__(self, DataPath path, int fd, address, int read_level=0, int write_level=0):
        self.poll = path
        self.path = path
        self.fd = fd
        self.address = address
        self.read_level = read_level
        self.write_level = write_level
        self.opened_ns = self.fed_ns = monotonic_ns()
        request_scan_reset(&self.scan)
        self.edge = EPOLLET | EPOLLRDHUP        # saves the kernel a second check of each socket that was ready
        self.shares_calls = True
        path.add(self, EPOLLIN | self.edge)
        path.clients += 1
        path.slab.put(path.cells.clients, path.clients)

    def __dealloc__(self):
        buf_free(&self.notes)

    cdef int feed(self) except -1:
        cdef int budget = REQUESTS_PER_TURN
        cdef int framed, further_keys = 0
        self.fed_ns = self.poll.now_ns
        if self.is_lingering:
            buf_clear(&self.inbuf)
            return 0
        while self.pause_bits == 0 and not self.is_muted:
            if not self.has_whole:
                if buf_len(&self.inbuf) == 0:
                    break
                framed = self.path.protocol.next_of_client(buf_ptr(&self.inbuf), buf_len(&self.inbuf), &self.scan)
                if framed == FRAME_ERROR or (
                        (framed == FRAME_MORE or self.is_anonymous or self.scan.pos > self.path.client_hard_bytes)
                        and self.is_over_limit(framed != FRAME_MORE)):
                    buf_clear(&self.inbuf)
                    self.path.protocol_error(self, self.scan.error_code)
                    return 0
                if framed == FRAME_MORE:
                    break
                self.has_whole = True
            if self.scan.argc > 0:
                if budget == 0:
                    self.poll.mark_ready(self)
                    break
                budget -= 1
                if self.scan.is_verbatim:       # a get of many keys makes as much work as a pipeline
                    further_keys += <int>self.scan.argi - 1
                if (self.path.handle(self, buf_ptr(&self.inbuf), &self.scan) if self.path.protocol.for_client == NULL
                        else self.handle_in_manner()) == HOLD:
                    break
                if self.fd < 0 or self.is_lingering:
                    return 0
            buf_consume(&self.inbuf, self.scan.pos)
            request_scan_reset(&self.scan)
            self.has_whole = False
            if self.is_finishing and not self.is_half_closed:
                buf_clear(&self.inbuf)          # input after QUIT is ignored
                break
        if self.is_muted:
            buf_clear(&self.inbuf)
        if self.pause_bits & PAUSE_AWAITED and buf_len(&self.inbuf) > self.path.client_soft_bytes:
            self.pause()
        self.poll.count_source(self, REQUESTS_PER_TURN - budget + further_keys)
        if self.is_finishing:
            self.poll.mark_dirty(self)
        if self.inbuf.cap > KEEP_BYTES:
            buf_shrink_idle(&self.inbuf, 0)
        return 0

    cdef bint is_over_limit(self, bint is_whole) except -1:
        """Judge the request at hand by what it announces. If it is too large, set the error code of the scan."""
        cdef size_t size = self.scan.pos, longest = 0 if is_whole else max(self.scan.bulk_left - 2, 0)
        cdef int i
        if not is_whole and size <= buf_len(&self.inbuf):   # memcached's scan counts the missing data in `pos`
            size += self.scan.bulk_left
        for i in range(min(self.scan.argi, <int>SCAN_ARGS) if self.is_anonymous else 0):
            longest = max(longest, self.scan.args[i].len)
        if self.is_anonymous and not self.scan.is_inline and self.scan.argc > ANONYMOUS_ARGS:
            error = "unauthenticated_multibulk_length"
        elif self.is_anonymous and not self.scan.is_inline and longest > ANONYMOUS_BULK_BYTES:
            error = "unauthenticated_bulk_length"
        elif self.is_anonymous and buf_len(&self.inbuf) + buf_len(&self.outbuf) > ANONYMOUS_HELD_BYTES:
            error = "unauthenticated_pipeline"
        elif size > self.path.client_hard_bytes:
            error = "request_too_large"
            log.error("%s closed: a request of at least %d bytes, more than client_hard_limit_bytes (%d)",
                      self.address, size, self.path.client_hard_bytes)
            self.path.slab.add(self.path.cells.hard_limit, 1)
        else:
            return False
        self.scan.error_code = WIRE_ERRORS[error].code
        return True

    cdef int handle_in_manner(self) except -1:
        cdef int taken
        cdef size_t before = buf_len(&self.notes)
        if self.path.protocol.note(buf_ptr(&self.inbuf), &self.scan, &self.notes) < 0:
            raise MemoryError
        cdef size_t size = buf_len(&self.notes) - before
        taken = self.path.handle(self, buf_ptr(&self.inbuf), &self.scan)
        if taken == HOLD:
            self.notes.tail -= size
        return taken

    cdef int emit(self, Request* request, const char* p, size_t n) except -1:
        if self.path.protocol.for_client != NULL:
            return self.path.protocol.for_client(&self.notes, p, n, &self.outbuf)
        if self.is_muted:
            return 0
        if n and p[0] == c"-" and self.path.sessions.withholds(self.address, self.session, p[:n]):
            self.is_muted = True
            return self.finish()
        if self.path.has_distinct_errors:
            return self.path.protocol.append_distinct(&self.outbuf, p, n)
        buf_append(&self.outbuf, p, n)
        return 0

    @property
    def unread_bytes(self):
        return buf_len(&self.outbuf) + self.parked_bytes

    @property
    def awaits_leader(self):
        return self.waking_tail <= self.queue.head < self.awaited_tail

    def statistics(self):
        cdef uint64_t now_ns = monotonic_ns()
        return (self.fd, (now_ns - self.opened_ns) // 1000000000, (now_ns - self.fed_ns) // 1000000000,
                buf_len(&self.inbuf) + self.in_flight_bytes, self.inbuf.cap - buf_len(&self.inbuf), self.outbuf.cap)

    def close(self):
        self.close_now(0)

    cdef int on_eof(self) except -1:
        if self.is_lingering:
            self.close_now(0)
            return 0
        self.path.slab.add(self.path.cells.client_eof, 1)
        if self.session is not None:
            self.path.sessions.on_leaving(self.session)
        return SourceConn.on_eof(self)

    cdef int after_flush(self) except -1:
        if not self.is_lingering:
            SourceConn.after_flush(self)
        elif self.linger_until_ns == 0 and queue_len(&self.queue) == 0 and buf_len(&self.outbuf) == 0:
            # Closing with unread input would reset the connection and could take the error reply with it.
            if self.tls is not None:
                self.end_tls()
                self.tls = None                     # the remaining input is thrown away, so it needs no decryption
            c_shutdown(self.fd, SHUT_WR)
            self.linger_until_ns = self.poll.now_ns + LINGER_NS
            self.is_eof = False
            self.pause_bits = 0
            self.resume()
            self.update_mask()
            self.path.lingering.append(self)
            self.path.start_ticking()

    cdef int on_closed(self, int error) except -1:
        self.path.clients -= 1
        self.path.slab.put(self.path.cells.clients, self.path.clients)
        if error:
            self.path.slab.add(self.path.cells.client_err, 1)
        self.detach_requests()
        if self.session is not None:
            self.path.sessions.close(self.session)
