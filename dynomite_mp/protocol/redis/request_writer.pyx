"""Appends requests to a buffer in RESP array form, which every datastore reads.

A caller that rewrites a request copies its arguments one by one. This module knows only the names of commands.
"""

from libc.stdint cimport int64_t, uint16_t
from libc.stdio cimport snprintf
from libc.string cimport strlen

from dynomite_mp.protocol.buffer cimport Buf, buf_append, buf_free, buf_init, buf_len, buf_ptr, buf_tail
from dynomite_mp.protocol.command_lookup cimport CommandRow, command_row

cdef enum:
    HEAD_ROOM = 32             # more than "*9223372036854775807\r\n" and the NUL of snprintf
    LARGE_WORD_BYTES = 4096


cdef int put_count(Buf* out, char kind, size_t count) noexcept nogil:
    """Append a RESP length line. snprintf would take longer than the rest of the request."""
    cdef char[HEAD_ROOM] head
    cdef int at = HEAD_ROOM - 2
    head[at], head[at + 1] = c"\r", c"\n"
    while count or at == HEAD_ROOM - 2:
        at -= 1
        head[at] = <char>(c"0" + count % 10)
        count //= 10
    head[at - 1] = kind
    return buf_append(out, &head[at - 1], HEAD_ROOM - at + 1)


cdef int put_array(Buf* out, int64_t argc) noexcept nogil:
    return put_count(out, c"*", <size_t>argc)


cdef int put_bulk(Buf* out, const char* p, size_t n) noexcept nogil:
    if put_count(out, c"$", n) < 0 or buf_append(out, p, n) < 0:
        return -1
    return buf_append(out, b"\r\n", 2)


cdef int put_word(Buf* out, const char* word) noexcept nogil:
    return put_bulk(out, word, strlen(word))


cdef int put_integer(Buf* out, int64_t value) noexcept nogil:
    cdef char[HEAD_ROOM] digits
    cdef int n = snprintf(digits, HEAD_ROOM, b"%lld", <long long>value)
    return put_bulk(out, digits, n)


cdef int put_key_request(Buf* out, uint16_t command, const char* key, size_t n) noexcept nogil:
    cdef const CommandRow* row = command_row(command)
    cdef char* name
    cdef uint16_t i
    if put_array(out, 2) < 0 or put_bulk(out, row.name, row.name_len) < 0:
        return -1
    name = buf_tail(out) - row.name_len - 2
    for i in range(row.name_len):
        name[i] &= ~0x20                            # upper case, as nodes write their requests
    return put_bulk(out, key, n)


def request_of(args):
    """The bytes of a request with these arguments: text as UTF-8, numbers in decimal."""
    cdef Buf out
    cdef bytes word
    cdef Py_ssize_t left = len(args)
    buf_init(&out)
    try:
        if put_array(&out, left) < 0:
            raise MemoryError
        for arg in args:
            word = arg if type(arg) is bytes else bytes(arg) if isinstance(arg, bytes) else str(arg).encode()
            left -= 1
            if left == 0 and len(word) >= LARGE_WORD_BYTES:     # a frame or a value is copied only once
                if put_count(&out, c"$", len(word)) < 0:
                    raise MemoryError
                return b"".join((buf_ptr(&out)[:buf_len(&out)], word, b"\r\n"))
            if put_bulk(&out, word, len(word)) < 0:
                raise MemoryError
        return buf_ptr(&out)[:buf_len(&out)]
    finally:
        buf_free(&out)
