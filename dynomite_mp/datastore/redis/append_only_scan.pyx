"""Finds the last complete transaction in the commands of an append-only file.

This parser is stricter than the server's, which does not check the line end behind an argument. That line end is what
tells a value from the zeros that a power failure has left in its place.
"""

from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from libc.stdint cimport int64_t
from libc.string cimport memchr, memcmp, strncasecmp

from dynomite_mp.protocol.log.entries import RESERVED

cdef bytes AOF_RESERVED = RESERVED

cdef enum:
    AOF_SHORT = -1                  # the bytes end within a command
    AOF_INVALID = -2
    AOF_DIGITS_MOST = 12


cdef int64_t aof_line_end(const char* p, int64_t at, int64_t size) noexcept nogil:
    if (at < size and p[at] != c"\r") or (at + 1 < size and p[at + 1] != c"\n"):
        return AOF_INVALID
    return at + 2 if at + 2 <= size else AOF_SHORT


cdef int64_t aof_length(const char* p, int64_t at, int64_t size, char kind, int64_t* number) noexcept nogil:
    """Read a line such as `$5`, and return the offset behind it."""
    cdef int64_t first = at + 1
    if at < size and p[at] != kind:
        return AOF_INVALID
    at, number[0] = first, 0
    while at < size and c"0" <= p[at] <= c"9" and at < first + AOF_DIGITS_MOST:
        number[0] = number[0] * 10 + p[at] - c"0"
        at += 1
    return AOF_INVALID if at == first < size else aof_line_end(p, at, size)


cdef int64_t aof_command(const char* p, int64_t at, int64_t size, int* nesting) noexcept nogil:
    """Return the offset behind a command or an annotation. MULTI adds one to `nesting`, and EXEC clears it."""
    cdef int64_t count, length = 0, left
    cdef const char* line_end
    if p[at] == c"#":
        line_end = <const char*>memchr(p + at, c"\n", size - at)
        return AOF_SHORT if line_end == NULL else line_end + 1 - p
    at = aof_length(p, at, size, c"*", &count)
    left = count
    while left and at >= 0:
        at = aof_length(p, at, size, c"$", &length)
        if at >= 0:
            at = aof_line_end(p, at + length, size)
        left -= 1
    if at >= 0 and count == 1:
        if length == 5 and strncasecmp(p + at - 7, b"multi", 5) == 0:
            nesting[0] += 1
        elif length == 4 and strncasecmp(p + at - 6, b"exec", 4) == 0:
            nesting[0] = 0
    return AOF_INVALID if at >= 0 and count == 0 else at


cdef bint aof_is_accepted(const char* p, int64_t at, int64_t size, accepts) except -1:
    """Pass a complete command to `accepts` if it is a SET of a reserved key."""
    cdef int64_t count = 0, key, key_length = 0, length = 0
    at = aof_length(p, at, size, c"*", &count)
    if count < 3 or strncasecmp(p + at, b"$3\r\nset\r\n", 9) != 0:
        return True
    key = aof_length(p, at + 9, size, c"$", &key_length)
    if key_length < len(AOF_RESERVED) or memcmp(p + key, <const char*>AOF_RESERVED, len(AOF_RESERVED)) != 0:
        return True
    at = aof_length(p, key + key_length + 2, size, c"$", &length)
    return accepts(p[key:key + key_length], p[at:at + length])


cdef tuple aof_scan(const char* p, int64_t size, bint allows_nesting, accepts):
    cdef int64_t at = 0, whole = 0, begin
    cdef int nesting = 0
    while size and p[size - 1] == 0:
        size -= 1
    while 0 <= at < size:
        begin = at
        at = aof_command(p, at, size, &nesting)
        if at >= 0 and accepts is not None and not aof_is_accepted(p, begin, size, accepts):
            return whole, True
        if nesting > 1 and not allows_nesting:
            return whole, True
        if at >= 0 and not nesting:
            whole = at
    return whole, at == AOF_INVALID


def scan_commands(content, bint allows_nesting, accepts):
    cdef Py_buffer view
    PyObject_GetBuffer(content, &view, PyBUF_SIMPLE)
    try:
        return aof_scan(<const char*>view.buf, view.len, allows_nesting, accepts)
    finally:
        PyBuffer_Release(&view)


def find_hpersists(content):
    cdef Py_buffer view
    cdef int64_t at = 0, previous = 0, end, name, count = 0
    cdef int nesting = 0
    cdef list found = []
    PyObject_GetBuffer(content, &view, PyBUF_SIMPLE)
    cdef const char* p = <const char*>view.buf
    try:
        while 0 <= at < view.len:
            end, name = aof_command(p, at, view.len, &nesting), aof_length(p, at, view.len, c"*", &count)
            if 0 < name < end and count > 4 and strncasecmp(p + name, b"$8\r\nhpersist", 12) == 0:
                found.append((previous, at, end))
            previous, at = at, end
        return found
    finally:
        PyBuffer_Release(&view)
