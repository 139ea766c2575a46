"""An outgoing connection to another node. It sends request frames, and matches replies by the id that they echo.

This is the peer side of (d') and (g) in the diagram of request_path. Its owner (peer_link) connects it and sends a
first PING, whose version marks this node as dynomite-mp. A peer that replies with version 2 or later is one too.
target_conn handles deadlines, unresponsive peers and lost connections. This module does not know who owns a key.

    outbuf (plain link)      header payload header payload ...        sent unchanged
    outbuf (batches)         header step payload step payload ... header payload ...
    outbuf (encrypted link)  payload payload ...                      kept in case of a loss; `wire` is sent

Invariants:
- a request's id is the position of its slot in the queue. A reply with a smaller id than the oldest slot's is stale and
  is dropped. A larger id means that the earlier requests will get no reply;
- a frame of the log gets no reply within a datacenter. Its slot leaves the queue when it is sent and is the oldest;
- one reply may answer a run of requests, and then carries the id of the last;
- a batch stays open until something else is queued or anything is sent. Its header is in the slot of its first write.
"""

import logging

from libc.stdint cimport uint64_t

from dynomite_mp.protocol.buffer cimport (
    buf_append, buf_consume, buf_free, buf_init, buf_len, buf_ptr, buf_shrink_idle, buf_tail,
)
from dynomite_mp.protocol.dnode.header cimport (
    BATCH_ORIGIN, BATCH_STEP, DNODE_BATCH, DNODE_ENCRYPTED, DNODE_LOG, DNODE_REQ, DNODE_RES, DNODE_VERSION_C,
    DNODE_VERSION_NEWEST, DNODE_VERSION_OURS, EXTENSION_MOST, EXTENSION_RUN, EXTENSION_RUN_MOST,
    STEP_HAS_ORIGIN, Extension, decode_extension, dnode_payload_is_exact, dnode_scan_reset, encode_dnode, next_dnode,
    put_batch_length, put_origin, put_step,
)
from dynomite_mp.protocol.frames cimport FRAME_ERROR, FRAME_MORE, reply_scan_reset
from dynomite_mp.workers.links.conn cimport KEEP_BYTES
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport (
    SLOT_HANDSHAKE, SLOT_ONE_WAY, SLOT_PROBE, SLOT_REQUEST, Request, Slot, slots_at, slots_len,
)
from dynomite_mp.workers.links.target_conn cimport TargetConn

log = logging.getLogger("dynomite_mp.io")

cdef enum:
    HEAD_ROOM = 512
    BATCH_MOST = 262144             # bytes of a batch
    BATCHED_MOST = 16384            # bytes of a write in a batch; beside a larger one, a header costs nothing
    SEVEN_DIGITS = 9999999          # placeholder for a payload length that is not known yet


cdef bytes PING = b"*1\r\n$4\r\nPING\r\n"


