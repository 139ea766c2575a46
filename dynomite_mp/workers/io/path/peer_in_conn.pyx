"""An incoming connection from another node. It reads request frames, and sends framed replies in the same order.

The data path treats it as a source like a client, except that every reply carries the id of its request. A plain frame
from a Netflix Dynomite node may state a wrong payload length, so the request is parsed to find its end. This module
knows neither what a request means nor who owns a key.

    10 .. 25: a batch of writes                   ------>
                                                  <------    25, run of 16: the same reply to each of them

Invariants:
- replies are sent in order;
- a request that cannot be served never closes the connection;
- a frame that cannot be decrypted is dropped, as in Netflix Dynomite;
- everything that a killed node had sent is still read.
"""

import logging

from libc.string cimport memcmp, memcpy

from dynomite_mp.protocol.buffer cimport buf_append, buf_consume, buf_len, buf_ptr, buf_shrink_idle
from dynomite_mp.protocol.dnode.header cimport (
    BATCH_STEP, DNODE_BATCH, DNODE_ENCRYPTED, DNODE_GOSSIP_SYN, DNODE_HEADER_MOST, DNODE_LOG, DNODE_REQ,
    DNODE_REQ_FORWARD, DNODE_RES, DNODE_VERSION_BATCHES, DNODE_VERSION_C, DNODE_VERSION_LOG, DNODE_VERSION_NEWEST,
    DNODE_VERSION_OURS, EXTENSION_MOST, EXTENSION_ORIGIN, EXTENSION_RUN_MOST, EXTENSION_TIMESTAMP, Extension,
    decode_extension, dnode_payload_is_exact, dnode_scan_reset, encode_dnode, next_dnode, step_len, take_step,
)
from dynomite_mp.protocol.frames cimport FRAME_ERROR, FRAME_MORE, FRAME_OK, request_scan_reset
from dynomite_mp.workers.links.conn cimport EPOLLET, EPOLLIN, KEEP_BYTES, REQUESTS_PER_TURN, Conn
from dynomite_mp.workers.links.hooks cimport GROUP_BASIC, GROUP_TYPED, HOLD, DataPath
from dynomite_mp.workers.links.request cimport Request, request_new, request_release
from dynomite_mp.workers.io.path.source_conn cimport SourceConn

from dynomite_mp.errors import WIRE_ERRORS

log = logging.getLogger("dynomite_mp.io")

cdef enum:
    MORE = -1
    BROKEN = -2
    DROPPED = 0
    WHOLE = 1
    TLS_HANDSHAKE = 0x16            # the first byte of TLS, and of no frame
    GREETING_BYTES = 65536          # no PING or introduction is longer


