"""Encodes the log's entries, messages and records as msgpack.

The bytes are those of the msgpack library. That library cannot read slices, so it would need objects for each write.
"""

from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_FromStringAndSize
from cpython.long cimport PyLong_AsLongLongAndOverflow, PyLong_AsUnsignedLongLong
from cpython.sequence cimport PySequence_Fast_GET_ITEM, PySequence_Fast_GET_SIZE
from cpython.unicode cimport PyUnicode_AsUTF8AndSize
from libc.stdint cimport UINT32_MAX, int64_t, uint32_t, uint64_t
from libc.string cimport memcpy

from dynomite_mp.protocol.log.records cimport Request
from dynomite_mp.protocol.log.slices cimport Deadlines, Slice, Strings, Writes, WriteView, next_write

import zlib

cdef enum:
    SCRATCH_BYTES = 262144

cdef struct Packer:
    char* p
    size_t room
    size_t used                     # beyond `room`, the bytes are only counted

cdef char[SCRATCH_BYTES] SCRATCH
cdef object crc32 = zlib.crc32


cpdef bytes pack(value):
    """Encode a value as msgpack. A large value is measured first, so that it is copied only once."""
    cdef Packer out = Packer(&SCRATCH[0], SCRATCH_BYTES, 0)
    cdef bytes packed
    put_value(&out, value, 0)
    if out.used <= out.room:
        return out.p[:out.used]
    packed = PyBytes_FromStringAndSize(NULL, out.used)
    out = Packer(packed, len(packed), 0)
    put_value(&out, value, 0)
    return packed


cpdef bytes with_checksum(tuple fields):
    """Encode the fields and one more: the CRC-32 of the bytes before it, as four bytes in little-endian order."""
    cdef bytes packed = pack(fields + (b"\0\0\0\0",))
    cdef Py_ssize_t end = len(packed) - 4, at
    cdef uint32_t checksum = crc32((<char*>packed)[:end])
    for at in range(4):
        (<unsigned char*>packed)[end + at] = checksum >> 8 * at & 0xff
    return packed


cdef inline void put_head(Packer* out, int mark, uint64_t value, int size) noexcept:
    """Write a type byte, and the value in `size` bytes."""
    cdef int at
    if out.used + 1 + size <= out.room:
        out.p[out.used] = <char>mark
        for at in range(size):
            out.p[out.used + size - at] = <char>(value >> 8 * at)
    out.used += 1 + size


cdef void put_number(Packer* out, int64_t value) noexcept:
    cdef int bits
    if -32 <= value < 128:
        put_head(out, value & 0xff, 0, 0)
    elif value > 0:
        bits = (value >> 8 != 0) + (value >> 16 != 0) + (value >> 32 != 0)
        put_head(out, 0xcc + bits, value, 1 << bits)
    else:
        bits = (value >> 7 != -1) + (value >> 15 != -1) + (value >> 31 != -1)
        put_head(out, 0xd0 + bits, value, 1 << bits)


cdef int put_string(Packer* out, const char* p, size_t n, bint is_text) except -1:
    cdef int bits = (n > 0xff) + (n > 0xffff)
    if n > UINT32_MAX:
        raise ValueError(f"a string of {n} bytes is too large for the log")
    if is_text and n < 32:
        put_head(out, 0xa0 + n, 0, 0)
    else:
        put_head(out, (0xd9 if is_text else 0xc4) + bits, n, 1 << bits)
    if out.used + n <= out.room:
        memcpy(out.p + out.used, p, n)
    out.used += n
    return 0


cdef void put_count(Packer* out, size_t count, bint is_map) noexcept:
    if count < 16:
        put_head(out, (0x80 if is_map else 0x90) + count, 0, 0)
    else:
        put_head(out, (0xde if is_map else 0xdc) + (count > 0xffff), count, 2 << (count > 0xffff))


cdef int put_slices(Packer* out, const Slice* slices, Py_ssize_t count, bint is_map) except -1:
    cdef Py_ssize_t at
    put_count(out, count, is_map)
    for at in range(count):
        put_string(out, slices[at].p, slices[at].n, False)
        if is_map:
            put_number(out, slices[at].number)
    return 0


cdef int put_writes(Packer* out, Writes writes) except -1:
    cdef WriteView write
    cdef Py_ssize_t at = 0
    put_count(out, writes.count, False)
    while next_write(writes, &at, &write):
        put_count(out, 6, False)
        put_number(out, write.kind)
        put_number(out, write.database)
        put_slices(out, write.keys, write.key_count, False)
        put_string(out, write.command.p, write.command.n, False)
        put_string(out, write.expected.p, write.expected.n, False)
        put_number(out, write.deadline)
    return 0


cdef int put_value(Packer* out, value, int depth) except -1:
    cdef int overflow = 0
    cdef int64_t number
    cdef double fraction
    cdef Py_ssize_t at, size = 0
    cdef const char* text
    cdef Py_buffer view
    if value is None or value is False or value is True:
        put_head(out, 0xc0 if value is None else 0xc2 + (value is True), 0, 0)
    elif isinstance(value, int):
        number = PyLong_AsLongLongAndOverflow(value, &overflow)
        if overflow:
            put_head(out, 0xcf, PyLong_AsUnsignedLongLong(value), 8)
        else:
            put_number(out, number)
    elif isinstance(value, bytes):
        put_string(out, <bytes>value, len(<bytes>value), False)
    elif depth > DEPTH_MOST:
        raise ValueError("a value is nested too deeply for the log")
    elif isinstance(value, (tuple, list)):
        put_count(out, PySequence_Fast_GET_SIZE(value), False)
        for at in range(PySequence_Fast_GET_SIZE(value)):
            put_value(out, <object>PySequence_Fast_GET_ITEM(value, at), depth + 1)
    elif isinstance(value, str):
        text = PyUnicode_AsUTF8AndSize(value, &size)
        put_string(out, text, size, True)
    elif isinstance(value, dict):
        put_count(out, len(<dict>value), True)
        for key, inner in (<dict>value).items():
            put_value(out, key, depth + 1)
            put_value(out, inner, depth + 1)
    elif type(value) is Writes:
        put_writes(out, <Writes>value)
    elif type(value) is Request:
        put_value(out, (<Request>value).fields(), depth)
    elif isinstance(value, Strings):
        put_slices(out, (<Strings>value).slices, (<Strings>value).used, type(value) is Deadlines)
    elif isinstance(value, float):
        fraction = value
        memcpy(&number, &fraction, 8)
        put_head(out, 0xcb, number, 8)
    else:
        PyObject_GetBuffer(value, &view, PyBUF_SIMPLE)
        try:
            put_string(out, <const char*>view.buf, view.len, False)
        finally:
            PyBuffer_Release(&view)
    return 0
