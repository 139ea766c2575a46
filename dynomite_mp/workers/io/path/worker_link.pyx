"""The link between two io workers. It carries requests for a key to the worker that owns it, and their replies.

A link has one SPSC ring buffer in each direction. It keeps the requests that await a reply, and the replies that found
the ring buffer full. It knows neither clients nor datastores: the request path takes records from it and hands requests
to it.

    this worker --- WORKER_REQUEST(req_id, flags, deadline, original bytes) ---> worker that owns the key
                <-- WORKER_REPLY(req_id, status, reply bytes) ------------------

Invariants:
- req_id = boot << 48 | position in `waiting`, so a reply to a predecessor of this process or to an expired request is
  recognised and dropped;
- a full ring buffer refuses requests (the client is held) and delays replies (`overflow`, in order); nothing is lost;
- the doorbell is rung once a turn.
"""

from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memcpy

from dynomite_mp.ipc.message_codec cimport (
    HEAD_BYTES_MAX, MESSAGE_WORKER_REPLY, MESSAGE_WORKER_REQUEST, WorkerReply, WorkerRequest, decode_worker_reply,
    decode_worker_request, encode_worker_reply_head, encode_worker_request_head,
)
from dynomite_mp.ipc.counters cimport SlabWriter
from dynomite_mp.ipc.ring cimport SPILL_BIT, SpscRing
from dynomite_mp.protocol.buffer cimport buf_append, buf_consume, buf_free, buf_init, buf_len, buf_ptr
from dynomite_mp.workers.io.path.codes cimport POSITION_BITS
from dynomite_mp.workers.links.request cimport (
    Request, Slot, request_new, request_of, slots_at, slots_free, slots_init, slots_len, slots_push,
)

from dynomite_mp.errors import WIRE_ERRORS

cdef enum:
    SPILL_RECORD_BYTES = 64         # upper bound for the record that names a spill file

cdef bytes SPILL_FAILED = WIRE_ERRORS["spill_failed"].line


