"""The Python interface to peer frames, for processes off the data path and for tests, tools and benchmarks.

    bytes of a connection --> DnodeFramer.feed() --> [DnodeFrame, ...]         encode_frame() --> bytes of a connection

header.pyx does the parsing, and this module turns its results into objects. If a payload's length cannot be trusted,
resp.pyx finds its end. So the plaintext requests and replies of Netflix Dynomite nodes must be RESP here, not
memcached. Decryption is in crypto.py.

Invariants: a framer assigns each byte to at most one frame. After an error it returns no more frames.
"""

from collections import namedtuple

from libc.stdint cimport uint64_t

from dynomite_mp.errors import ProtocolError
from dynomite_mp.protocol.buffer cimport buf_append, buf_consume, buf_free, buf_init, buf_len, buf_ptr
from dynomite_mp.protocol.dnode.header cimport (
    DNODE_DATA_LENGTH,
    DNODE_DATA_MOST,
    DNODE_HEADER_MOST,
    DNODE_JUNK,
    DNODE_PAYLOAD_LENGTH,
    DNODE_RES,
    DNODE_VERSION_C,
    EXTENSION_MOST,
    Extension,
    decode_extension,
    dnode_payload_is_exact,
    dnode_scan_reset,
    encode_dnode,
    encode_extension,
    is_one_reply,
    is_one_request,
    next_dnode,
)
from dynomite_mp.protocol.frames cimport FRAME_ERROR, FRAME_MORE, FRAME_OK, reply_scan_reset, request_scan_reset
from dynomite_mp.protocol.redis.resp cimport next_reply, next_request

DnodeFrame = namedtuple("DnodeFrame", "id type flags version same_dc data payload skipped")
ExtensionFields = namedtuple(
    "ExtensionFields",
    "fields clock flags protocol timestamp origin_node origin_boot origin_worker sequence conflict_class "
    "epoch data_set version run contained",
    defaults=(0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0),
)
cdef dict ERROR_NAMES = {
    DNODE_JUNK: "no frame header",
    DNODE_DATA_LENGTH: "data field too long",
    DNODE_PAYLOAD_LENGTH: "payload too long",
}


cdef class DnodeFramer:
    """Splits the byte stream of one peer connection into frames. It stops permanently at the first error."""

    def __cinit__(self):
        buf_init(&self.buf)
        self.next_frame()
        self.error = None
        self.consumed = 0

    def __dealloc__(self):
        buf_free(&self.buf)

    cdef void next_frame(self) noexcept nogil:
        dnode_scan_reset(&self.scan)
        request_scan_reset(&self.request)
        reply_scan_reset(&self.reply)
        self.has_header = False

    cdef int payload_end(self, size_t* payload_len) noexcept nogil:
        cdef const char* p = buf_ptr(&self.buf) + self.scan.pos
        cdef size_t n = buf_len(&self.buf) - self.scan.pos
        cdef int got
        if dnode_payload_is_exact(&self.scan):
            payload_len[0] = self.scan.payload_len
            return FRAME_OK if n >= self.scan.payload_len else FRAME_MORE
        if self.scan.type == DNODE_RES:
            got = next_reply(p, n, &self.reply)
            payload_len[0] = self.reply.pos
            return got
        got = next_request(p, n, &self.request)
        payload_len[0] = self.request.pos
        return got

    def feed(self, bytes data) -> list:
        cdef int got
        cdef size_t payload_len = 0
        cdef const char* p
        if buf_append(&self.buf, data, len(data)) < 0:
            raise MemoryError
        frames = []
        while self.error is None:
            if not self.has_header:
                got = next_dnode(buf_ptr(&self.buf), buf_len(&self.buf), &self.scan)
                if got == FRAME_ERROR:
                    self.error = ERROR_NAMES[self.scan.error]
                if got != FRAME_OK:
                    break
                self.has_header = True
            got = self.payload_end(&payload_len)
            if got == FRAME_ERROR:
                self.error = "malformed payload"
            if got != FRAME_OK:
                break
            p = buf_ptr(&self.buf)
            frames.append(DnodeFrame(
                self.scan.id, self.scan.type, self.scan.flags, self.scan.version, bool(self.scan.same_dc),
                p[self.scan.data_off:self.scan.data_off + self.scan.data_len],
                p[self.scan.pos:self.scan.pos + payload_len], self.scan.skipped,
            ))
            self.consumed += self.scan.pos + payload_len
            buf_consume(&self.buf, self.scan.pos + payload_len)
            self.next_frame()
        return frames


def frame_dnode(data):
    """Return the frames in `data`, the number of bytes that they use, and the error after them or None."""
    framer = DnodeFramer()
    frames = framer.feed(data)
    return frames, framer.consumed, framer.error


def encode_frame(uint64_t id, int type, bytes payload, *, int flags=0, int version=DNODE_VERSION_C, bint same_dc=True,
                 bytes data=b"d") -> bytes:
    """One whole frame."""
    cdef char small[DNODE_HEADER_MOST + EXTENSION_MOST]
    cdef size_t data_len = len(data)
    if not 0 < data_len <= <size_t>DNODE_DATA_MOST:
        raise ProtocolError(f"a data field of {data_len} bytes")
    if data_len <= EXTENSION_MOST:
        return small[:encode_dnode(small, id, type, flags, version, same_dc, data, data_len, len(payload))] + payload
    large = bytearray(DNODE_HEADER_MOST + data_len)
    size = encode_dnode(large, id, type, flags, version, same_dc, data, data_len, len(payload))
    return bytes(large[:size]) + payload


def pack_extension(fields) -> bytes:
    """Encode an ExtensionFields. Its `version` is ignored: the encoder writes its own."""
    cdef char out[EXTENSION_MOST]
    cdef Extension e
    e.writes_len = 0
    (e.fields, e.clock, e.flags, e.protocol, e.timestamp, e.origin_node, e.origin_boot, e.origin_worker, e.sequence,
     e.conflict_class, e.epoch, e.data_set, e.version, e.run, e.contained) = fields
    return out[:encode_extension(out, &e)]


def unpack_extension(bytes data):
    """ExtensionFields of a data field, or None for one that holds no extension."""
    cdef Extension e
    if not decode_extension(data, len(data), &e):
        return None
    return ExtensionFields(
        e.fields, e.clock, e.flags, e.protocol, e.timestamp, e.origin_node, e.origin_boot, e.origin_worker, e.sequence,
        e.conflict_class, e.epoch, e.data_set, e.version, e.run, e.contained,
    )


def whole_request(bytes payload) -> bool:
    """Whether these bytes are exactly one request in array form."""
    return is_one_request(payload, len(payload))


def whole_reply(bytes payload) -> bool:
    """Whether these bytes are exactly one reply."""
    return is_one_reply(payload, len(payload))
