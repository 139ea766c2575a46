"""Records what is needed to format the reply to a memcached client, and formats the reply when it arrives.

    text:    the Manner
    binary:  the Manner, and the packet up to its value; only up to its key if the packet or the key is too large
"""

from libc.stdint cimport uint8_t

from dynomite_mp.protocol.buffer cimport Buf, buf_append, buf_consume, buf_len, buf_ptr
from dynomite_mp.protocol.frames cimport RequestScan
from dynomite_mp.protocol.memcache.replies cimport BINARY, PACKET_HEADER, STORING, packet_body, reword

from dynomite_mp.protocol.memcache import binary


cdef size_t head_size(const char* packet, uint8_t manner) noexcept nogil:
    cdef size_t before_value = <uint8_t>packet[4] + (<uint8_t>packet[3] if packet[2] == 0 else 0)
    return PACKET_HEADER + (min(before_value, packet_body(packet)) if manner == BINARY else 0)


cdef int note_request(const char* p, const RequestScan* s, Buf* notes) noexcept nogil:
    if buf_append(notes, <const char*>&s.manner, 1) < 0:
        return -1
    return buf_append(notes, p, head_size(p, s.manner)) if s.manner >= BINARY else 0


cdef int as_noted(Buf* notes, const char* p, size_t n, Buf* out) except -1:
    cdef uint8_t manner = STORING                   # for a request that could not be parsed
    cdef bytes head, packet
    if buf_len(notes):
        manner = buf_ptr(notes)[0]
        buf_consume(notes, 1)
    if manner < BINARY:
        reword(manner, p, n, out)
        return 0
    head = buf_ptr(notes)[:head_size(buf_ptr(notes), manner)]
    buf_consume(notes, len(head))
    packet = binary.reply_to(head, p[:n], manner != BINARY)
    buf_append(out, packet, len(packet))
    return 0