cdef class WorkerLink:
    """`spill` stores values above the ring buffer's record limit (ipc.spill). `boot` is this process's boot count."""

    def __init__(self, int peer_index, SpscRing outbound, SpscRing inbound, *, doorbell, spill, ring_index,
                 other_record, int boot, SlabWriter slab):
        self.peer_index = peer_index
        self.ring_index = ring_index
        self.slab = slab
        self.outbound = outbound
        self.inbound = inbound
        self.doorbell = doorbell
        self.spill = spill
        self.other_record = other_record
        self.id_high = <uint64_t>(boot & 0xFFFF) << POSITION_BITS
        slots_init(&self.waiting)
        buf_init(&self.overflow)
        buf_init(&self.reads)

    def __dealloc__(self):
        slots_free(&self.waiting)
        buf_free(&self.overflow)
        buf_free(&self.reads)

    def __repr__(self):
        return (f"<WorkerLink io[{self.peer_index}] waiting={slots_len(&self.waiting)}"
                f" overflow={buf_len(&self.overflow)}>")

    cdef int send_request(self, Request* request, uint32_t flags, uint64_t now_ns, uint64_t timeout_ns,
                          const char* p, size_t n, bint must_go, int kind, uint16_t bucket) except -1:
        """Send a request. Return OFFERED, OFFER_FULL (try later), or OFFER_FAILED (too large and cannot spill)."""
        cdef char head[HEAD_BYTES_MAX]
        cdef size_t head_len
        cdef Slot* slot
        cdef int offered
        if buf_len(&self.overflow) and not must_go:
            return OFFER_FULL
        slot = slots_push(&self.waiting)
        if slot == NULL:
            raise MemoryError
        head_len = encode_worker_request_head(head, self.id_high | (self.waiting.tail - 1), flags,
                                              (now_ns + timeout_ns) // 1000000, <uint32_t>n)
        offered = OFFER_FULL
        if buf_len(&self.overflow) == 0:
            offered = self.offer(MESSAGE_WORKER_REQUEST, head, head_len, p, n)
        if offered == OFFER_FULL and must_go:
            offered = self.keep(MESSAGE_WORKER_REQUEST, head, head_len, p, n)
        if offered != OFFERED:
            self.waiting.tail -= 1
            return offered
        slot.asked = request
        slot.queued_ns = now_ns
        slot.size = 0
        slot.kind = <uint8_t>kind
        slot.bucket = bucket
        if kind <= READ_WIDE and buf_append(&self.reads, p, n) == 0:
            slot.size = n
        return OFFERED

    cdef int send_reply(self, Request* request, const char* p, size_t n) except -1:
        cdef char head[HEAD_BYTES_MAX]
        cdef size_t head_len = encode_worker_reply_head(head, request.origin_id, request.reply_marks, <uint32_t>n)
        cdef int offered = OFFER_FULL
        if buf_len(&self.overflow) == 0:
            offered = self.offer(MESSAGE_WORKER_REPLY, head, head_len, p, n)
        if offered == OFFER_FAILED:
            return self.send_reply(request, SPILL_FAILED, len(SPILL_FAILED))
        if offered == OFFER_FULL:
            self.keep(MESSAGE_WORKER_REPLY, head, head_len, p, n)
        return 0

    cdef int keep(self, uint32_t type, const char* head, size_t head_len, const char* p, size_t n) except -1:
        """Keep a record that must not be dropped until the ring buffer has room."""
        cdef uint32_t frame[3]
        frame[0] = type
        frame[1] = <uint32_t>head_len
        frame[2] = <uint32_t>n
        if (buf_append(&self.overflow, <char*>frame, sizeof(frame)) < 0
                or buf_append(&self.overflow, head, head_len) < 0 or buf_append(&self.overflow, p, n) < 0):
            raise MemoryError
        return OFFERED

    cdef int send_overflow(self) except -1:
        """Send the records that were waiting for room in the ring buffer."""
        cdef uint32_t frame[3]
        cdef const char* p
        while buf_len(&self.overflow):
            p = buf_ptr(&self.overflow)
            memcpy(frame, p, sizeof(frame))
            p += sizeof(frame)
            if self.offer(frame[0], p, frame[1], p + frame[1], frame[2]) != OFFERED:
                break
            buf_consume(&self.overflow, sizeof(frame) + frame[1] + frame[2])
        return 0

    cdef int offer(self, uint32_t type, const char* head, size_t head_len, const char* p, size_t n) except -1:
        cdef int offered = self.outbound.c_offer2(type, head, head_len, p, n)
        if offered < 0:
            return self.offer_spilled(type, head[:head_len] + p[:n])
        if offered == 0:
            return OFFER_FULL
        self.must_ring = True
        return OFFERED

    cdef int offer_spilled(self, uint32_t type, bytes payload) except -1:
        """Send a value above the ring buffer's record limit through a file (ipc.spill)."""
        if not self.outbound.has_room(SPILL_RECORD_BYTES):
            return OFFER_FULL
        record = self.spill.write(self.ring_index, self.outbound.producer_pos, payload)
        if record is None:
            self.slab.count("spill_refused")
            return OFFER_FAILED
        if not self.outbound.offer(type | SPILL_BIT, record):
            self.spill.remove(record)
            return OFFER_FULL
        self.slab.count("spill_files")
        self.slab.count("spill_file_bytes", len(payload))
        self.must_ring = True
        return OFFERED

    cdef int next_record(self, const char** p, size_t* n, Request** request) except -1:
        """Looks at the next record; the pointers stay valid until done_record()."""
        cdef uint32_t type
        cdef const char* data
        cdef size_t size
        cdef WorkerRequest asked
        cdef WorkerReply answered
        cdef int found = self.inbound.c_peek(&type, &data, &size)
        if found == 0:
            return LINK_NOTHING
        if found < 0:
            raise ValueError(f"ring from io worker {self.peer_index} is corrupt")
        if type & SPILL_BIT:
            self.spill_record = data[:size]
            self.spilled = self.spill.read(self.spill_record)
            if self.spilled is None:
                return LINK_SKIP           # handled before this process's predecessor died
            type &= ~<uint32_t>SPILL_BIT
            data = self.spilled
            size = len(self.spilled)
        if type == MESSAGE_WORKER_REQUEST and decode_worker_request(data, size, &asked):
            request[0] = request_new()
            if request[0] == NULL:
                raise MemoryError
            request[0].refs = 1
            request[0].worker = <unsigned char>(self.peer_index + 1)
            request[0].origin_id = asked.req_id
            request[0].size = asked.request_len
            self.flags = asked.flags
            p[0] = asked.request
            n[0] = asked.request_len
            return LINK_TOOK_REQUEST
        if type == MESSAGE_WORKER_REPLY and decode_worker_reply(data, size, &answered):
            request[0] = self.take(answered.req_id)
            self.reply_status = answered.status
            p[0] = answered.reply
            n[0] = answered.reply_len
            return LINK_TOOK_REPLY if request[0] != NULL else LINK_SKIP
        self.other_record(type, data[:size])
        return LINK_SKIP

    cdef int done_record(self) except -1:
        if self.spill_record is not None:
            self.spill.remove(self.spill_record)
            self.spill_record = self.spilled = None
        self.inbound.c_advance()

    cdef Request* take(self, uint64_t req_id) noexcept:
        """Take the request that a reply is for. Return NULL if it has expired or belonged to a predecessor."""
        cdef uint64_t position = req_id & ((<uint64_t>1 << POSITION_BITS) - 1)
        cdef Request* request
        if req_id - position != self.id_high or position < self.waiting.head or position >= self.waiting.tail:
            return NULL
        request = request_of(slots_at(&self.waiting, position))
        slots_at(&self.waiting, position).asked = NULL
        while slots_len(&self.waiting) and slots_at(&self.waiting, self.waiting.head).asked == NULL:
            buf_consume(&self.reads, slots_at(&self.waiting, self.waiting.head).size)
            self.waiting.head += 1
        return request

    cdef Request* next_expired(self, uint64_t now_ns, uint64_t timeout_ns) noexcept:
        """The oldest request past its deadline, taken out of the link; NULL when there is none."""
        cdef Slot* slot
        if slots_len(&self.waiting) == 0:
            return NULL
        slot = slots_at(&self.waiting, self.waiting.head)
        if slot.queued_ns + timeout_ns > now_ns:
            return NULL
        return self.take(self.id_high | self.waiting.head)

    cdef list overdue_reads(self, uint64_t now_ns, uint64_t silence_ns):
        """Return (id, bytes) of each read that has waited for `silence_ns` while the other worker answered nothing.

        A read is left out if that worker also has a write of the same key. The read must see an earlier write and not a
        later one, and the worker may resume at any time.
        """
        cdef uint64_t at
        cdef size_t offset = 0
        cdef Slot* slot
        cdef list found = []
        cdef set written = set()
        if self.heard_ns + silence_ns > now_ns:
            return found
        for at in range(self.waiting.head, self.waiting.tail):
            slot = slots_at(&self.waiting, at)
            if slot.kind == WRITE_WIDE:
                return found
            if slot.kind == WRITE_ONE:
                written.add(slot.bucket)
        at = self.waiting.head
        while at < self.waiting.tail and slots_at(&self.waiting, at).queued_ns + silence_ns <= now_ns:
            slot = slots_at(&self.waiting, at)
            if slot.asked != NULL and slot.size and not (written if slot.kind == READ_WIDE else slot.bucket in written):
                found.append((self.id_high | at, buf_ptr(&self.reads)[offset:offset + slot.size]))
            offset += slot.size
            at += 1
        return found

    cdef void ring_doorbell(self) noexcept:
        if self.must_ring:
            self.must_ring = False
            self.doorbell.c_ring()
