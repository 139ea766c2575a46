"""Converts a DUMP payload to a portable form, which datastores of other versions accept.

    RDB types since          Redis 7.0: 16 to 19    7.2: 20 21    8.6: 26 27    portable form
    hash, sorted set, list   small ones in one piece (listpacks)     4, 5, 1: element by element
    set                      the same                                2
    stream                   with counters that only XINFO shows     15: without them; or 19 on request

A datastore refuses a payload with a newer version than its own, even if it knows the type. Since the fork, Valkey and
Redis also refuse each other's versions. So the version and the checksum are rewritten too.

Servers also disagree about a listpack element of exactly 2^14 - 1, 2^21 - 1 or 2^28 - 1 bytes, such as a string of
16,378 bytes. Redis 7.0 ends it with one more byte than Redis 8.8 and Valkey 9.1, and crashes on their form. A stream
consists of listpacks in every form, so a stream with such an element has no form that all take.

workers.io.path.value_fit learns which datastore accepts what. A value without an older form is left unchanged, and is
refused. The exception is a hash with expiring fields, which is converted (field_expiry.py).
"""

from libc.stdint cimport SIZE_MAX, int64_t, uint8_t, uint16_t, uint64_t
from libc.stdio cimport snprintf
from libc.stdlib cimport strtod
from libc.string cimport memcmp, memcpy, memset

from dynomite_mp.protocol.buffer cimport Buf, ByteBuffer, buf_append, buf_clear, buf_free, buf_len, buf_ptr
from dynomite_mp.protocol.frames cimport FRAME_OK, ArgWalk, RequestScan, Span, request_scan_reset
from dynomite_mp.protocol.redis.request_writer cimport put_arg, put_array, put_bulk
from dynomite_mp.protocol.redis.resp cimport next_request, walk_args, walk_next
from dynomite_mp.protocol.redis.snapshot cimport Text, checksum, take_number, take_text, text_of

from dynomite_mp.errors import StoreError
from dynomite_mp.protocol.redis import field_expiry

cdef enum:
    FOOTER = 10                     # version and checksum
    PLAIN_VERSION = 9               # of Redis 5
    COUNTERS_VERSION = 10           # of Redis 7.0
    PLAIN_MOST = 15                 # the highest type of that version
    LIST = 1
    SET = 2
    HASH = 4
    ZSET = 5
    STREAM = 15
    HASH_PACKED = 16
    ZSET_PACKED = 17
    LIST_PACKED = 18
    STREAM_2 = 19                   # with numbers that the first form is missing
    SET_PACKED = 20
    STREAM_3 = 21                   # and when a consumer was active
    TIMED_HASH_PACKED = 25
    STREAM_4 = 26                   # and which producers have sent what
    STREAM_5 = 27                   # and entries that their consumer has released
    PACK_HEAD = 6                   # a listpack: bytes, elements
    PACK_END = 255
    COMPRESSED = 3                  # of Text.form
    COMPRESSED_MOST = 264           # the most bytes that three LZF bytes expand to
    NODE_PLAIN = 1                  # a quicklist node with one element and no listpack
    NUMBER_ROOM = 32
    AMBIGUOUS_SIZE_MIN = 16383
    SEARCH_PAUSED = 2
    VALUE_ARG = 3                   # of RESTORE

cdef const char* REFUSAL = b"-ERR DUMP payload version"
cdef int REFUSAL_LEN = 25


cdef struct Element:
    const uint8_t* p
    size_t n
    bint is_ambiguous
    char[NUMBER_ROOM] digits        # of a number; p points there


cdef int put_length(Buf* out, uint64_t length) noexcept nogil:
    cdef uint8_t[9] bytes
    cdef int i
    if length < 64:
        bytes[0] = <uint8_t>length
        return buf_append(out, <char*>bytes, 1)
    if length < 16384:
        bytes[0] = <uint8_t>(0x40 | length >> 8)
        bytes[1] = <uint8_t>length
        return buf_append(out, <char*>bytes, 2)
    bytes[0] = 0x81
    for i in range(8):
        bytes[1 + i] = <uint8_t>(length >> (56 - 8 * i))
    return buf_append(out, <char*>bytes, 9)


