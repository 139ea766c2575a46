"""A connection that requests are sent to: the datastore (datastore_conn) or a peer (peer_out_conn).

This base class connects, queues a slot for each unanswered request, enforces deadlines, and detects an unresponsive
target. It knows nothing of reply formats, commands or clients. A request stays in the output buffer until its reply
arrives, so that it can be sent elsewhere if the connection is lost:

    outbuf:  | sent, reply awaited | not sent yet |
             head                  head + kept    tail
    slots:   one per request, in the same order; each has the size of its bytes

Invariants:
- a request's slot leaves the queue only with its reply or with the connection; a deadline only detaches the request;
- a target is unresponsive (`is_silent`) if it owes a reply, and has neither sent a byte nor accepted one from a backlog
  for `peer_silence_ms`. For a key's only datastore the limit is `timeout`. Requests treat an unresponsive target as
  down until it sends something;
- a request gets an error after `timeout`, or for a peer after `dyn_read_timeout` or `dyn_write_timeout` (expire);
- a connection that is up is never closed for being slow, because the requests in its socket could be executed after
  those of the next connection;
- a pause of this process counts towards neither limit, because replies may be waiting in the socket.
"""

import logging

from cpython.ref cimport PyObject, Py_XDECREF
from libc.stdint cimport uint64_t
from libc.string cimport memcpy

from dynomite_mp.ipc.counters cimport SlabWriter
from dynomite_mp.protocol.buffer cimport buf_clear, buf_consume, buf_len, buf_ptr, buf_reserve
from dynomite_mp.workers.links.conn cimport EPOLLIN, EPOLLOUT, Conn, socket_error
from dynomite_mp.workers.links.request cimport (
    SLOT_HANDSHAKE, SLOT_JOINED, SLOT_REQUEST, Slot, request_fetch, slots_at, slots_free, slots_init, slots_len,
    slots_push,
)

log = logging.getLogger("dynomite_mp.io")


cdef enum:
    AHEAD = 2                       # a request is prefetched this many replies before its own
    REPLY_TOUCHES = 128             # bytes of a request that are prefetched
    BULK_BYTES = 16777216           # a request above this extends the deadlines behind it
    PROBE_EVERY_NS = 100000000
    BULK_NS_PER_BYTE = 64           # 16 MB/s: the speed of a slow disk under an append-only file