cdef class PeerOutConn(TargetConn):
    def __init__(self, DataPath path, owner, int node, int index, bint same_dc, cipher):
        self.poll = path
        self.path = path
        self.owner = owner
        self.node = node
        self.index = index
        self.same_dc = same_dc
        self.cipher = cipher
        buf_init(&self.wire)
        if cipher is not None:
            self.sendbuf = &self.wire
        dnode_scan_reset(&self.head)
        reply_scan_reset(&self.scan)

    def __dealloc__(self):
        buf_free(&self.wire)

    def send_handshake(self, bytes command):
        """Send a handshake frame. Its version marks this node as dynomite-mp."""
        cdef char[HEAD_ROOM] head
        cdef Slot* slot
        self.is_ours = True
        slot = self.enqueue_frame(head, DNODE_REQ, b"d", 1, command, len(command))
        self.is_ours = False
        if slot == NULL:
            raise MemoryError
        slot.kind = SLOT_HANDSHAKE

    def ask_more(self, bytes question):
        """Send a request for the owner. Its reply goes to owner.on_handshake."""
        cdef char[HEAD_ROOM] head
        cdef Slot* slot = self.enqueue_frame(head, DNODE_REQ, b"d", 1, question, len(question))
        if slot != NULL:
            slot.kind = SLOT_HANDSHAKE

    cdef int probe(self) except -1:
        """Probe an unresponsive peer. It drops frames that it cannot read, so an awaited reply may never come."""
        cdef char[HEAD_ROOM] head
        cdef Slot* slot = self.enqueue_frame(head, DNODE_REQ, b"d", 1, PING, len(PING))
        if slot != NULL:
            slot.kind = SLOT_PROBE
        return 0

    def check(self, double silent_ms):
        """Probe a peer whose heartbeats have been missing for `silent_ms`. That time counts as unresponsive."""
        cdef Slot* slot
        if self.is_silent:
            return
        self.poll.read_clock()
        self.probe()
        if slots_len(&self.slots):
            slot = slots_at(&self.slots, self.slots.tail - 1)
            slot.queued_ns -= min(slot.queued_ns, <uint64_t>(silent_ms * 1e6))

    cdef Slot* enqueue_frame(self, char* head, int type, const char* data, size_t data_len,
                             const char* p, size_t n) noexcept:
        """Queue a request frame and return its slot, or NULL if memory is out. `head` is room for the header."""
        cdef size_t head_len
        cdef Slot* slot
        if self.cipher is not None:
            return self.enqueue_secret(type, data, data_len, p, n)
        self.seal()
        head_len = encode_dnode(head, self.slots.tail + 1, type, 0,
                                DNODE_VERSION_NEWEST if self.is_ours else DNODE_VERSION_C, self.same_dc,
                                data, data_len, n)
        slot = self.enqueue(head, head_len, p, n)
        if slot != NULL:
            slot.head_len = <unsigned short>head_len
        return slot

    # ---- frames of the replication log

    cdef int enqueue_log(self, const char* p, size_t n) except -1:
        """Another datacenter replies, so that the sender can choose the connection with the least backlog."""
        cdef char[HEAD_ROOM] head
        cdef Slot* slot
        cdef bint was_ticking = self.path.ticking
        self.path.ticking |= self.same_dc           # without a reply there is no deadline to start the timer for
        slot = self.enqueue_frame(head, DNODE_LOG, b"d", 1, p, n)
        if self.same_dc:
            self.path.ticking = was_ticking
        if slot == NULL:
            raise MemoryError
        slot.kind = SLOT_ONE_WAY if self.same_dc else SLOT_PROBE
        return 0

    cdef void drop_one_way(self) noexcept:
        """Drop the oldest slots while they are sent and await no reply."""
        cdef Slot* oldest
        cdef Slot slot
        while slots_len(&self.slots) and self.fd >= 0:
            oldest = slots_at(&self.slots, self.slots.head)
            if oldest.kind != SLOT_ONE_WAY or oldest.size > self.kept:
                break
            self.take(&slot)
            self.let_go(&slot)

    # ---- batches of writes

    cdef Slot* enqueue_write(self, Request* request, const char* p, size_t n) noexcept:
        """Queue a timestamped write for a dynomite-mp node. It joins the open batch if it is compatible."""
        cdef char[HEAD_ROOM + BATCH_STEP + BATCH_ORIGIN] head
        cdef const char* data = NULL
        cdef size_t data_len
        if self.batch_bytes and self.may_join(request, n):
            return self.enqueue_step(request, head, 0, self.batch_timestamp, p, n)
        data_len = self.path.describe_write(request, &data)
        if not self.takes_batches or self.cipher is not None or n > BATCHED_MOST or data_len > EXTENSION_MOST:
            return self.enqueue_frame(head, DNODE_REQ, data, data_len, p, n)
        self.seal()
        self.batch_head_len = encode_dnode(head, self.slots.tail + 1, DNODE_REQ, DNODE_BATCH, DNODE_VERSION_NEWEST,
                                           self.same_dc, data, data_len, SEVEN_DIGITS)
        self.batch_group, self.batch_marks = request.group, request.marks
        self.batch_id = request.id
        return self.enqueue_step(request, head, self.batch_head_len, request.timestamp, p, n)

    cdef bint may_join(self, Request* request, size_t n) noexcept:
        return (request.group == self.batch_group and request.marks == self.batch_marks
                and request.timestamp >= self.batch_timestamp
                and request.timestamp - self.batch_timestamp <= <uint32_t>-1
                and n <= BATCHED_MOST and self.batch_bytes + n < BATCH_MOST
                and (self.takes_origins or self.is_next(request)))

    cdef bint is_next(self, Request* request) noexcept:
        """Return whether the write's id can be encoded as a one-byte step from the id of the last write."""
        return (request.id.origin_node == self.batch_id.origin_node
                and request.id.origin_boot == self.batch_id.origin_boot
                and request.id.origin_worker == self.batch_id.origin_worker
                and request.id.sequence >= self.batch_id.sequence
                and request.id.sequence - self.batch_id.sequence <= <uint8_t>-1)

    cdef Slot* enqueue_step(self, Request* request, char* head, size_t head_len, uint64_t timestamp,
                            const char* p, size_t n) noexcept:
        cdef Slot* slot
        if self.is_next(request):
            put_step(head + head_len, <uint32_t>(request.timestamp - timestamp),
                     <uint8_t>(request.id.sequence - self.batch_id.sequence), request.conflict)
        else:
            put_step(head + head_len, <uint32_t>(request.timestamp - timestamp), 0,
                     request.conflict | <int>STEP_HAS_ORIGIN)
            put_origin(head + head_len + BATCH_STEP, request.id.origin_node, request.id.origin_boot,
                       request.id.origin_worker, request.id.sequence)
            head_len += BATCH_ORIGIN
        head_len += BATCH_STEP
        slot = self.enqueue(head, head_len, p, n)
        if slot != NULL:
            slot.head_len = <unsigned short>head_len
            self.batch_bytes += head_len + n
            self.batch_id = request.id
            self.batch_timestamp = request.timestamp
        return slot

    cdef void seal(self) noexcept:
        """Close the open batch, and write its length into its header."""
        if self.batch_bytes:
            put_batch_length(buf_tail(&self.outbuf) - self.batch_bytes + self.batch_head_len,
                             self.batch_bytes - self.batch_head_len)
            self.batch_bytes = 0

    def move_to(self, PeerOutConn successor):
        assert successor is None or (self.cipher is None and successor.cipher is None)
        self.successor = successor
        self.poll.mark_dirty(self)

    cdef bint changes_socket(self) except -1:
        """Take over the successor's socket if no reply is awaited. Return whether queued requests have to wait."""
        cdef PeerOutConn successor = self.successor
        if successor.fd < 0 or self.send_blocked:   # a request that is half sent must be finished
            return False
        if self.kept or buf_len(&self.inbuf):
            return True
        self.successor = None
        self.swap_socket(successor)
        self.last_activity_ns = self.poll.now_ns
        self.owner.on_moved()
        successor.close_now(0)
        return False

    cdef int flush(self) except -1:
        if self.successor is not None and self.changes_socket():
            return 0
        self.seal()
        TargetConn.flush(self)
        if not self.is_matching:
            self.drop_one_way()
        if self.is_silent and slots_len(&self.slots) == 0 and self.fd >= 0:
            self.probe()                            # it has accepted a backlog, but only a reply ends the silence

    # ---- encrypted links

    cdef Slot* enqueue_secret(self, int type, const char* data, size_t data_len, const char* p, size_t n):
        """Queue a request frame on an encrypted link. The first frame carries the session key."""
        cdef char[HEAD_ROOM] head
        cdef bytes field = data[:data_len] if self.key_sent else self.cipher.sealed_key
        cdef bytes secret = self.cipher.encrypt(p[:n])
        cdef size_t head_len = encode_dnode(
            head, self.slots.tail + 1, type, DNODE_ENCRYPTED,
            DNODE_VERSION_NEWEST if self.is_ours else DNODE_VERSION_C, self.same_dc, field, len(field), len(secret))
        cdef Slot* slot = self.enqueue(NULL, 0, p, n)
        if slot == NULL:
            return NULL
        self.key_sent = True
        self.kept += n
        if buf_append(&self.wire, head, head_len) < 0 or buf_append(&self.wire, secret, len(secret)) < 0:
            raise MemoryError
        return slot

    # ---- replies

    cdef int on_unsent(self, int error) except -1:
        """Read the last replies of a node that has stopped. A write without its reply would be sent again as a hint."""
        while self.fd >= 0:
            self.readable()
            if self.got <= 0:
                break
        self.close_now(error)

    cdef int feed(self) except -1:
        cdef const char* p
        cdef size_t n
        cdef int framed
        self.heard()
        while buf_len(&self.inbuf):
            if not self.has_head:
                framed = next_dnode(buf_ptr(&self.inbuf), buf_len(&self.inbuf), &self.head)
                if framed == FRAME_MORE:
                    break
                if framed == FRAME_ERROR:
                    log.error("%r sent what is no peer frame; the connection is closed", self)
                    self.close_now(0)
                    return 0
                self.has_head = True
            p = buf_ptr(&self.inbuf) + self.head.pos
            n = buf_len(&self.inbuf) - self.head.pos
            if dnode_payload_is_exact(&self.head) or self.head.type != DNODE_RES:
                if n < self.head.payload_len:
                    break
                n = self.head.payload_len
            else:
                framed = self.path.protocol.next_reply(p, n, &self.scan)
                if framed == FRAME_MORE:
                    break
                if framed == FRAME_ERROR:
                    log.error("%r sent a reply that is none; the connection is closed", self)
                    self.close_now(0)
                    return 0
                n = self.scan.pos
            if self.head.type == DNODE_RES:
                self.is_matching = True
                self.match(p, n)
                self.is_matching = False
                if self.fd < 0:
                    return 0
            buf_consume(&self.inbuf, self.head.pos + n)
            dnode_scan_reset(&self.head)
            reply_scan_reset(&self.scan)
            self.has_head = False
        if self.successor is not None:
            self.poll.mark_dirty(self)
        if self.inbuf.cap > KEEP_BYTES:
            buf_shrink_idle(&self.inbuf, 0)
        return 0

    cdef int read_extension(self) except -1:
        """Read the extension in the header of a dynomite-mp node's reply."""
        cdef Extension extension
        if not decode_extension(buf_ptr(&self.inbuf) + self.head.data_off, self.head.data_len, &extension):
            return 0
        self.reply_marks = extension.flags
        if extension.fields & EXTENSION_RUN:
            self.reply_run = extension.run
        return self.path.heard_clock(self, max(extension.clock, extension.timestamp))

    cdef int match(self, const char* p, size_t n) except -1:
        """Pass the reply just read to the slot whose id it echoes, or to a run of slots."""
        cdef bytes plain = None
        cdef uint64_t id
        self.version_seen = self.head.version
        self.reply_marks = 0
        self.reply_run = 1
        if self.head.data_len > 1 and self.head.version >= DNODE_VERSION_OURS:
            self.read_extension()
        if self.head.flags & DNODE_ENCRYPTED:
            plain = self.cipher.decrypt(p[:n]) if self.cipher is not None else None
            if plain is None:
                log.error("%r sent a reply that cannot be decrypted; it is dropped", self)
                return 0
            p, n = plain, len(plain)
        if self.reply_run - 1 >= EXTENSION_RUN_MOST or self.reply_run > self.head.id:
            log.error("%r sent a reply to %d requests; the connection is closed", self, self.reply_run)
            self.close_now(0)
            return 0
        for id in range(self.head.id - self.reply_run + 1, self.head.id + 1):
            self.match_one(id, p, n)
            if self.fd < 0:
                return 0
        return 0

    cdef int match_one(self, uint64_t id, const char* p, size_t n) except -1:
        cdef Slot slot
        while slots_len(&self.slots) and id > self.slots.head + 1:
            self.path.target_mismatch(self)
            if self.take(&slot):
                return 0
            if slot.kind == SLOT_REQUEST:
                self.path.target_lost(self, &slot, buf_ptr(&self.outbuf), slot.size)
            self.let_go(&slot)
            self.drop_one_way()
        if slots_len(&self.slots) == 0 or id < self.slots.head + 1:
            self.path.target_mismatch(self)
            return 0
        if self.take(&slot):
            return 0
        if slot.kind == SLOT_HANDSHAKE:
            self.handshake_reply(p, n)
        elif slot.kind == SLOT_REQUEST:
            self.path.target_reply(self, &slot, p, n, self.path.protocol.is_error(p, n))
        self.let_go(&slot)
        self.drop_one_way()
        return 0