cdef int put_text(Buf* out, const uint8_t* p, size_t n) noexcept nogil:
    if put_length(out, n) < 0:
        return -1
    return buf_append(out, <const char*>p, n) if n else 0


cdef int64_t signed_of(const uint8_t* p, int size) noexcept nogil:
    """Read a little-endian signed integer of `size` bytes."""
    cdef uint64_t value = 0
    cdef int i
    for i in range(size):
        value |= <uint64_t>p[i] << (8 * i)
    if size < 8 and value >> (8 * size - 1):
        value |= ~<uint64_t>0 << (8 * size)
    return <int64_t>value


cdef bint next_element(const uint8_t* p, size_t n, size_t* at, Element* e) noexcept nogil:
    """Read the next element of a listpack. Return False at its end, or if it is corrupt."""
    cdef size_t head = 1
    cdef size_t size = 0
    cdef int64_t number = 0
    cdef bint is_number = True
    cdef uint8_t first
    cdef const uint8_t* q = p + at[0]
    cdef size_t have = n - at[0]
    if at[0] >= n or q[0] == PACK_END:
        return False
    first = q[0]
    if have < 10 and have < <size_t>(5 if first == 0xF0 else 9 if first == 0xF4 else 2):
        return False
    if first < 0x80:
        number = first
    elif first < 0xC0:
        is_number, size = False, first & 63
    elif first < 0xE0:
        head = 2
        number = ((first & 31) << 8) | q[1]
        if number >= 4096:
            number -= 8192
    elif first < 0xF0:
        is_number, head, size = False, 2, <size_t>((first & 15) << 8 | q[1])
    elif first == 0xF0:
        is_number, head = False, 5
        size = <size_t>q[1] | <size_t>q[2] << 8 | <size_t>q[3] << 16 | <size_t>q[4] << 24
    elif first <= 0xF4:
        head = 1 + (2 if first == 0xF1 else 3 if first == 0xF2 else 4 if first == 0xF3 else 8)
        if have < head:
            return False
        number = signed_of(q + 1, <int>head - 1)
    else:
        return False
    if have < head + size:
        return False
    e.p, e.n = q + head, size
    if is_number:
        e.n = snprintf(e.digits, NUMBER_ROOM, b"%lld", <long long>number)
        e.p = <const uint8_t*>e.digits
    head += size
    e.is_ambiguous = head == 16383 or head == 2097151 or head == 268435455
    # The element's length follows, seven bits in a byte. The longer form of an ambiguous one begins with a zero byte.
    at[0] += head + (1 if head <= 127 else 2 if head < 16384 else 3 if head < 2097152 else 4 if head < 268435456 else 5)
    at[0] += e.is_ambiguous and have > head and q[head] == 0
    return True


cdef int64_t unpack(const uint8_t* p, size_t n, bint has_scores, Buf* out) noexcept nogil:
    """Append a listpack's elements one by one. Return their number, or -1 if it is corrupt or memory is short."""
    cdef size_t at = PACK_HEAD
    cdef int64_t count = 0
    cdef Element e
    cdef char[NUMBER_ROOM + 1] text
    cdef double score
    while next_element(p, n, &at, &e):
        if has_scores and count & 1:
            if e.n > NUMBER_ROOM:
                return -1
            memcpy(text, e.p, e.n)
            text[e.n] = 0
            score = strtod(text, NULL)
            if buf_append(out, <const char*>&score, 8) < 0:
                return -1
        elif put_text(out, e.p, e.n) < 0:
            return -1
        count += 1
    return count if at == n - 1 and p[at] == PACK_END else -1


cdef bytes whole_text(const uint8_t* p, size_t n, size_t* at):
    """Read an RDB string. Return None if it is invalid, or if it announces an impossible size."""
    cdef Text text
    if take_text(p, n, at, &text) != 1 or (text.form == COMPRESSED and text.size > text.stored * COMPRESSED_MOST):
        return None
    return text_of(<const char*>p, &text)


cdef int64_t unpack_text(const uint8_t* p, size_t n, size_t* at, bint has_scores, Buf* out) except -2:
    """Like `unpack`, for a listpack inside an RDB string, which may be compressed."""
    cdef bytes packed = whole_text(p, n, at)
    return unpack(packed, len(packed), has_scores, out) if packed is not None and len(packed) > PACK_HEAD else -1


