"""Decodes the msgpack of the steady state. Commands, keys and writes stay slices of the encoded bytes.

Invariant: damaged input raises ValueError or TypeError. No length is trusted before its bytes are there.
"""

from cpython.object cimport PyObject_CallObject
from cpython.ref cimport Py_INCREF
from cpython.tuple cimport PyTuple_New, PyTuple_SET_ITEM
from libc.stdint cimport INT64_MAX, int8_t, int64_t, uint32_t, uint64_t
from libc.string cimport memcpy

from dynomite_mp.protocol.log.packing cimport DEPTH_MOST
from dynomite_mp.protocol.log.records cimport Request
from dynomite_mp.protocol.log.slices cimport Deadlines, Slice, Strings, Writes, part_of, slice_of

cdef enum:
    BLIND_KIND = 2                  # messages.BLIND; the kinds below it carry commands


cdef inline const char* take_bytes(Slice* rest, size_t n) except NULL:
    if n > rest.n:
        raise ValueError("the encoded value is incomplete")
    rest.p += n
    rest.n -= n
    return rest.p - n


cdef inline int next_mark(const Slice* rest) noexcept:
    return <unsigned char>rest.p[0] if rest.n else 0xc1


cdef inline bint is_array(int mark) noexcept:
    return mark >> 4 == 9 or mark in (0xdc, 0xdd)


cdef inline uint64_t take_head(Slice* rest, int size) except? 1:
    """Skip the type byte, and return the number in the `size` bytes behind it."""
    cdef const unsigned char* p = <const unsigned char*>take_bytes(rest, 1 + size)
    cdef uint64_t value = 0
    cdef int at
    for at in range(size):
        value = value << 8 | p[1 + at]
    return value


cdef int64_t take_number(Slice* rest) except? -3:
    """Decode an integer. A deadline of an earlier release may exceed INT64_MAX, and is cut to that."""
    cdef int mark = next_mark(rest), size = 1 << (mark & 3)
    if mark < 0x80 or mark >= 0xe0:
        return <int8_t>take_bytes(rest, 1)[0]
    if 0xcc <= mark <= 0xcf:
        return <int64_t>min(take_head(rest, size), <uint64_t>INT64_MAX)
    if 0xd0 <= mark <= 0xd3:
        return <int64_t>(take_head(rest, size) << 64 - 8 * size) >> 64 - 8 * size
    raise ValueError("an encoded integer is expected")


cdef Py_ssize_t take_count(Slice* rest, bint is_map) except -1:
    cdef int mark = next_mark(rest)
    cdef size_t count
    if mark >> 4 == (8 if is_map else 9):
        count = take_bytes(rest, 1)[0] & 15
    elif mark & ~1 == (0xde if is_map else 0xdc):
        count = take_head(rest, 2 << (mark & 1))
    else:
        raise ValueError("an encoded array or map is expected")
    if count > rest.n:
        raise ValueError("the encoded value is incomplete")
    return count


cdef int take_fields(Slice* rest, Py_ssize_t count) except -1:
    if take_count(rest, False) != count:
        raise ValueError(f"an encoded array of {count} fields is expected")
    return 0


cdef int take_string(Slice* rest, Slice* found) except -1:
    cdef int mark = next_mark(rest)
    cdef size_t n
    if 0xc4 <= mark <= 0xc6 or 0xd9 <= mark <= 0xdb:
        n = take_head(rest, 1 << mark - (0xc4 if mark <= 0xc6 else 0xd9))
    elif mark >> 5 == 5:
        n = take_bytes(rest, 1)[0] & 31
    else:
        raise ValueError("an encoded string is expected")
    found[0] = part_of(rest, 0, n)
    take_bytes(rest, n)
    return 0


cdef inline int set_field(tuple fields, Py_ssize_t at, value) except -1:
    Py_INCREF(value)
    PyTuple_SET_ITEM(fields, at, value)
    return 0


cdef object take_value(Slice* rest, bint is_lua, int depth):
    """Decode the next value. Arrays become tuples. `is_lua`: they become lists, and text stays bytes."""
    cdef int mark = next_mark(rest)
    cdef Slice string
    cdef Py_ssize_t at, count
    cdef uint64_t bits
    cdef uint32_t short_bits
    cdef double fraction = 0
    cdef float short_fraction = 0
    if mark == 0xcf:
        return take_head(rest, 8)
    if mark < 0x80 or mark >= 0xe0 or 0xcc <= mark <= 0xd3:
        return take_number(rest)
    if depth > DEPTH_MOST:
        raise ValueError("the encoded value is nested too deeply")
    if is_array(mark):
        count = take_count(rest, False)
        fields = PyTuple_New(count)
        for at in range(count):
            set_field(fields, at, take_value(rest, is_lua, depth + 1))
        return list(fields) if is_lua else fields
    if mark >> 4 == 8 or mark in (0xde, 0xdf):
        pairs = {}
        for _ in range(take_count(rest, True)):
            key = take_value(rest, is_lua, depth + 1)
            pairs[key] = take_value(rest, is_lua, depth + 1)
        return pairs
    if mark in (0xc0, 0xc2, 0xc3) and take_bytes(rest, 1):
        return None if mark == 0xc0 else mark == 0xc3
    if mark == 0xca:
        short_bits = <uint32_t>take_head(rest, 4)
        memcpy(&short_fraction, &short_bits, 4)
        return short_fraction
    if mark == 0xcb:
        bits = take_head(rest, 8)
        memcpy(&fraction, &bits, 8)
        return fraction
    take_string(rest, &string)
    if is_lua or 0xc4 <= mark <= 0xc6:
        return string.p[:string.n]
    return string.p[:string.n].decode()


