"""The reader of RDB files and snapshots, for Redis 2 to 8.8 and Valkey 7 to 9.

    RDB             REDIS0010 or VALKEY080 | type (1 byte), its parts | type, its parts | .. | 255, checksum
    a string in it  0 | key | value
    DUMP payload    type, value | version | checksum

The reader finds where each value ends and returns it as a DUMP payload. It does not decode values. The tables below
list the parts of every type and opcode, and anything else is refused. Redis and Valkey use the numbers from 22 on for
different things, so the header selects the table.

Invariants: keys are returned in the order of the file, each when it is complete. The parser never goes back, however
large a value is. Memory grows with the bytes received, not with a length that the file announces.
"""

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from libc.stdint cimport int32_t, int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memcpy

from dynomite_mp.protocol.buffer cimport Buf, buf_append, buf_consume, buf_free, buf_len, buf_ptr

from dynomite_mp.errors import StoreError

cdef enum:
    MAGIC = 9                   # bytes of the header
    OPCODES = 240               # the numbers below are types of values
    TRAILER = 10                # version and checksum of a DUMP payload
    DEPTH = 3                   # of nested repetitions
    CHECKSUM_SINCE = 5          # older files end without one
    KEY_METADATA = 243
    LIBRARY = 245
    MODULE_DATA = 247
    AUX_FIELD = 250
    EXPIRY_MS = 252
    EXPIRY_S = 253
    DATABASE = 254
    END = 255
    LITERALS = 32
    AMBIGUOUS_SIZE = 16383      # a smaller listpack is the same on all servers (see plain_values)
    LZF_RATIO = 88              # three bytes expand to at most 264
    WHOLE = -1                  # a plain length, not a special encoding

cdef uint64_t POLYNOMIAL = 0x95AC9329AC4BC9B5           # of the checksum, lowest bit first
cdef uint64_t STRING_MOST = 4294967296                  # the highest max_value_bytes

FLAGS_FIELD = b"dynomite-mp-flags"

# s  string             l  length or number       f  score as text      1 4 8  so many bytes     i  id of a stream entry
# (..)  a number, and that many times what is between        m  what a module wrote
# [..)  the same with the head of an array                   a  element of an array
_STREAM = "(ss) llllllll (s ll l (i8l) (s %s (i)) %s)"
_PRODUCERS = " ll (s (sll)) ll"
_SHARED_FORMS = {
    0: "s",                                         # string
    1: "(s)", 2: "(s)", 3: "(sf)", 4: "(ss)", 5: "(s8)",        # list, set, sorted set, hash, sorted set
    7: "lm",                                        # value of a module
    9: "s", 10: "s", 11: "s", 12: "s", 13: "s",     # zipmap, ziplists, intset
    14: "(s)", 18: "(ls)",                          # quicklists
    16: "s", 17: "s", 20: "s",                      # listpacks
    15: "(ss) lll (s ll (i8l) (s 8 (i)))", 19: _STREAM % ("8", ""), 21: _STREAM % ("88", ""),
    244: "lll", LIBRARY: "s", MODULE_DATA: "lllm", 248: "l", 249: "1", AUX_FIELD: "ss", 251: "ll",
    EXPIRY_MS: "8", EXPIRY_S: "4", DATABASE: "l", END: "8",
}
_REDIS_FORMS = {
    22: "(lss)", 23: "s", 24: "8 (lss)", 25: "8 s",             # hashes with expiring fields
    26: _STREAM % ("88", "") + _PRODUCERS, 27: _STREAM % ("88", "(i)") + _PRODUCERS,
    28: "[a)",
    KEY_METADATA: "(4m)",
}
_VALKEY_FORMS = {22: "(ss8)"}                       # hash with expiring fields
_FORMS_BY_MAGIC = {
    magic: {
        kind: (("s" if kind < OPCODES else "") + form.replace(" ", "")).encode()
        for kind, form in (_SHARED_FORMS | own).items()
    }
    for magic, own in ((b"REDIS", _REDIS_FORMS), (b"VALKEY", _VALKEY_FORMS))
}

cdef uint64_t CHECKSUMS[8][256]