cdef bint put_list(const uint8_t* p, size_t n, Buf* elements, uint64_t* count) except -1:
    cdef size_t at = 1
    cdef uint64_t nodes, kind
    cdef int64_t found
    cdef bytes element
    if take_number(p, n, &at, &nodes) != 1:
        return False
    while nodes:
        nodes -= 1
        if take_number(p, n, &at, &kind) != 1:
            return False
        if kind == NODE_PLAIN:
            element = whole_text(p, n, &at)
            if element is None:
                return False
            if put_text(elements, element, len(element)) < 0:
                raise MemoryError
            count[0] += 1
            continue
        found = unpack_text(p, n, &at, False, elements)
        if found < 0:
            return False
        count[0] += found
    return True


cdef bint skim(const uint8_t* p, size_t n, size_t* at, const char* parts, uint64_t* last) noexcept nogil:
    """Skip the `parts`, which use the notation of snapshot.pyx: a string, a number, or a fixed number of bytes."""
    cdef Text text
    while parts[0]:
        if parts[0] == c"s":
            if take_text(p, n, at, &text) != 1:
                return False
        elif parts[0] == c"l":
            if take_number(p, n, at, last) != 1:
                return False
        else:
            at[0] += 16 if parts[0] == c"i" else parts[0] - c"0"
            if at[0] > n:
                return False
        parts += 1
    return True


cdef bint put_stream(const uint8_t* p, size_t n, bint keeps_counters, Buf* out) noexcept nogil:
    cdef size_t at = 1, begin = 1
    cdef uint64_t left, consumers, last
    cdef bint has_both = p[0] != STREAM_2
    if not skim(p, n, &at, b"l", &left):
        return False
    while left:
        left -= 1
        if not skim(p, n, &at, b"ss", &last):
            return False
    if not skim(p, n, &at, b"lll", &last) or buf_append(out, <const char*>p + begin, at - begin) < 0:
        return False
    begin = at
    if not skim(p, n, &at, b"lllll", &last):
        return False
    begin = begin if keeps_counters else at
    if not skim(p, n, &at, b"l", &left):
        return False
    while left:
        left -= 1
        if not skim(p, n, &at, b"sll", &last) or buf_append(out, <const char*>p + begin, at - begin) < 0:
            return False
        begin = at
        if not skim(p, n, &at, b"l", &last):        # how many entries it has read
            return False
        begin = begin if keeps_counters else at
        if not skim(p, n, &at, b"l", &consumers):   # the pending entries come first
            return False
        while consumers:
            consumers -= 1
            if not skim(p, n, &at, b"i8l", &last):
                return False
        if not skim(p, n, &at, b"l", &consumers):
            return False
        while consumers:
            consumers -= 1
            if not skim(p, n, &at, b"s8", &last) or buf_append(out, <const char*>p + begin, at - begin) < 0:
                return False
            begin = at = at + (8 if has_both else 0)    # when it was active
            if not skim(p, n, &at, b"l", &last) or last > (n - at) // 16:
                return False
            at += last * 16
        if p[0] == STREAM_5:
            if buf_append(out, <const char*>p + begin, at - begin) < 0 or not skim(p, n, &at, b"l", &last) or last:
                return False                        # the older form has no entry without a consumer
            begin = at
    return at <= n and buf_append(out, <const char*>p + begin, at - begin) == 0


cdef bint has_ambiguous(const uint8_t* p, size_t n) except -1:
    """Whether a listpack of the DUMP payload has an element that servers read differently."""
    cdef size_t at = 0
    cdef uint64_t count = listpacks_in(p, n, &at)
    return find_ambiguous(p, n, &at, &count, SIZE_MAX) == 1


cdef uint64_t listpacks_in(const uint8_t* p, size_t n, size_t* at) except? 0:
    """Return their number, and set `at` to the first one."""
    cdef uint64_t count = 0
    at[0] = 9 if p[0] == TIMED_HASH_PACKED else 1
    if p[0] in (STREAM, STREAM_2, STREAM_3, STREAM_4, STREAM_5, LIST_PACKED):
        return count if skim(p, n, at, b"l", &count) else 0
    return p[0] in (HASH_PACKED, ZSET_PACKED, SET_PACKED, TIMED_HASH_PACKED)