cdef class PeerInConn(SourceConn):
    def __init__(self, DataPath path, int fd, address, keys):
        self.poll = path
        self.path = path
        self.fd = fd
        self.address = address
        self.keys = keys
        self.frames_replies = True
        self.goes_first = True
        self.version_seen = DNODE_VERSION_C
        dnode_scan_reset(&self.head)
        request_scan_reset(&self.scan)
        path.add(self, EPOLLIN)
        path.peer_opened(self, 1)

    cdef int feed(self) except -1:
        cdef int budget = REQUESTS_PER_TURN
        cdef int framed
        cdef const char* p = NULL
        cdef size_t n = 0
        if self.bytes_in == buf_len(&self.inbuf) and self.is_client():
            if self.gate is not None and self.tls is None and buf_ptr(&self.inbuf)[0] == TLS_HANDSHAKE:
                self.gate.on_tls()
                return 0
            return self.send_away()
        while self.pause_bits == 0 and buf_len(&self.inbuf):
            framed = WHOLE if self.has_head else self.read_head()
            if framed == WHOLE:
                framed = self.batched(&p, &n) if self.batch_left else self.payload(&p, &n)
            if framed == MORE:
                if self.gate is not None and buf_len(&self.inbuf) > GREETING_BYTES:
                    self.screen(NULL, 0)            # refuse an unknown peer before its request fills the memory
                break
            if framed == BROKEN:
                log.error("peer %s sent a request that is none; the connection is closed", self.address)
                self.close_now(0)
                return 0
            if framed == WHOLE:
                if budget == 0:
                    self.poll.mark_ready(self)
                    break
                budget -= 1
                if self.gate is not None and self.screen(p, n):
                    if self.is_finishing:
                        break
                elif (self.serve_batched(p) if self.batch_left else self.serve(p, n)) == HOLD:
                    break
                if self.fd < 0:
                    return 0
            self.next_frame()
        if self.is_finishing:
            self.poll.mark_dirty(self)
        if self.inbuf.cap > KEEP_BYTES:
            buf_shrink_idle(&self.inbuf, 0)
        return 0

    def close(self):
        self.close_now(0)

    cdef int screen(self, const char* p, size_t n) except -1:
        """Show the frame at hand to the gate. Return 1 if the gate has answered it, and 0 if it is to be served.

        `p` is NULL if the frame is incomplete.
        """
        cdef Request* request
        cdef bytes reply
        gate = self.gate
        if p == NULL:
            reply = gate.hear_start(self.head.flags & DNODE_ENCRYPTED != 0, self.head.same_dc != 0)
        else:
            reply = gate.hear(p[:min(n, <size_t>GREETING_BYTES)], self.plain is not None, self.head.same_dc != 0)
        if reply is None:
            return 0
        request = request_new()
        if request == NULL:
            raise MemoryError
        request.refs, request.origin_id = 1, self.head.id
        self.version_seen = self.head.version
        self.emit(request, reply, len(reply))
        request_release(request)
        self.poll.mark_dirty(self)
        if gate.is_refused:
            self.finish()
        return 1

    cdef bint is_client(self) noexcept:
        """Return whether the first byte cannot start a peer frame. Otherwise the search for one would never end."""
        return buf_len(&self.inbuf) > 0 and buf_ptr(&self.inbuf)[0] not in b" $"

    cdef int send_away(self) except -1:
        buf_consume(&self.inbuf, buf_len(&self.inbuf))
        self.path.protocol.append_error(&self.outbuf, WIRE_ERRORS["port_of_nodes"].code)
        return self.finish()

    cdef int read_head(self) except -3:
        """Parse the header of the next frame. Return WHOLE, MORE or BROKEN."""
        cdef int framed = next_dnode(buf_ptr(&self.inbuf), buf_len(&self.inbuf), &self.head)
        if framed != FRAME_OK:
            return MORE if framed == FRAME_MORE else BROKEN
        self.has_head = True
        if self.head.flags & DNODE_BATCH and self.head.version >= DNODE_VERSION_BATCHES:
            return self.open_batch()
        return WHOLE

    cdef void next_frame(self) noexcept:
        """Drop the frame or batched write at the head of the input."""
        self.has_whole = False
        if self.batch_left:
            self.batch_left -= self.step_len + self.scan.pos
            self.batch_next += 1
            buf_consume(&self.inbuf, self.step_len + self.scan.pos)
        else:
            buf_consume(&self.inbuf, self.head.pos + self.payload_len)
            self.plain = None
        request_scan_reset(&self.scan)
        if self.batch_left == 0:
            dnode_scan_reset(&self.head)
            self.has_head = False

    cdef int payload(self, const char** p, size_t* n) except -3:
        """Find the first frame's payload. Return MORE (incomplete), WHOLE, DROPPED (nothing to serve) or BROKEN."""
        cdef size_t have = buf_len(&self.inbuf) - self.head.pos
        cdef int framed
        p[0] = buf_ptr(&self.inbuf) + self.head.pos
        if self.plain is not None:
            p[0], n[0] = self.plain, len(self.plain)
            return WHOLE
        if dnode_payload_is_exact(&self.head):
            if have < self.head.payload_len:
                return MORE
            n[0] = self.payload_len = self.head.payload_len
        elif self.head.type == DNODE_REQ or self.head.type == DNODE_REQ_FORWARD:
            framed = self.path.protocol.next_request(p[0], have, &self.scan)
            if framed == FRAME_MORE:
                return MORE
            if framed == FRAME_ERROR or (self.scan.is_inline and self.scan.argc > 0):
                return BROKEN
            n[0] = self.payload_len = self.scan.pos
            return WHOLE
        else:
            if have < self.head.payload_len:
                return MORE
            n[0] = self.payload_len = self.head.payload_len
        if self.head.flags & DNODE_ENCRYPTED:
            if self.open_secret(p[0], n[0]) != WHOLE:
                return DROPPED
            p[0], n[0] = self.plain, len(self.plain)
        if self.head.type == DNODE_REQ or self.head.type == DNODE_REQ_FORWARD:
            request_scan_reset(&self.scan)
            if self.path.protocol.next_request(p[0], n[0], &self.scan) != FRAME_OK or (
                    self.scan.is_inline and self.scan.argc > 0):
                return BROKEN                       # nodes never send inline commands
        return WHOLE

    cdef int open_secret(self, const char* p, size_t n) except -3:
        """Decrypt; the first encrypted frame of a connection brings the key in its data field."""
        cdef const char* data = buf_ptr(&self.inbuf) + self.head.data_off
        if self.keys is None:
            log.error("peer %s sends encrypted frames, but this node has no key; set secure_server_option",
                      self.address)
            return DROPPED
        if self.head.data_len > 1 and not self.is_extension(data):
            self.cipher = self.keys.open_key(data[:self.head.data_len])
        self.plain = self.cipher.decrypt(p[:n]) if self.cipher is not None else None
        if self.plain is None:
            log.error("peer %s sent a frame that cannot be decrypted; it is dropped", self.address)
            return DROPPED
        return WHOLE

    cdef bint is_extension(self, const char* data) noexcept:
        """Return whether the data field is an extension, and not the session key of an encrypted frame."""
        cdef Extension extension
        return self.head.version >= DNODE_VERSION_OURS and decode_extension(data, self.head.data_len, &extension)

    cdef int serve(self, const char* p, size_t n) except -1:
        cdef Extension extension
        cdef const char* data = buf_ptr(&self.inbuf) + self.head.data_off
        self.has_whole = True
        self.version_seen = self.head.version
        self.frame_id = self.head.id
        self.group = GROUP_BASIC
        if self.head.type == DNODE_LOG and self.head.version >= DNODE_VERSION_LOG:
            return self.path.peer_log(self, p[:n], not self.head.same_dc)
        if self.head.type == DNODE_GOSSIP_SYN:
            self.path.peer_gossip(self, p, n)
            return 0
        if self.head.type != DNODE_REQ and self.head.type != DNODE_REQ_FORWARD:
            return 0                                # Netflix Dynomite drops these as well
        if self.scan.argc == 0:
            return 0
        if self.head.data_len > 1 and self.head.version >= DNODE_VERSION_OURS and decode_extension(
                data, self.head.data_len, &extension):
            self.group = GROUP_TYPED if extension.protocol == 3 else GROUP_BASIC
            return self.path.handle_peer(self, p, &self.scan, self.head.type == DNODE_REQ_FORWARD, &extension)
        return self.path.handle_peer(self, p, &self.scan, self.head.type == DNODE_REQ_FORWARD, NULL)

    # ---- batches

    cdef int open_batch(self) except -3:
        """Consume the header of a batch, which leaves its first write at the head of the input."""
        if (self.head.type != DNODE_REQ or self.head.payload_len == 0 or self.head.flags & DNODE_ENCRYPTED
                or not decode_extension(buf_ptr(&self.inbuf) + self.head.data_off, self.head.data_len, &self.batch)
                or self.batch.fields & (EXTENSION_TIMESTAMP | EXTENSION_ORIGIN)
                != EXTENSION_TIMESTAMP | EXTENSION_ORIGIN):
            return BROKEN
        self.version_seen = self.head.version
        self.batch_left = self.head.payload_len
        self.batch_next = self.head.id
        buf_consume(&self.inbuf, self.head.pos)
        return WHOLE

    cdef int batched(self, const char** p, size_t* n) except -3:
        """Parse the batched write at the head of the input. Return MORE (incomplete), WHOLE or BROKEN."""
        cdef size_t have = buf_len(&self.inbuf)
        cdef int framed
        if have <= <size_t>BATCH_STEP:
            return MORE
        self.step_len = step_len(buf_ptr(&self.inbuf))
        if have <= self.step_len:
            return MORE if have < self.batch_left else BROKEN
        p[0] = buf_ptr(&self.inbuf) + self.step_len
        if not self.has_whole:
            framed = self.path.protocol.next_request(p[0], have - self.step_len, &self.scan)
            if framed == FRAME_MORE and have < self.batch_left:
                return MORE
            if (framed != FRAME_OK or self.scan.is_inline or self.scan.argc == 0
                    or self.scan.pos + self.step_len > self.batch_left):
                return BROKEN
        n[0] = self.scan.pos
        return WHOLE

    cdef int serve_batched(self, const char* p) except -1:
        if not self.has_whole:                      # otherwise this is a retry after HOLD
            take_step(p - self.step_len, &self.batch)
        self.has_whole = True
        self.frame_id = self.batch_next
        self.group = GROUP_TYPED if self.batch.protocol == 3 else GROUP_BASIC
        return self.path.handle_peer(self, p, &self.scan, False, &self.batch)

    # ---- replies

    cdef int emit(self, Request* request, const char* p, size_t n) except -1:
        """Send a reply as a frame that echoes the request's id."""
        cdef char[DNODE_HEADER_MOST + EXTENSION_MOST] head
        cdef char[EXTENSION_MOST] data
        cdef size_t data_len = 1
        cdef size_t head_len
        cdef int version = DNODE_VERSION_C
        cdef bytes secret
        if self.joins_run(request, p, n):
            return 0
        self.end_run()
        data[0] = c"d"
        if self.version_seen >= DNODE_VERSION_OURS:
            version = min(self.version_seen, DNODE_VERSION_NEWEST)
        if version >= DNODE_VERSION_OURS and (request.reply_marks or request.is_behind or request.command == 0):
            data_len = self.path.describe_reply(request, data)
        if self.cipher is not None:
            secret = self.cipher.encrypt(p[:n])
            head_len = encode_dnode(head, request.origin_id, DNODE_RES, DNODE_ENCRYPTED, version, self.head.same_dc,
                                    data, data_len, len(secret))
            buf_append(&self.outbuf, head, head_len)
            buf_append(&self.outbuf, secret, len(secret))
            self.path.slab.add(self.path.cells.dnode_response_bytes, head_len + len(secret))
            return 0
        head_len = encode_dnode(head, request.origin_id, DNODE_RES, 0, version, self.head.same_dc, data,
                                data_len, n)
        buf_append(&self.outbuf, head, head_len)
        buf_append(&self.outbuf, p, n)
        self.path.slab.add(self.path.cells.dnode_response_bytes, head_len + n)
        return 0

    cdef bint joins_run(self, Request* request, const char* p, size_t n) noexcept:
        """Add the reply to a run of equal replies that share one frame. Return False if it needs its own frame."""
        if (self.version_seen < DNODE_VERSION_BATCHES or self.cipher is not None or n > RUN_ROOM or n == 0
                or request.reply_marks or request.command == 0):
            return False
        if (self.run == 0 or request.origin_id != self.run_id + 1 or n != self.run_len
                or self.run == EXTENSION_RUN_MOST or memcmp(p, self.run_reply, n) != 0):
            self.end_run()
            self.run_len = n
            memcpy(self.run_reply, p, n)
        self.run += 1
        self.run_id = request.origin_id
        self.run_tells_time |= request.is_behind
        return True

    cdef void end_run(self) noexcept:
        cdef char[DNODE_HEADER_MOST + EXTENSION_MOST] head
        cdef char[EXTENSION_MOST] data
        cdef size_t data_len = 1
        cdef size_t head_len
        if self.run == 0:
            return
        data[0] = c"d"
        if self.run > 1 or self.run_tells_time:
            data_len = self.path.describe_run(self.run, data)
        head_len = encode_dnode(head, self.run_id, DNODE_RES, 0, min(self.version_seen, DNODE_VERSION_NEWEST),
                                self.head.same_dc, data, data_len, self.run_len)
        buf_append(&self.outbuf, head, head_len)
        buf_append(&self.outbuf, self.run_reply, self.run_len)
        self.path.slab.add(self.path.cells.dnode_response_bytes, head_len + self.run_len)
        self.run = 0
        self.run_tells_time = False

    cdef int flush(self) except -1:
        self.end_run()
        if self.is_mute:
            buf_consume(&self.outbuf, buf_len(&self.outbuf))
        Conn.flush(self)

    cdef int on_unsent(self, int error) except -1:
        """Discard replies but keep reading: the peer's last writes may be unread, and other replicas have them."""
        self.is_mute = True
        self.send_blocked = False
        self.update_mask()
        self.flush()

    cdef int on_hangup(self, int error) except -1:
        """Close the connection, unless it has requests that are buffered or paused. Those are served first."""
        if self.is_ready or self.pause_bits:
            self.set_mask(EPOLLET)                  # report the hang-up once, not in every turn
        else:
            self.close_now(error)

    cdef int on_closed(self, int error) except -1:
        self.detach_requests()
        self.path.slab.add(self.path.cells.dnode_err if error else self.path.cells.dnode_eof, 1)
        self.path.peer_opened(self, -1)