cdef void fill_checksums() noexcept:
    cdef int i, j, _bit
    cdef uint64_t sum
    for i in range(256):
        sum = i
        for _bit in range(8):
            sum = (sum >> 1) ^ (POLYNOMIAL if sum & 1 else 0)
        CHECKSUMS[0][i] = sum
    for j in range(1, 8):
        for i in range(256):
            sum = CHECKSUMS[j - 1][i]
            CHECKSUMS[j][i] = CHECKSUMS[0][sum & 255] ^ (sum >> 8)

fill_checksums()


cdef uint64_t checksum(const char* p, size_t n) noexcept nogil:
    return checksum_after(0, p, n)


cdef uint64_t checksum_after(uint64_t sum, const char* p, size_t n) noexcept nogil:
    """Continue a checksum, eight bytes at a time."""
    cdef uint64_t word
    while n >= 8:
        memcpy(&word, p, 8)
        sum ^= word
        sum = (CHECKSUMS[7][sum & 255] ^ CHECKSUMS[6][(sum >> 8) & 255] ^ CHECKSUMS[5][(sum >> 16) & 255]
               ^ CHECKSUMS[4][(sum >> 24) & 255] ^ CHECKSUMS[3][(sum >> 32) & 255] ^ CHECKSUMS[2][(sum >> 40) & 255]
               ^ CHECKSUMS[1][(sum >> 48) & 255] ^ CHECKSUMS[0][sum >> 56])
        p += 8
        n -= 8
    while n:
        sum = CHECKSUMS[0][(sum ^ <uint8_t>p[0]) & 255] ^ (sum >> 8)
        p += 1
        n -= 1
    return sum


cdef int take_length(const uint8_t* p, size_t n, size_t* at, uint64_t* length, int* form) noexcept nogil:
    """Read an RDB length. Return 1 on success, 0 if more input is needed, and -1 if it is invalid."""
    cdef int size, i
    if at[0] >= n:
        return 0
    cdef uint8_t first = p[at[0]]
    form[0] = WHOLE
    if first >> 6 == 3:
        form[0] = first & 63
        at[0] += 1
        return 1 if form[0] <= 3 else -1
    size = 1 if first >> 6 == 0 else 2 if first >> 6 == 1 else 5 if first == 0x80 else 9 if first == 0x81 else 0
    if size == 0:
        return -1
    if n - at[0] < <size_t>size:
        return 0
    length[0] = first & 63 if size < 5 else 0
    for i in range(1, size):
        length[0] = (length[0] << 8) | p[at[0] + i]
    at[0] += size
    return 1


cdef int take_number(const uint8_t* p, size_t n, size_t* at, uint64_t* number) noexcept nogil:
    cdef int form, is_read = take_length(p, n, at, number, &form)
    return -1 if is_read == 1 and form != WHOLE else is_read


cdef int take_text(const uint8_t* p, size_t n, size_t* at, Text* text) noexcept nogil:
    """Read an RDB string. `at` advances only when the string is complete."""
    cdef size_t here = at[0]
    cdef int is_read = take_length(p, n, &here, &text.stored, &text.form)
    if is_read <= 0:
        return is_read
    text.size = text.stored
    if text.form == 3:
        is_read = take_number(p, n, &here, &text.stored)
        if is_read == 1:
            is_read = take_number(p, n, &here, &text.size)
        if is_read <= 0:
            return is_read
    elif text.form != WHOLE:
        text.stored = 1 << text.form
    if text.stored > STRING_MOST or (text.form == 3 and text.size > min(STRING_MOST, (text.stored + 1) * LZF_RATIO)):
        return -1
    if n - here < text.stored:
        return 0
    text.at = here
    at[0] = here + text.stored
    return 1


cdef int take_bytes(size_t n, size_t* at, size_t count) noexcept nogil:
    if n - at[0] < count:
        return 0
    at[0] += count
    return 1


cdef int take_score(const uint8_t* p, size_t n, size_t* at) noexcept nogil:
    """Skip a score in text form. Its first byte is its length, or marks NaN or infinity."""
    if at[0] >= n:
        return 0
    return take_bytes(n, at, 1 + (p[at[0]] if p[at[0]] < 253 else 0))


