"""A connection to the datastore. It matches each reply to the oldest slot.

These are steps (e) to (g) of the diagram in request_path. Its owner (datastore_link) connects it and does the
handshake. target_conn handles deadlines, an unresponsive datastore and lost connections.

Invariants:
- a push message from the datastore answers no slot;
- a pause of the datastore counts as a pause of this process: waiting nodes saw this node as unresponsive, and have
  chosen other leaders;
- while the path holds writes back, queued requests are not sent, except one that is already partly sent;
- while a reply is awaited, new requests are batched up to gather_bytes. They are sent at the end of the turn in which a
  reply arrives;
- joined requests get one reply, which is split among them;
- nothing behind a gate is sent until all earlier requests are answered and the gate's owner has opened it.
"""

import logging
from collections import namedtuple

from libc.stdint cimport uint64_t
from libc.string cimport memcpy

from dynomite_mp.protocol.buffer cimport buf_consume, buf_len, buf_ptr, buf_shrink_idle
from dynomite_mp.protocol.frames cimport FRAME_ERROR, FRAME_MORE, reply_scan_reset
from dynomite_mp.workers.links.conn cimport KEEP_BYTES
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport (
    SLOT_HANDSHAKE, SLOT_JOINED, SLOT_PART, SLOT_SELECT, Slot, slots_at, slots_len,
)
from dynomite_mp.workers.links.target_conn cimport TargetConn

log = logging.getLogger("dynomite_mp.io")

# The first slot behind a gate, bytes_out at its start, and the callback that asks the gate's owner to open it.
SendGate = namedtuple("SendGate", ("slot", "offset", "ask"))

cdef enum:
    JOINED_BYTES = 16384            # at most, because the datastore answers none before it has looked up all keys


