"""Adds the database prefix (protocol.key_names) to the keys of databases 1 to 15, and removes it for the datastore.

    client, in database 1    LPUSH jobs x
    between nodes, in logs   LPUSH <head 1>jobs x            DYNO:IN <head 1>* DBSIZE
    datastore                SELECT 1, LPUSH jobs x          SELECT 1, DBSIZE

So the datastore has real databases, and its replies, errors and scripts need no rewriting.
"""

from libc.stdint cimport int64_t
from libc.stdio cimport snprintf

from dynomite_mp.protocol.buffer cimport Buf, ByteBuffer, buf_append, buf_len, buf_ptr
from dynomite_mp.protocol.command_lookup cimport CommandRow, command_lookup
from dynomite_mp.protocol.frames cimport FRAME_OK, KeyWalk, RequestScan, Span, request_scan_reset
from dynomite_mp.protocol.key_names cimport NAME_HEAD, NO_DATABASE, database_named, write_name_head
from dynomite_mp.protocol.redis.request_writer cimport put_array, put_bulk, put_integer, put_word
from dynomite_mp.protocol.redis.resp cimport next_request, request_key, walk_key, walk_keys
from dynomite_mp.protocol.redis.wire_errors cimport row_of

cdef unsigned int DYNO_IN = command_lookup(b"dyno:in", 7)


cdef int put_key(Buf* out, int database, const char* key, size_t n) noexcept nogil:
    cdef char[32 + NAME_HEAD] head
    cdef int written
    if database == NO_DATABASE:
        return put_bulk(out, key, n)
    written = snprintf(head, 32, b"$%zu\r\n", n + NAME_HEAD)
    write_name_head(head + written, database)
    if buf_append(out, head, written + NAME_HEAD) < 0 or buf_append(out, key, n) < 0:
        return -1
    return buf_append(out, b"\r\n", 2)


cdef int in_database(const char* p, RequestScan* s, const CommandRow* row, int database, Buf* out) except -1:
    cdef KeyWalk walk
    cdef Span key
    cdef int64_t index
    cdef size_t done = 0, begin, head
    cdef bint has_keys = walk_keys(&walk, p, s, row) > 0
    while has_keys and walk_key(&walk, &key, &index):
        begin = key.off - 1
        while p[begin] != c"$":
            begin -= 1
        head = NAME_HEAD if database == NO_DATABASE and database_named(p + key.off, key.len) != NO_DATABASE else 0
        if buf_append(out, p + done, begin - done) < 0 or put_key(
                out, database, p + key.off + head, key.len - head) < 0:
            raise MemoryError
        done = key.off + key.len + 2
    if buf_append(out, p + done, s.pos - done) < 0:
        raise MemoryError
    return 0


cdef int without_database(const char* p, size_t n, Buf* out) except -1:
    cdef RequestScan s
    cdef const CommandRow* row = framed_row(p, n, &s)
    cdef Span key
    cdef int database = NO_DATABASE
    cdef size_t rest = 0
    if row != NULL and request_key(p, &s, row, &key) > 0:
        database = database_named(p + key.off, key.len)
    if database != NO_DATABASE:
        if row.id == DYNO_IN:
            rest = key.off + key.len + 2
            if put_array(out, s.argc - 2) < 0:
                raise MemoryError
        else:
            rest = s.pos
            in_database(p, &s, row, NO_DATABASE, out)
    if buf_append(out, p + rest, n - rest) < 0:
        raise MemoryError
    return max(database, 0)


cdef int put_select(Buf* out, int database) except -1:
    if put_array(out, 2) < 0 or put_word(out, b"SELECT") < 0 or put_integer(out, database) < 0:
        raise MemoryError
    return 0


cdef const CommandRow* framed_row(const char* p, size_t n, RequestScan* s) noexcept nogil:
    request_scan_reset(s)
    if next_request(p, n, s) != FRAME_OK or s.argc == 0 or s.is_inline:
        return NULL
    return row_of(p, s, NULL)


cdef bytes head_of(int database):
    cdef char[NAME_HEAD] head
    write_name_head(head, database)
    return head[:NAME_HEAD]


NAME_MARK = head_of(0)[:NAME_HEAD - 2]


def named(int database, bytes key):
    return head_of(database) + key if database else key


def anchor(int database):
    return head_of(database) + b"*"


def addressed(bytes request, int database):
    cdef RequestScan s
    cdef const CommandRow* row = framed_row(request, len(request), &s) if database else NULL
    cdef ByteBuffer out
    if row == NULL:
        return request
    out = ByteBuffer()
    in_database(request, &s, row, database, &out.buf)
    return buf_ptr(&out.buf)[:buf_len(&out.buf)]


def unaddressed(bytes request):
    cdef ByteBuffer out = ByteBuffer()
    cdef int database = without_database(request, len(request), &out.buf)
    return database, buf_ptr(&out.buf)[:buf_len(&out.buf)]