cdef int take_of_module(const uint8_t* p, size_t n, size_t* at) noexcept nogil:
    """Skip a module's data: a sequence of opcodes, each with a number, 4 or 8 bytes, or a string."""
    cdef size_t here
    cdef uint64_t kind, number
    cdef Text text
    cdef int is_read
    while True:
        here = at[0]
        is_read = take_number(p, n, &here, &kind)
        if is_read <= 0:
            return is_read
        if kind == 1 or kind == 2:
            is_read = take_number(p, n, &here, &number)
        elif kind == 3 or kind == 4:
            is_read = take_bytes(n, &here, 4 if kind == 3 else 8)
        elif kind == 5:
            is_read = take_text(p, n, &here, &text)
        elif kind:
            return -1
        if is_read <= 0:
            return is_read
        at[0] = here
        if kind == 0:
            return 1


cdef int take_array_head(const uint8_t* p, size_t n, size_t* at, uint64_t* count) noexcept nogil:
    """Read the number of elements, and skip the optional insert position."""
    cdef size_t here = at[0]
    cdef uint64_t has_position, position
    cdef int is_read = take_number(p, n, &here, count)
    if is_read == 1:
        is_read = take_number(p, n, &here, &has_position)
    if is_read == 1 and has_position:
        is_read = take_number(p, n, &here, &position)
    if is_read == 1:
        at[0] = here
    return is_read


cdef int take_array_element(const uint8_t* p, size_t n, size_t* at) noexcept nogil:
    """Skip an index, a tag, and a string (tags 0 and 3) or a number of eight bytes."""
    cdef size_t here = at[0]
    cdef uint64_t index, tag
    cdef Text text
    cdef int is_read = take_number(p, n, &here, &index)
    if is_read == 1:
        is_read = take_number(p, n, &here, &tag)
    if is_read == 1:
        is_read = -1 if tag > 3 else take_bytes(n, &here, 8) if tag == 1 or tag == 2 else take_text(p, n, &here, &text)
    if is_read == 1:
        at[0] = here
    return is_read


cdef bytes text_of(const char* p, const Text* text):
    """Return the decoded and decompressed contents of an RDB string."""
    cdef int32_t number
    cdef const char* stored = p + text.at
    if text.form == WHOLE:
        return stored[:text.size]
    if text.form == 3:
        return decompressed(<const uint8_t*>stored, text.stored, text.size)
    number = (<const signed char*>stored)[0]
    if text.form == 1:
        number = <int32_t><signed char>stored[1] * 256 + <uint8_t>stored[0]
    elif text.form == 2:
        memcpy(&number, stored, 4)
    return b"%d" % number


cdef bytes decompressed(const uint8_t* p, size_t n, size_t size):
    """Decompress LZF, which consists of literal runs and back references."""
    if size // LZF_RATIO > n:
        raise StoreError("a compressed string is damaged")
    cdef bytes out = PyBytes_FromStringAndSize(NULL, size)      # its pages cost memory only when they are written
    cdef uint8_t* to = <uint8_t*>PyBytes_AS_STRING(out)
    cdef size_t i = 0, at = 0, count, back
    while i < n:
        count = p[i]
        i += 1
        if count < LITERALS:
            count += 1
            if n - i < count or size - at < count:
                break
            memcpy(to + at, p + i, count)
            i += count
            at += count
            continue
        back = (count & 31) << 8
        count >>= 5
        if i + (count == 7) >= n:
            break
        if count == 7:
            count += p[i]
            i += 1
        back += p[i] + 1
        i += 1
        count += 2
        if back > at or size - at < count:
            break
        for at in range(at, at + count):            # they may overlap
            to[at] = to[at - back]
        at += 1
    if at != size or i != n:
        raise StoreError("a compressed string is damaged")
    return out


def crc64(bytes data, uint64_t before=0):
    return checksum_after(before, data, len(data))


def length_at(bytes data, size_t at):
    cdef uint64_t number
    if take_number(data, len(data), &at, &number) != 1:
        raise StoreError("a length in the value is damaged")
    return number, at


def string_at(bytes data, size_t at):
    cdef Text text
    if take_text(data, len(data), &at, &text) != 1:
        raise StoreError("a string in the value is damaged")
    return text_of(data, &text), at


@cython.final
cdef class RdbEntry:
    cdef readonly uint64_t database
    cdef readonly bytes key
    cdef readonly bytes dump
    cdef readonly int64_t expires_ms
    cdef readonly uint32_t flags

    def __init__(self, uint64_t database, bytes key, bytes dump, int64_t expires_ms=0, uint32_t flags=0):
        self.database, self.key, self.dump, self.expires_ms, self.flags = database, key, dump, expires_ms, flags