cdef class DatastoreConn(TargetConn):
    def __init__(self, DataPath path, owner, int group, int index):
        self.poll = path
        self.path = path
        self.owner = owner
        self.group = group
        self.index = index
        self.gates = []
        self.part_replies = []
        reply_scan_reset(&self.scan)

    cdef int flush(self) except -1:
        if self.is_up and not (self.send_blocked or self.is_early) and (self.path.holds_writes or self.gathers()):
            return 0
        if self.gates:
            self.withheld = self.bytes_out + buf_len(&self.outbuf) - self.kept - <uint64_t>self.gates[0].offset
        TargetConn.flush(self)
        if self.is_early and self.fd >= 0 and slots_at(&self.slots, self.slots.head).size <= self.kept:
            self.is_early = False
            self.poll.mark_ready(self)

    cdef void join(self) noexcept:
        """Merge the last queued request with the previous one, if that one is joinable and entirely unsent."""
        cdef size_t size = slots_at(&self.slots, self.slots.tail - 1).size
        cdef Slot* before = slots_at(&self.slots, self.slots.tail - 2)
        if (self.joined_tail + 1 == self.slots.tail and 0 < self.joined_bytes <= JOINED_BYTES - <ssize_t>size
                and slots_len(&self.slots) > 1 and buf_len(&self.outbuf) - self.kept >= before.size + size):
            before.kind = SLOT_JOINED
            self.path.protocol.join(self.outbuf.data + self.outbuf.tail - size)
            self.joined_bytes += size
        else:
            self.joined_bytes = size
        self.joined_tail = self.slots.tail

    cdef int shut_gate(self, ask) except -1:
        """Hold back what is queued next, and call ask(open_gate) once the earlier requests are answered.

        At least one request must precede the gate.
        """
        self.gates.append(SendGate(self.slots.tail, self.bytes_out + buf_len(&self.outbuf) - self.kept, ask))
        return 0

    def open_gate(self, bytes instead):
        if self.fd < 0:
            return
        assert self.is_asking and <size_t>len(instead) in (0, slots_at(&self.slots, self.slots.head).size)
        memcpy(buf_ptr(&self.outbuf), <const char*>instead, len(instead))
        del self.gates[0]
        self.is_asking = False
        self.withheld = 0
        self.poll.mark_dirty(self)

    cdef bint breaks_off(self, const char* p, size_t n) except -1:
        """Return whether an error reply stops the normal matching of replies.

        If the request is not completely sent, the reply waits for the rest, or the connection is closed. Otherwise the
        rest would be parsed as other requests. A refused SELECT also closes it, because later commands would run in the
        wrong database.
        """
        cdef Slot* slot = slots_at(&self.slots, self.slots.head) if slots_len(&self.slots) else NULL
        if slot == NULL or (slot.size <= self.kept and slot.kind != SLOT_SELECT):
            return False
        if self.path.protocol.refuses_early:
            self.is_early = True
            self.poll.mark_dirty(self)
            return True
        log.warning("%r refuses a request half-way and is closed: %s", self, p[:n].decode(errors="replace").strip())
        self.close_now(0)
        return True

    cdef bint gathers(self) noexcept:
        """Return whether queued requests wait for the outstanding replies, to be sent as one batch."""
        return self.kept > 0 and buf_len(&self.outbuf) - self.kept < self.path.gather_bytes

    cdef bint owes_line(self) noexcept:
        """Return whether the next reply is for joined requests, and nothing more is sent before it."""
        return self.gathers() and slots_at(&self.slots, self.slots.head).kind == SLOT_JOINED

    cdef int release(self) except -1:
        """Send the requests that were held back. The time that they waited does not count against the datastore."""
        self.last_activity_ns = self.poll.now_ns
        self.poll.mark_dirty(self)

    cdef int feed(self) except -1:
        cdef char* p
        cdef int framed
        cdef bint is_share
        cdef Slot slot
        self.heard()
        self.is_early = False
        while buf_len(&self.inbuf):
            p = buf_ptr(&self.inbuf)
            is_share = self.joined_bytes and slots_len(&self.slots) and (
                slots_at(&self.slots, self.slots.head).kind == SLOT_JOINED)
            if is_share:
                framed = self.path.protocol.cut_share(
                    buf_ptr(&self.outbuf), slots_at(&self.slots, self.slots.head).size, p, buf_len(&self.inbuf),
                    &self.scan)
            else:
                framed = self.path.protocol.next_reply(p, buf_len(&self.inbuf), &self.scan)
            if framed == FRAME_MORE:
                break
            if framed == FRAME_ERROR:
                log.error("%r sent what is no reply; the connection is closed", self)
                self.close_now(0)
                return 0
            if not self.scan.is_push:
                if self.scan.is_error and self.breaks_off(p, self.scan.pos):
                    reply_scan_reset(&self.scan)
                    return 0
                if self.take(&slot):
                    return 0
                if slot.kind == SLOT_HANDSHAKE:
                    self.handshake_reply(p, self.scan.pos)
                elif slot.kind < SLOT_PART:
                    self.path.target_reply(self, &slot, p, self.scan.pos, self.scan.is_error)
                elif self.path.protocol.for_store != NULL:
                    self.part_replies.append(p[:self.scan.pos])
                elif self.scan.is_error and self.refusal is None:
                    self.refusal = p[:self.scan.pos]
                self.let_go(&slot)
                if self.fd < 0:
                    return 0
            buf_consume(&self.inbuf, self.path.protocol.mend_share(p, &self.scan) if is_share else self.scan.pos)
            reply_scan_reset(&self.scan)
        if self.gates and not self.is_asking and self.gates[0].slot == self.slots.head:
            self.is_asking = True
            self.gates[0].ask(self.open_gate)
        if buf_len(&self.outbuf) > self.kept:
            self.poll.mark_dirty(self)          # send the requests that were batched meanwhile
        if self.inbuf.cap > KEEP_BYTES:
            buf_shrink_idle(&self.inbuf, 0)
        return 0