cdef inline object take_any(Slice* rest):
    return take_value(rest, False, 0)


cdef Strings take_strings(Slice* rest, bint is_map):
    cdef Strings found = Deadlines.__new__(Deadlines) if is_map else Strings.__new__(Strings)
    cdef Slice string
    cdef Py_ssize_t count = take_count(rest, is_map), _at
    found.reserve(count)
    for _at in range(count):
        take_string(rest, &string)
        found.push(string, take_number(rest) if is_map else 0)
    return found


cdef Writes take_writes(Slice* rest):
    cdef Writes found = Writes.__new__(Writes)
    cdef Slice keys, key, command, expected
    cdef int64_t kind, database
    cdef Py_ssize_t count = take_count(rest, False), key_count, _write, _key
    found.reserve(3 * count)
    for _write in range(count):
        take_fields(rest, 6)
        kind = take_number(rest)
        database = take_number(rest)
        key_count = take_count(rest, False)
        keys = rest[0]
        for _key in range(key_count):
            take_string(rest, &key)
        take_string(rest, &command)
        take_string(rest, &expected)
        found.begin(kind, database, key_count, command, expected, take_number(rest))
        for _key in range(key_count):
            take_string(&keys, &key)
            found.push(key, 0)
    return found


cdef tuple take_operation(Slice* rest):
    take_fields(rest, 6)
    return take_any(rest), take_any(rest), take_any(rest), take_any(rest), take_writes(rest), take_any(rest)


cdef Request take_request(Slice* rest):
    cdef Request request = Request.__new__(Request)
    take_fields(rest, 7)
    request.number = take_any(rest)
    request.kind = take_number(rest)
    request.level = take_number(rest)
    request.protocol = take_any(rest)
    if rest.owner == NULL or request.kind > BLIND_KIND or not is_array(next_mark(rest)):
        request.payload = take_any(rest)
    else:
        request.payload = take_writes(rest) if request.kind == BLIND_KIND else take_strings(rest, False)
    request.since = take_any(rest)
    request.timestamp = take_any(rest)
    return request


cpdef Strings strings_in(bytes packed):
    cdef Slice rest = slice_of(packed)
    return take_strings(&rest, False)


cpdef sliced_entry(bytes packed, kind):
    """Decode an entry whose writes are slices of `packed`. `kind` is entries.Entry."""
    cdef Slice rest = slice_of(packed)
    cdef Py_ssize_t count = take_count(&rest, False), at
    cdef tuple fields = PyTuple_New(count)
    for at in range(count):
        if at == 3:
            set_field(fields, at, [take_operation(&rest) for _ in range(take_count(&rest, False))])
        else:
            set_field(fields, at, take_strings(&rest, at == 5) if 4 <= at <= 6 else take_any(&rest))
    return PyObject_CallObject(kind, fields)


cpdef tuple frame_fields(frame, tuple kinds, requests_kind):
    """Return the sender, and each message behind its shard. Messages and fields of later releases are left out."""
    cdef Slice rest = slice_of(frame) if type(frame) is bytes else Slice(NULL, <bytearray?>frame, len(frame), 0)
    cdef list messages = []
    cdef tuple fields
    cdef Py_ssize_t index, count, at, _message
    take_fields(&rest, 2)
    sender = take_any(&rest)
    for _message in range(take_count(&rest, False)):
        take_fields(&rest, 3)
        index = take_number(&rest)
        kind, shard = kinds[index] if 0 <= index < len(kinds) else None, take_any(&rest)
        count = take_count(&rest, False)
        fields = PyTuple_New(count)
        for at in range(count):
            if kind is requests_kind and at == 3:
                set_field(fields, at, [take_request(&rest) for _ in range(take_count(&rest, False))])
            else:
                set_field(fields, at, take_any(&rest))
        if kind is not None:
            messages.append((shard, PyObject_CallObject(kind, fields[:len(kind._fields)])))
    return sender, messages