@cython.final
cdef class RdbReader:
    cdef readonly bytes header
    cdef readonly bint is_over
    cdef readonly bint has_module_data
    cdef readonly list libraries
    cdef readonly object stream_database
    cdef const char* forms[256]     # point into _FORMS_BY_MAGIC
    cdef Buf data
    cdef uint16_t version
    cdef uint64_t offset            # of the first byte of `data` in the file
    cdef uint64_t sum               # of the bytes before it
    cdef uint64_t database
    # What the opcodes before the next key have said about it:
    cdef int64_t expires_ms
    cdef uint32_t flags
    cdef bytes metadata
    # How far the current record has been parsed:
    cdef const char* part           # NULL: not at all
    cdef size_t at
    cdef size_t value_at
    cdef bint has_long_string
    cdef int depth
    cdef const char* first[DEPTH]   # where each open repetition begins
    cdef uint64_t[DEPTH] left       # how many times it still repeats

    def __cinit__(self):
        self.header = self.metadata = b""
        self.libraries = []
        self.stream_database = 0

    def __dealloc__(self):
        buf_free(&self.data)

    @property
    def rest(self):
        return buf_ptr(&self.data)[:buf_len(&self.data)] if self.is_over and buf_len(&self.data) else b""

    def feed(self, bytes piece):
        cdef list entries = []
        if buf_append(&self.data, piece, len(piece)) < 0:
            raise MemoryError
        if not self.header and buf_len(&self.data) >= MAGIC:
            self.read_header()
        while self.header and not self.is_over and self.read_record():
            self.use_record(entries)
            self.consume(self.at)
        return entries

    cdef void consume(self, size_t count) noexcept:
        self.sum = checksum_after(self.sum, buf_ptr(&self.data), count)
        self.offset += count
        buf_consume(&self.data, count)
        self.part = NULL
        self.value_at = 0
        self.has_long_string = False

    cdef int read_header(self) except -1:
        cdef bytes header = buf_ptr(&self.data)[:MAGIC]
        magic = header.rstrip(b"0123456789")
        if magic not in _FORMS_BY_MAGIC:
            raise StoreError(f"not an RDB file of Redis or Valkey: it begins with {header!r}")
        for kind, form in _FORMS_BY_MAGIC[magic].items():
            self.forms[<int>kind] = <const char*><bytes>form
        self.version = int(header[len(magic):])
        if self.version < CHECKSUM_SINCE:
            self.forms[END] = b""
        self.header = header
        self.consume(MAGIC)
        return 0

    cdef bint read_record(self) except -1:
        """Parse on. Return whether the current record is complete."""
        cdef const uint8_t* p = <const uint8_t*>buf_ptr(&self.data)
        cdef size_t n = buf_len(&self.data)
        cdef int is_read
        if n == 0:
            return False
        if self.part == NULL:
            self.part = self.forms[p[0]]
            self.at = 1
            if self.part == NULL:
                raise StoreError(
                    f"unknown RDB type {p[0]} at byte {self.offset} (format {self.header.decode()})",
                    "the data is damaged, or comes from a newer server than this release supports")
        while self.part[0]:
            is_read = self.take_part(p, n)
            if is_read < 0:
                raise StoreError(f"the RDB record of type {p[0]} at byte {self.offset} is damaged")
            if is_read == 0:
                return False
            if self.value_at == 0:
                self.value_at = self.at
        return True

    cdef int take_part(self, const uint8_t* p, size_t n) noexcept nogil:
        cdef char part = self.part[0]
        cdef Text text
        cdef uint64_t number
        cdef int is_read
        if part == b")":
            self.left[self.depth - 1] -= 1
            if self.left[self.depth - 1]:
                self.part = self.first[self.depth - 1]
                return 1
            self.depth -= 1
            is_read = 1
        elif part == b"(" or part == b"[":
            is_read = take_number(p, n, &self.at, &number) if part == b"(" else take_array_head(p, n, &self.at, &number)
            if is_read == 1 and number:
                self.first[self.depth] = self.part + 1
                self.left[self.depth] = number
                self.depth += 1
            elif is_read == 1:
                self.skip_repeated()
        elif part == b"s":
            is_read = take_text(p, n, &self.at, &text)
            self.has_long_string |= is_read == 1 and text.size >= AMBIGUOUS_SIZE
        elif part == b"l":
            is_read = take_number(p, n, &self.at, &number)
        elif part == b"f":
            is_read = take_score(p, n, &self.at)
        elif part == b"m":
            is_read = take_of_module(p, n, &self.at)
        elif part == b"a":
            is_read = take_array_element(p, n, &self.at)
        else:
            is_read = take_bytes(n, &self.at, 16 if part == b"i" else part - <char>b"0")
        self.part += is_read == 1
        return is_read

    cdef void skip_repeated(self) noexcept nogil:
        """Move to the end of a repetition whose count is zero."""
        cdef int open = 1
        while open:
            self.part += 1
            open += (self.part[0] == b"(") - (self.part[0] == b")")

    cdef bytes string_from(self, size_t at):
        cdef Text text
        take_text(<const uint8_t*>buf_ptr(&self.data), self.at, &at, &text)
        return text_of(buf_ptr(&self.data), &text)

    cdef int use_record(self, list entries) except -1:
        cdef const uint8_t* p = <const uint8_t*>buf_ptr(&self.data)
        cdef uint32_t seconds
        cdef size_t at = 1
        if p[0] < OPCODES:
            entries.append(self.entry())
            self.expires_ms, self.flags, self.metadata = 0, 0, b""
        elif p[0] == EXPIRY_MS:
            memcpy(&self.expires_ms, p + 1, 8)
            self.expires_ms = max(self.expires_ms, 1)
        elif p[0] == EXPIRY_S:
            memcpy(&seconds, p + 1, 4)
            self.expires_ms = max(<int64_t>seconds * 1000, 1)
        elif p[0] == DATABASE:
            take_number(p, self.at, &at, &self.database)
        elif p[0] == LIBRARY:
            self.libraries.append(self.string_from(1))
        elif p[0] == AUX_FIELD and self.string_from(1) == FLAGS_FIELD:
            flags = self.string_from(self.value_at)
            if not flags.isdigit() or len(flags) > 10 or int(flags) >> 32:
                raise StoreError(f"the memcached flags at byte {self.offset} are damaged")
            self.flags = int(flags)
        elif p[0] == AUX_FIELD and self.string_from(1) == b"repl-stream-db":
            number = self.string_from(self.value_at)
            self.stream_database = int(number) if number.isdigit() and len(number) <= 10 else 0
        elif p[0] == KEY_METADATA:
            self.metadata = p[:self.at]
        elif p[0] == MODULE_DATA:
            self.has_module_data = True
        elif p[0] == END:
            self.check_sum()
            self.is_over = True
        return 0

    cdef int check_sum(self) except -1:
        """Verify the file's checksum. Zero is accepted, because a server with `rdbchecksum no` writes it."""
        cdef uint64_t stored = 0
        if self.version >= CHECKSUM_SINCE:
            memcpy(&stored, buf_ptr(&self.data) + 1, 8)
        if stored and stored != checksum_after(self.sum, buf_ptr(&self.data), 1):
            raise StoreError("the RDB checksum does not match: the data is damaged")
        return 0

    cdef RdbEntry entry(self):
        cdef const char* p = buf_ptr(&self.data)
        cdef uint8_t kind = <uint8_t>p[0]
        cdef size_t before = len(self.metadata)
        cdef size_t size = before + 1 + self.at - self.value_at
        cdef RdbEntry entry = RdbEntry.__new__(RdbEntry)
        # A server refuses a payload of a later version than its own, even if it knows the type.
        cdef uint16_t version = 11 if kind > 19 else 10 if kind > 15 else 9
        if before or kind > 21 or (kind >= 15 and self.has_long_string):
            version = self.version
        cdef uint64_t sum
        entry.dump = PyBytes_FromStringAndSize(NULL, size + TRAILER)
        cdef char* out = PyBytes_AS_STRING(entry.dump)
        memcpy(out, <const char*>self.metadata, before)
        out[before] = p[0]
        memcpy(out + before + 1, p + self.value_at, self.at - self.value_at)
        memcpy(out + size, &version, 2)
        sum = checksum(out, size + 2)
        memcpy(out + size + 2, &sum, 8)
        entry.database, entry.expires_ms, entry.flags = self.database, self.expires_ms, self.flags
        entry.key = self.string_from(1)
        return entry