cdef int find_ambiguous(const uint8_t* p, size_t n, size_t* at, uint64_t* count, size_t most_bytes) except -1:
    """Search the next `count` listpacks. Return 1 or 0, or SEARCH_PAUSED after it has unpacked `most_bytes`."""
    cdef bint is_stream = p[0] in (STREAM, STREAM_2, STREAM_3, STREAM_4, STREAM_5)
    cdef size_t inner, unpacked = 0
    cdef uint64_t kind = 0
    cdef Text text
    cdef Element e
    cdef bytes packed
    while count[0]:
        if unpacked >= most_bytes:
            return SEARCH_PAUSED
        count[0] -= 1
        if is_stream and not skim(p, n, at, b"s", &kind):
            return False
        if p[0] == LIST_PACKED and not skim(p, n, at, b"l", &kind):
            return False
        if take_text(p, n, at, &text) != 1:
            return False
        if text.size >= AMBIGUOUS_SIZE_MIN and kind != NODE_PLAIN:
            unpacked += text.size
            packed, inner = text_of(<const char*>p, &text), PACK_HEAD
            while inner < text.size and next_element(packed, text.size, &inner, &e):
                if e.is_ambiguous:
                    return True
    return False


cdef bint make_plain(const uint8_t* p, size_t n, bint keeps_counters, Buf* out) except -1:
    """Append the portable form of the DUMP payload p[:n]. Return False if it has none."""
    cdef Buf elements
    cdef uint64_t count = 0
    cdef int64_t found
    cdef size_t at = 1
    cdef int kind
    cdef uint16_t version = PLAIN_VERSION
    cdef uint64_t sum
    cdef bint is_made = True
    if n <= FOOTER + 1:
        return False
    n -= FOOTER
    memset(&elements, 0, sizeof(elements))
    try:
        if p[0] in (STREAM, STREAM_2, STREAM_3, STREAM_4, STREAM_5) and has_ambiguous(p, n):
            return False
        if p[0] <= PLAIN_MOST:
            buf_append(out, <const char*>p, n)
        elif p[0] in (STREAM_2, STREAM_3, STREAM_4, STREAM_5):
            kind, version = (STREAM_2, COUNTERS_VERSION) if keeps_counters else (STREAM, PLAIN_VERSION)
            buf_append(out, <const char*>&kind, 1)
            is_made = put_stream(p, n, keeps_counters, out)
        else:
            kind = {HASH_PACKED: HASH, ZSET_PACKED: ZSET, LIST_PACKED: LIST, SET_PACKED: SET}.get(p[0], 0)
            if kind == LIST:
                is_made = put_list(p, n, &elements, &count)
            elif kind:
                found = unpack_text(p, n, &at, kind == ZSET, &elements)
                is_made = found >= 0
                count = found // 2 if kind in (HASH, ZSET) else found
            if not kind or not is_made:
                return False
            buf_append(out, <const char*>&kind, 1)
            put_length(out, count)
            buf_append(out, buf_ptr(&elements), buf_len(&elements))
        if not is_made:
            return False
        buf_append(out, <const char*>&version, 2)
        sum = checksum(buf_ptr(out), buf_len(out))
        if buf_append(out, <const char*>&sum, 8) < 0:
            raise MemoryError
        return True
    except StoreError:
        return False                                # a compressed part is broken
    finally:
        buf_free(&elements)


cdef int value_of(const char* p, size_t n, RequestScan* s, Span* value) noexcept nogil:
    """Find the payload of a RESTORE and return its version. Return 0 if the request has none."""
    cdef uint16_t version
    cdef ArgWalk w
    cdef int at = 0
    request_scan_reset(s)
    if next_request(p, n, s) != FRAME_OK or s.argc <= VALUE_ARG:
        return 0
    walk_args(&w, p, s)
    while at <= VALUE_ARG and walk_next(&w, value):
        at += 1
    if at <= VALUE_ARG or value.len <= FOOTER + 1:
        return 0
    memcpy(&version, p + value.off + value.len - FOOTER, 2)
    return version


