"""A connection that requests come from. It sends replies in request order, and enforces its memory budgets.

This is the base class of client_conn and peer_in_conn. It has the reply queue, the soft budget and the hard limit, and
it holds and closes the connection. The subclasses do the parsing.

Invariants:
- the connection is not read while pause_bits is set: it is over its soft budget or its window, or held, or the process
  is short of memory;
- other clients' requests wait behind a client's unanswered ones. So its window grows only while replies are timely;
- a request that is pipelined behind a command for a leader waits if it has the same keys (may_follow), unless
  it can travel in the same stream of the replication log (log_path.order);
- unsent replies never pause reading; past the hard limit the connection is closed.
"""

import logging

from libc.stdint cimport uint32_t, uint64_t
from libc.stdlib cimport free, malloc
from libc.string cimport memcpy

from dynomite_mp.protocol.buffer cimport buf_append, buf_len
from dynomite_mp.protocol.command_lookup cimport CONFLICT_LEADER, CONFLICT_WHOLE
from dynomite_mp.workers.links.conn cimport Conn
from dynomite_mp.workers.links.hooks cimport PAUSE_BUDGET
from dynomite_mp.workers.links.request cimport (
    REQUEST_ANSWERED, REQUEST_DONE, REQUEST_WAITING, Request, RequestQueue, queue_free, queue_head, queue_init,
    queue_len, request_release,
)

cdef enum:
    QUEUE_LOOKED_AT = 64            # queue positions that may_follow searches; with more, every request waits

log = logging.getLogger("dynomite_mp.io")