cdef class TargetConn(Conn):
    def __cinit__(self, *args):
        slots_init(&self.slots)
        self.keeps_sent = True

    def __dealloc__(self):
        slots_free(&self.slots)

    def open(self, sock, tls=None):
        """Takes over a socket whose non-blocking connect() has been called. With `tls`, what is queued waits for the
        TLS handshake."""
        self.tls = tls
        self.fd = sock.detach()
        self.is_connecting = True
        self.last_activity_ns = self.poll.read_clock()
        self.poll.add(self, EPOLLIN | EPOLLOUT)

    def send_handshake(self, bytes command):
        """Send one of the owner's requests. Its reply goes to owner.on_handshake(conn, reply)."""
        cdef Slot* slot = self.enqueue(NULL, 0, command, len(command))
        if slot == NULL:
            raise MemoryError
        slot.kind = SLOT_HANDSHAKE

    def go_up(self):
        """The handshake is done: requests may be sent."""
        self.is_up = True
        self.path.target_changed(self)

    def close(self):
        self.close_now(0)

    @property
    def in_flight(self):
        """Requests that are not answered yet, those past their deadline included."""
        return slots_len(&self.slots)

    @property
    def waiting_bytes(self):
        """The bytes of the unanswered requests, which stay in the output buffer."""
        return buf_len(&self.outbuf)

    cdef int writable(self) except -1:
        cdef uint64_t before = self.bytes_out
        if self.is_connecting:
            error = socket_error(self.fd)
            if error:
                self.close_now(error)
                return 0
            self.is_connecting = False
            self.update_mask()
            if self.tls is not None:
                self.poll.queue_handshake(self)
            self.owner.on_connected(self)
        self.flush()
        if self.bytes_out > before:
            self.last_activity_ns = self.poll.now_ns      # a target that accepts a backlog is responsive
        return 0

    cdef Slot* enqueue(self, const char* head, size_t head_len, const char* p, size_t n) noexcept:
        """Append head + p to the output, and return the slot for the reply, or NULL if memory is out."""
        cdef Slot* slot
        cdef char* room
        if self.outbuf.cap - self.outbuf.tail < head_len + n and buf_reserve(&self.outbuf, head_len + n) < 0:
            return NULL
        slot = slots_push(&self.slots)
        if slot == NULL:
            return NULL
        room = self.outbuf.data + self.outbuf.tail
        self.outbuf.tail += head_len + n
        if head_len:
            memcpy(room, head, head_len)
        if n:
            memcpy(room + head_len, p, n)
        slot.size = head_len + n
        slot.kind = SLOT_REQUEST
        slot.queued_ns = self.poll.now_ns
        if n > BULK_BYTES and n * BULK_NS_PER_BYTE > self.bulk_ns:
            self.bulk_ns = n * BULK_NS_PER_BYTE
        self.path.in_flight += 1
        if not self.path.ticking:
            self.path.start_ticking()
        if not self.is_dirty:
            self.poll.mark_dirty(self)
        return slot

    cdef void undo(self) noexcept:
        """Take back what enqueue() did last, in the same turn."""
        cdef Slot* slot = slots_at(&self.slots, self.slots.tail - 1)
        self.outbuf.tail -= slot.size
        if self.outbuf.tail == self.outbuf.head:
            buf_clear(&self.outbuf)
        self.slots.tail -= 1
        self.path.in_flight -= 1

    cdef void heard(self) noexcept:
        self.last_activity_ns = self.poll.now_ns
        self.is_silent = False

    cdef int probe_now_and_then(self) except -1:
        """Probe an unresponsive target, at most every PROBE_EVERY_NS. Called when a request has avoided it."""
        if self.poll.now_ns - self.last_probe_ns >= PROBE_EVERY_NS:
            self.last_probe_ns = self.poll.now_ns
            self.probe()
        return 0

    cdef int probe(self) except -1:
        """Ask an unresponsive target whether it is alive. A target that never skips a reply needs no probe."""
        return 0

    cdef int take(self, Slot* slot) except -1:
        """Take the oldest slot for a reply that has arrived. Its bytes stay in the output buffer until let_go().

        Return 0. If no request awaited the reply, close the connection and return 1.
        """
        if slots_len(&self.slots) == 0 or slots_at(&self.slots, self.slots.head).size > self.kept:
            log.error("%r sent a reply nobody had asked for; the connection is closed", self)
            self.close_now(0)
            return 1
        slot[0] = slots_at(&self.slots, self.slots.head)[0]
        self.slots.head += 1
        if slots_len(&self.slots) > AHEAD:          # replies come in runs
            request_fetch(slots_at(&self.slots, self.slots.head + AHEAD).asked, REPLY_TOUCHES)
        self.path.in_flight -= 1
        if slot.size > BULK_BYTES:
            self.bulk_ns = 0
        return 0

    cdef void let_go(self, Slot* slot) noexcept:
        """Drop the bytes of a slot that was taken."""
        Py_XDECREF(<PyObject*>slot.original)
        if self.fd >= 0:
            self.kept -= slot.size
            buf_consume(&self.outbuf, slot.size)

    cdef int after_flush(self) except -1:
        """Report how long the oldest request waited, now that all queued requests are sent."""
        if self.left < self.slots.head:
            self.left = self.slots.head
        if self.left < self.slots.tail:
            self.path.target_sent(self, self.poll.now_ns - slots_at(&self.slots, self.left).queued_ns)
            self.left = self.slots.tail

    cdef uint64_t unsent(self) noexcept:
        """Return the number of requests that are not completely sent."""
        return self.slots.tail - (self.left if self.left > self.slots.head else self.slots.head)

    cdef int handshake_reply(self, const char* p, size_t n) except -1:
        self.owner.on_handshake(self, p[:n])
        return 0

    cdef int expire(self, uint64_t timeout_ns) except -1:
        """Detach the requests that are past their deadline. Their slots stay for the late replies.

        Deadlines are extended behind a huge value and while a reply is arriving, because later replies must wait.
        """
        cdef Slot* slot
        cdef uint64_t at
        cdef size_t offset = 0
        cdef bint is_found = False                  # offset is that of the slot at hand
        if buf_len(&self.inbuf) and self.last_activity_ns + timeout_ns > self.poll.now_ns:
            return 0
        timeout_ns += self.bulk_ns
        if self.slots.expired < self.slots.head:
            self.slots.expired = self.slots.head
        while self.slots.expired < self.slots.tail:
            slot = slots_at(&self.slots, self.slots.expired)
            if max(slot.queued_ns, self.poll.awake_ns) + timeout_ns > self.poll.now_ns:
                break
            self.slots.expired += 1
            if slot.kind == SLOT_HANDSHAKE and not self.is_up:
                self.close_now(0)
                return 0
            if slot.asked != NULL:
                if not is_found:
                    is_found = True
                    for at in range(self.slots.head, self.slots.expired - 1):
                        offset += slots_at(&self.slots, at).size
                self.path.target_expired(self, slot, buf_ptr(&self.outbuf) + offset, slot.size)
            if is_found:
                offset += slots_at(&self.slots, self.slots.expired - 1).size
        return 0

    cdef bint watch_silence(self, uint64_t silence_ns) noexcept:
        """Return whether the target has become unresponsive just now."""
        if self.is_silent:
            return False
        self.is_silent = self.has_paused(silence_ns)
        return self.is_silent

    cdef bint has_paused(self, uint64_t pause_ns) noexcept:
        """Return whether the target owes a reply and has sent nothing for `pause_ns`."""
        cdef uint64_t since
        if slots_len(&self.slots) == 0:
            return False
        since = max(slots_at(&self.slots, self.slots.head).queued_ns, self.last_activity_ns)
        since = max(since, self.poll.awake_ns)
        return self.poll.now_ns > since + pause_ns + self.bulk_ns

    cdef int on_closed(self, int error) except -1:
        """Hand each unanswered request back to the path. Whether one that was sent was executed is unknown."""
        cdef Slot slot
        cdef size_t left = self.kept                # bytes that were sent
        if self.is_up:
            self.is_up = False
            self.path.target_changed(self)
        while slots_len(&self.slots):
            slot = slots_at(&self.slots, self.slots.head)[0]
            self.slots.head += 1
            self.path.in_flight -= 1
            slot.is_unsent = slot.size > left
            left -= min(left, slot.size)
            if slot.kind == SLOT_REQUEST or slot.kind == SLOT_JOINED:
                self.path.target_lost(self, &slot, buf_ptr(&self.outbuf), slot.size)
            Py_XDECREF(<PyObject*>slot.original)
            buf_consume(&self.outbuf, slot.size)
        self.owner.on_lost(self, error)