cdef int unfit_version(const char* p, size_t n, const char* reply, size_t reply_len) except -1:
    cdef RequestScan s
    cdef Span value
    cdef int version
    cdef uint64_t sum
    if reply_len < <size_t>REFUSAL_LEN or memcmp(reply, REFUSAL, REFUSAL_LEN) != 0:
        return 0
    version = value_of(p, n, &s, &value)
    if version == 0:
        return 0
    memcpy(&sum, p + value.off + value.len - 8, 8)  # a wrong checksum gives the same error
    return version if sum == checksum(p + value.off, value.len - 8) else 0


cdef bint convert_field_expiries(bytes dump, int refused, Buf* out) except -1:
    """Convert a hash with expiring fields. A datastore that refuses a Redis version is Valkey, and vice versa."""
    other = field_expiry.converted(dump, listpack_elements, for_valkey=refused < field_expiry.VALKEY_VERSION)
    if other is None:
        return False
    buf_clear(out)
    if buf_append(out, <const char*><bytes>other, len(other)) < 0:
        raise MemoryError
    return True


cdef int fit_value(const char* p, size_t n, int refused, Buf* out) except -1:
    cdef RequestScan s
    cdef Span value, arg
    cdef ArgWalk w
    cdef Buf plain
    cdef int at = 0
    if value_of(p, n, &s, &value) < refused:
        return 0
    memset(&plain, 0, sizeof(plain))
    try:
        if not (make_plain(<const uint8_t*>p + value.off, value.len, False, &plain)
                or convert_field_expiries(p[value.off:value.off + value.len], refused, &plain)):
            return 0
        buf_clear(out)
        put_array(out, s.argc)
        walk_args(&w, p, &s)
        while walk_next(&w, &arg):
            if at == VALUE_ARG:
                put_bulk(out, buf_ptr(&plain), buf_len(&plain))
            elif put_arg(out, p, &arg) < 0:
                raise MemoryError
            at += 1
        return 1
    finally:
        buf_free(&plain)


cdef bint has_larger(const char* p, size_t n, size_t largest) noexcept nogil:
    cdef RequestScan s
    cdef Span arg
    cdef ArgWalk w
    request_scan_reset(&s)
    if next_request(p, n, &s) != FRAME_OK:
        return False
    walk_args(&w, p, &s)
    while walk_next(&w, &arg):
        if arg.len > largest:
            return True
    return False


def has_ambiguous_element(bytes dump):
    return len(dump) > FOOTER and has_ambiguous(dump, len(dump) - FOOTER)


def search_for_ambiguous(bytes reply, pause, size_t step_bytes):
    cdef Py_ssize_t start = reply.index(b"\n") + 1, n = len(reply) - start - 2 - FOOTER
    cdef const uint8_t* p = <const uint8_t*>reply + start
    cdef size_t at = 0
    cdef uint64_t count
    if n <= 0:
        return False
    count = listpacks_in(p, n, &at)
    while (found := find_ambiguous(p, n, &at, &count, step_bytes)) == SEARCH_PAUSED:
        yield from pause()
    return found == 1


def unambiguous(bytes dump):
    return (has_ambiguous_element(dump) and plain_value(dump)) or dump


def listpack_elements(bytes packed):
    cdef const uint8_t* p = packed
    cdef size_t at = PACK_HEAD, n = len(packed)
    cdef Element e
    cdef list elements = []
    while at < n and next_element(p, n, &at, &e):
        elements.append(e.p[:e.n])
    if at + 1 != n or p[at] != PACK_END:
        raise StoreError("a listpack in the value is damaged")
    return elements


def plain_value(bytes dump, bint keeps_counters=False):
    """Return the portable form of a DUMP payload, or None if it has none."""
    cdef ByteBuffer out = ByteBuffer()
    if not make_plain(dump, len(dump), keeps_counters, &out.buf):
        return None
    return buf_ptr(&out.buf)[:buf_len(&out.buf)]


# ---- for tests

def fitted(bytes request, int refused):
    cdef ByteBuffer out = ByteBuffer()
    return buf_ptr(&out.buf)[:buf_len(&out.buf)] if fit_value(request, len(request), refused, &out.buf) else request


def refused_version(bytes request, bytes reply):
    return unfit_version(request, len(request), reply, len(reply))