cdef class SourceConn(Conn):
    def __cinit__(self, *args):
        queue_init(&self.queue)
        self.window = WINDOW_LEAST

    def __dealloc__(self):
        queue_free(&self.queue)

    cdef int emit(self, Request* request, const char* p, size_t n) except -1:
        """Append the next reply in request order to the output."""
        buf_append(&self.outbuf, p, n)
        return 0

    cdef int deliver(self, Request* request, const char* p, size_t n) except -1:
        """Send the reply to a request, or park it in the request if earlier ones are unanswered."""
        cdef size_t size = request.size, weight = request.weight
        cdef uint64_t started_ns = request.started_ns
        if queue_head(&self.queue) == request:
            self.queue.head += 1
            request.state = REQUEST_ANSWERED
            self.emit(request, p, n)
            request_release(request)
            if queue_len(&self.queue) and queue_head(&self.queue).state == REQUEST_DONE:
                self.flush_done()
        else:
            if p != request.reply:                  # else it is the reply kept in reserve
                free(request.reply)
                request.reply = <char*>malloc(n if n else 1)
                if request.reply == NULL:
                    self.close_now(0)
                    return 0
                memcpy(request.reply, p, n)
            request.reply_len = n
            request.state = REQUEST_DONE
            self.parked_bytes += n
        self.settle(size, weight, started_ns)
        self.path.slab.add_one(self.path.cells.responses, self.path.cells.response_bytes, n)
        if buf_len(&self.outbuf) + self.parked_bytes > self.path.client_hard_bytes:
            self.check_limits()
        if not self.is_dirty:
            self.poll.mark_dirty(self)
        return 0

    cdef int flush_done(self) except -1:
        """Send the parked replies that have reached the head of the queue."""
        cdef Request* request
        while queue_len(&self.queue):
            request = queue_head(&self.queue)
            if request.state != REQUEST_DONE:
                break
            self.queue.head += 1
            self.parked_bytes -= request.reply_len
            self.emit(request, request.reply, request.reply_len)
            request.state = REQUEST_ANSWERED
            request_release(request)
        return 0

    cdef bint may_follow(self, uint32_t token, bint has_several, bint is_wide, bint needs_leader) noexcept:
        """Return whether the next request may go now and still keep its order with earlier ones on the same keys.

        Commands of class lead on one token go to one leader in order, so they need not wait for each other. Other
        requests wait for their effects. They in turn wait for other requests, including reads, which their effects
        could overtake. Both kinds wait for a request of class whole.
        """
        cdef uint64_t tail = self.leader_tail
        cdef uint64_t at
        cdef Request* request
        if self.leader_tail > self.queue.head and (has_several or self.is_leader_wide):
            return False
        if needs_leader and not self.frames_replies:     # a peer's requests come in hint queue order, independently
            tail = self.leader_run if self.leader_tail == self.queue.tail else self.queue.tail
        if tail <= self.queue.head:
            return True
        if has_several or tail - self.queue.head > QUEUE_LOOKED_AT:
            return False
        for at in range(self.queue.head, tail):
            request = self.queue.items[at & self.queue.mask]
            if request.state != REQUEST_WAITING or (
                    (request.conflict == CONFLICT_LEADER) == needs_leader and request.conflict != CONFLICT_WHOLE):
                continue
            if request.token == token or request.fragments != NULL or request.is_wide or is_wide:
                return False
        return True

    cdef bint has_direct_read(self) noexcept:
        """Return whether an unanswered request is not of class lead."""
        cdef Request* request
        self.reads_done = max(self.reads_done, self.queue.head)
        while self.reads_done < self.queue.tail:
            request = self.queue.items[self.reads_done & self.queue.mask]
            if request.state == REQUEST_WAITING and request.conflict != CONFLICT_LEADER:
                return True
            self.reads_done += 1
        return False

    cdef void follow(self, bint has_several) noexcept:
        """Record that the last queued request goes to a leader."""
        if self.leader_tail != self.queue.tail - 1:
            self.leader_run = self.queue.tail - 1
        self.is_leader_wide = has_several or (self.is_leader_wide and self.leader_tail > self.queue.head)
        self.leader_tail = self.queue.tail

    cdef void wait_for_all(self) noexcept:
        """Make the next requests wait for all queued ones, because one of those has taken another route."""
        self.is_leader_wide = True
        self.leader_run = self.leader_tail = self.queue.tail

    cdef int finish(self) except -1:
        """Read no more; close when everything is answered and sent."""
        self.is_finishing = self.is_parting = True
        self.shares_calls = False
        self.is_eof = True
        self.update_mask()
        self.poll.mark_dirty(self)

    cdef void part(self) noexcept:
        """Close the connection after the next reply, when a client that awaits its replies has nothing in flight."""
        self.is_parting = True
        self.shares_calls = False
        self.parted_at = self.bytes_out

    cdef int drain(self) except -1:
        """Read the input that has already arrived, answer it, and then close the connection."""
        if not self.is_paused and not self.is_eof:
            self.readable()
        if self.fd >= 0:
            self.is_half_closed = True
            self.finish()
        return 0

    cdef int flush(self) except -1:
        """Send the last reply together with the close, or the client would send another request in vain."""
        self.is_last = (self.is_parting and not self.frames_replies and not self.is_ready
                        and queue_len(&self.queue) == 0 and buf_len(&self.inbuf) == 0)
        Conn.flush(self)

    cdef int after_flush(self) except -1:
        if not self.is_parting or queue_len(&self.queue) or buf_len(&self.outbuf) or self.is_ready:
            return 0
        if not self.is_finishing and (self.bytes_out == self.parted_at or buf_len(&self.inbuf)):
            return 0                            # its last answer has still to come
        if self.is_half_closed and self.pause_bits and buf_len(&self.inbuf):
            return 0                            # requests that were read before EOF are still to be served
        self.close_now(0)

    cdef int on_eof(self) except -1:
        """Handle EOF: finish the requests received, and then close the connection."""
        self.is_half_closed = True
        self.finish()
        return 0

    cdef int on_closed(self, int error) except -1:
        self.detach_requests()

    cdef int detach_requests(self) except -1:
        """Detach all queued requests from this source, so that their replies are discarded."""
        self.path.slab.add(self.path.cells.dropped, queue_len(&self.queue))
        detach_all(&self.queue)
        self.path.stop_waiting(self)

    cdef void set_pause(self, uint32_t bit) noexcept:
        self.pause_bits |= bit
        self.pause()

    cdef int clear_pause(self, uint32_t bit) except -1:
        if not self.pause_bits & bit:
            return 0
        self.pause_bits &= ~bit
        if self.pause_bits == 0:
            self.resume()
            if buf_len(&self.inbuf) or self.has_whole:
                self.poll.mark_ready(self)

    cdef int settle(self, size_t size, size_t weight, uint64_t started_ns) except -1:
        """Take an answered request out of the soft budget and the window.

        As in TCP's slow start, the window doubles with each round of timely replies. A late round halves it.
        """
        self.in_flight_bytes -= size
        self.in_flight_weight -= weight
        if self.timely_ns:
            if queue_len(&self.queue) == 0 and buf_len(&self.inbuf) == 0:   # the next pipeline may cost much more
                self.window, self.timely_ns = WINDOW_LEAST, 0
            elif self.path.now_ns < started_ns + self.timely_ns:
                self.window = min(self.window + weight, <size_t>WINDOW_MOST)
            else:
                self.window -= min((weight + (self.queue.head & 1)) // 2, self.window - WINDOW_LEAST)
        if self.pause_bits & PAUSE_BUDGET and self.in_flight_bytes <= self.path.client_soft_bytes // 2 and (
                self.frames_replies or self.in_flight_weight <= self.window // 2):
            self.clear_pause(PAUSE_BUDGET)
        return 0

    cdef int check_limits(self) except -1:
        cdef size_t held = buf_len(&self.outbuf) + self.parked_bytes
        if held > self.path.client_hard_bytes and self.fd >= 0:
            log.error("%s closed: %d bytes of replies unread, more than client_hard_limit_bytes (%d)",
                      self.address, held, self.path.client_hard_bytes)
            self.path.slab.add(self.path.cells.hard_limit, 1)
            self.close_now(0)
        return 0


cdef tuple source_statistics(list conns, SlabWriter slab, int queue_length):
    """Return (unanswered requests, their bytes, reply bytes, paused connections), summed over the connections.

    Each connection's queue length is recorded in the histogram.
    """
    cdef SourceConn conn
    cdef uint64_t requests = 0, request_bytes = 0, reply_bytes = 0, paused = 0
    for item in conns:
        conn = <SourceConn>item
        slab.observe(queue_length, queue_len(&conn.queue))
        requests += queue_len(&conn.queue)
        request_bytes += conn.in_flight_bytes
        reply_bytes += buf_len(&conn.outbuf) + conn.parked_bytes
        paused += conn.pause_bits != 0
    return requests, request_bytes, reply_bytes, paused


cdef void detach_all(RequestQueue* queue) noexcept:
    """Empty a queue. Replies that still arrive for its requests are discarded."""
    cdef Request* request
    while queue_len(queue):
        request = queue_head(queue)
        queue.head += 1
        request.client = NULL
        request.state = REQUEST_ANSWERED
        request_release(request)