cdef uint64_t oldest_asked(list conns, uint64_t now_ns) noexcept:
    """Return when the oldest unanswered request of these connections was queued, or `now_ns` if there is none."""
    cdef uint64_t oldest = now_ns
    cdef TargetConn conn
    cdef SlotQueue* slots
    for item in conns:
        if item is None:
            continue
        conn = <TargetConn>item
        slots = &conn.slots
        if slots.head < slots.tail:
            oldest = min(oldest, slots.slots[slots.head & slots.mask].queued_ns)
    return oldest


cdef tuple queue_statistics(list conns, SlabWriter slab, int in_length, int out_length):
    """Return (unsent requests, their bytes, sent requests, their bytes), summed over the connections.

    `conns` may contain None. Each connection's queue lengths are recorded in the two histograms.
    """
    cdef TargetConn conn
    cdef uint64_t unsent = 0, unsent_bytes = 0, sent = 0, sent_bytes = 0, waiting, awaited
    for item in conns:
        if item is None:
            continue
        conn = <TargetConn>item
        waiting = conn.unsent()
        awaited = slots_len(&conn.slots) - waiting
        slab.observe(in_length, waiting)
        slab.observe(out_length, awaited)
        unsent += waiting
        sent += awaited
        sent_bytes += conn.kept
        unsent_bytes += buf_len(&conn.outbuf) - conn.kept
    return unsent, unsent_bytes, sent, sent_bytes
