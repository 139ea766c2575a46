"""Writes requests: the array form that every datastore reads.

What it is: functions that append to a buffer. Who rewrites a request copies its arguments one by one.

What it is not: it knows of a command no more than its name.
"""

from libc.stdint cimport int64_t, uint16_t
from libc.stdio cimport snprintf
from libc.string cimport strlen

from dynomite_mp.proto.buffer cimport Buf, buf_append, buf_free, buf_init, buf_len, buf_ptr, buf_tail
from dynomite_mp.proto.command_lookup cimport CommandRow, command_row

cdef enum:
    HEAD_ROOM = 32             # more than "*9223372036854775807\r\n" and the NUL of snprintf


cdef int put_array(Buf* out, int64_t argc) noexcept nogil:
    cdef char[HEAD_ROOM] head
    cdef int n = snprintf(head, HEAD_ROOM, b"*%lld\r\n", <long long>argc)
    return buf_append(out, head, n)


cdef int put_bulk(Buf* out, const char* p, size_t n) noexcept nogil:
    cdef char[HEAD_ROOM] head
    cdef int written = snprintf(head, HEAD_ROOM, b"$%zu\r\n", n)
    if buf_append(out, head, written) < 0 or buf_append(out, p, n) < 0:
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
        name[i] &= ~0x20                            # as nodes write their requests
    return put_bulk(out, key, n)


def request_of(args):
    """The bytes of a request with these arguments: text as UTF-8, numbers in decimal."""
    cdef Buf out
    cdef bytes word
    buf_init(&out)
    try:
        if put_array(&out, len(args)) < 0:
            raise MemoryError
        for arg in args:
            word = bytes(arg) if isinstance(arg, bytes) else str(arg).encode()
            if put_bulk(&out, word, len(word)) < 0:
                raise MemoryError
        return buf_ptr(&out)[:buf_len(&out)]
    finally:
        buf_free(&out)
