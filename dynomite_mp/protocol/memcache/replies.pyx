"""Parses and compares memcached's replies, and formats them for clients.

Nodes also create replies themselves, in RESP, which never begins with a letter or digit. Those are always translated
before a client gets them.
"""

from libc.stdint cimport int64_t, uint8_t, uint64_t
from libc.string cimport memchr, memcmp, strlen

from dynomite_mp.protocol.buffer cimport Buf, buf_append, buf_reserve
from dynomite_mp.protocol.command_lookup cimport CommandRow
from dynomite_mp.protocol.digest cimport bytes_digest
from dynomite_mp.protocol.frames cimport FRAME_ERROR, FRAME_MORE, FRAME_OK, ReplyScan, Span, reply_scan_reset
from dynomite_mp.protocol.memcache.words cimport behind_data, blank_behind, next_word, number_in
from dynomite_mp.protocol.redis.resp cimport next_reply

from dynomite_mp.errors import ProtocolError

cdef enum:
    REPLY_LINE_MOST = 65536
    KEY_ROOM = 256
    LAST_LINE_SEEN = 1              # ReplyScan.phase; pos is where the reply ends, or its next line begins


cdef inline bint begins(const char* p, size_t n, const char* word) noexcept nogil:
    return n >= strlen(word) and memcmp(p, word, strlen(word)) == 0


cdef inline int64_t number_at(const char* line, size_t size, int place) noexcept nogil:
    cdef size_t at = 0
    cdef Span word
    cdef int _
    for _ in range(place + 1):
        next_word(line, size - 2, &at, &word)
    return number_in(line, &word)


cdef inline size_t behind_values(const char* p, size_t at, size_t n) noexcept nogil:
    """Return the offset after the VALUE blocks from `at` whose lines are complete and have the form of `get`."""
    cdef int64_t behind
    while at + 6 < n and memcmp(p + at, b"VALUE ", 6) == 0:
        behind = behind_data(p, blank_behind(p, at + 6, min(n, at + 6 + KEY_ROOM)) + 1, n)
        if behind <= 0:
            break
        at = behind
    return at


cdef int next_answer(const char* p, size_t n, ReplyScan* s) noexcept nogil:
    cdef const char* line
    cdef const char* found
    cdef size_t size
    cdef int64_t data
    if n and p[0] in b"+-:$*":
        return next_reply(p, n, s)
    if s.phase != LAST_LINE_SEEN:
        s.pos = behind_values(p, s.pos, n)
    while s.phase != LAST_LINE_SEEN and s.pos < n:
        line = p + s.pos
        found = <const char*>memchr(line, c"\n", n - s.pos)
        if found == NULL:
            return FRAME_MORE if n - s.pos < REPLY_LINE_MOST else FRAME_ERROR
        size = found + 1 - line
        if size < 3:
            return FRAME_ERROR
        if line[0] == c"V" and line[1] == c"A":
            data = number_at(line, size, 1 if line[2] == c" " else 3)
            if data < 0:
                return FRAME_ERROR
            s.phase = line[2] == c" "
            size += data + 2
        elif not (begins(line, size, b"STAT ") or begins(line, size, b"ITEM ") or begins(line, size, b"PREFIX ")):
            s.phase = LAST_LINE_SEEN
            s.is_error = s.pos == 0 and is_refusal(line, size)
        s.pos += size
    return FRAME_OK if s.phase == LAST_LINE_SEEN and s.pos <= n else FRAME_MORE


cdef bint is_refusal(const char* p, size_t n) noexcept nogil:
    """Tell whether the reply is ERROR, CLIENT_ERROR, SERVER_ERROR, or an error of a node."""
    return n > 1 and (p[0] in b"-C" or (p[0] == c"E" and p[1] == c"R") or (p[0] == c"S" and p[1] == c"E"))


cdef size_t value_at(const char* p, size_t n, Span* key) noexcept nogil:
    cdef const char* found = <const char*>memchr(p, c"\n", n) if begins(p, n, b"VALUE ") else NULL
    cdef size_t at = 6, size
    cdef int64_t data
    if found == NULL:
        return 0
    size = found + 1 - p
    next_word(p, size, &at, key)
    data = number_at(p, size, 3)
    return size + data + 2 if data >= 0 and size + data + 2 <= n else 0


cdef uint64_t answer_digest(const CommandRow* row, const char* p, size_t n) noexcept nogil:
    """Hash the reply's value and flags. Ignore what differs between datastores, such as times and recache flags."""
    cdef const char* found
    cdef size_t at = 0, size
    cdef uint64_t digest
    cdef Span word
    if not (begins(p, n, b"VA ") or begins(p, n, b"HD")):
        return bytes_digest(p, n)
    found = <const char*>memchr(p, c"\n", n)
    size = found + 1 - p if found != NULL else n
    digest = bytes_digest(p + size, n - size)
    while next_word(p, size - 2, &at, &word):
        if p[word.off] in b"fs":
            digest += bytes_digest(p + word.off, word.len)
    return digest


cdef int reword(uint8_t manner, const char* p, size_t n, Buf* out) noexcept nogil:
    cdef const char* said
    if manner == SILENT or n < 2:
        return 0
    if p[0] == c"-" and manner == VALUES:
        return buf_append(out, b"END\r\n", 5)
    if p[0] == c"-":
        if buf_reserve(out, n + 13) < 0:
            return -1
        buf_append(out, b"SERVER_ERROR ", 13)
        return buf_append(out, p + 5, n - 5) if begins(p, n, b"-ERR ") else buf_append(out, p + 1, n - 1)
    if manner == QUIET_MISS and begins(p, n, b"EN"):
        return 0
    if manner == QUIET_SUCCESS and (p[0] == c"+" or begins(p, n, b"HD") or begins(p, n, b"VA ")):
        return 0
    if p[0] != c"+":
        return buf_append(out, p, n)
    if manner == STORING:                           # a write that a newer one has superseded
        said = b"STORED\r\n"
    elif manner == DELETING:
        said = b"DELETED\r\n"
    elif manner == NO_OP:
        said = b"MN\r\n"
    else:
        said = b"HD\r\n"
    return buf_append(out, said, strlen(said))


def reply_size(bytearray data):
    cdef ReplyScan scan
    reply_scan_reset(&scan)
    cdef int framed = next_answer(data, len(data), &scan)
    if framed == FRAME_ERROR:
        raise ProtocolError("no reply of memcached")
    return scan.pos if framed == FRAME_OK else 0
