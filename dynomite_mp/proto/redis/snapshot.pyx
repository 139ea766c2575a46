"""A datastore's snapshot (RDB), as it comes, turned into commands that put its keys into another datastore.

    the snapshot    REDIS0010 | what (1 byte), its parts | what, its parts | .. | 255, checksum
    of a string     0         | key | value
    a command       RESTORE key expiry <what, value, version, checksum> REPLACE ABSTTL

What a value means only the datastores know: here is found out where it ends. FORMS has the parts of everything, and a
snapshot with something that is not there is refused.

Invariants: a key is handed out when all of it is there, in the order of the snapshot; no byte is looked at twice while
its key is still coming, however large it is.
"""

from collections.abc import Callable

from libc.stdint cimport int32_t, int64_t, uint8_t, uint64_t
from libc.string cimport memcpy, memset

from dynomite_mp.proto.buffer cimport Buf, buf_append, buf_consume, buf_free, buf_len, buf_ptr, buf_reserve
from dynomite_mp.proto.redis.request_writer cimport put_array, put_bulk, put_integer, put_word

from dynomite_mp.errors import StoreError

cdef enum:
    MAGIC = 9                   # "REDIS" and the version
    KINDS = 22                  # of values
    TRAILER = 10                # version and checksum of a value
    EXPIRY_S = 253
    EXPIRY_MS = 252
    DATABASE = 254
    END = 255
    LITERALS = 32
    WHOLE = -1                  # a length, and no other form of a text

cdef uint64_t POLYNOMIAL = 0x95AC9329AC4BC9B5           # of the checksum, lowest bit first

# s  text               l  length or number       f  score as text      1 4 8  so many bytes     i  id of a stream entry
# (..)  a number, and that many times what is between        m  what a module wrote
_STREAM_ENDS = "(s ll l (i8l) (s %s (i)))"
_TYPE_FORMS = {
    0: "s",                                         # string
    1: "(s)", 2: "(s)", 3: "(sf)", 4: "(ss)", 5: "(s8)",        # list, set, sorted set, hash, sorted set
    7: "lm",                                        # of a module
    9: "s", 10: "s", 11: "s", 12: "s", 13: "s",     # small ones in one piece
    14: "(s)", 18: "(ls)",                          # list in pieces
    16: "s", 17: "s", 20: "s",                      # small ones in one piece
    15: "(ss) lll (s ll (i8l) (s 8 (i)))",          # stream
    19: "(ss) llllllll " + _STREAM_ENDS % "8",
    21: "(ss) llllllll " + _STREAM_ENDS % "88",
    244: "lll", 245: "s", 247: "lllm", 248: "l", 249: "1", 250: "ss", 251: "ll",
    EXPIRY_MS: "8", EXPIRY_S: "4", DATABASE: "l", END: "8",
}
_texts = {what: (("s" if what < KINDS else "") + form.replace(" ", "")).encode() for what, form in _TYPE_FORMS.items()}
cdef const char* FORMS[256]
memset(FORMS, 0, sizeof(FORMS))
for _what, _text in _texts.items():                 # which live as long as this
    FORMS[<int>_what] = <const char*><bytes>_text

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
    """Eight bytes at a time."""
    cdef uint64_t sum = 0, word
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
    """1: read; 0: more is to come; -1: there is no such thing."""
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
    """`at` stays where it is while something of the text is missing."""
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
    """One byte says how long it is, or that it is no number, or infinite."""
    if at[0] >= n:
        return 0
    return take_bytes(n, at, 1 + (p[at[0]] if p[at[0]] < 253 else 0))


cdef int take_of_module(const uint8_t* p, size_t n, size_t* at) noexcept nogil:
    """Any number of: what kind it is, and a number, 4 or 8 bytes, or a text."""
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


cdef bytes text_of(const char* p, const Text* text):
    """The text itself."""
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
    """LZF: bytes as they are, or a reference to some that came before."""
    cdef bytearray out = bytearray(size)
    cdef uint8_t* to = <uint8_t*><char*>out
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
    if at != size:
        raise StoreError("a compressed key of the snapshot cannot be read")
    return bytes(out)


cdef class Snapshot:
    """One, from its first byte. `is_wanted` is asked for every key."""

    def __cinit__(self, is_wanted: Callable[[bytes], bool], databases=()):
        self.databases = frozenset(databases)
        self.is_wanted = is_wanted

    def __dealloc__(self):
        buf_free(&self.data)

    def feed(self, bytes piece):
        """The keys that are complete by now and wanted, and one command for each of them."""
        cdef list keys = []
        cdef Buf commands
        memset(&commands, 0, sizeof(commands))
        if buf_append(&self.data, piece, len(piece)) < 0:
            raise MemoryError
        try:
            if self.version == 0:
                self.read_version()
            while self.version and not self.is_over and self.read_one():
                if self.value_at and self.database == 0:
                    key = text_of(buf_ptr(&self.data), &self.key)
                    if self.is_wanted(key):
                        self.put_command(&commands, key)
                        keys.append(key)
                self.go_on()
            return keys, buf_ptr(&commands)[:buf_len(&commands)] if keys else b""
        finally:
            buf_free(&commands)

    cdef int read_version(self) except -1:
        cdef bytes magic
        if buf_len(&self.data) < MAGIC:
            return 0
        magic = buf_ptr(&self.data)[:MAGIC]
        if not magic.startswith(b"REDIS") or not magic[5:].isdigit():
            raise StoreError(f"not a snapshot of Redis: it begins with {magic!r}")
        self.version = int(magic[5:])
        buf_consume(&self.data, MAGIC)
        return 0

    cdef bint read_one(self) except -1:
        """Whether all parts of what comes next are there."""
        cdef const uint8_t* p = <const uint8_t*>buf_ptr(&self.data)
        cdef size_t n = buf_len(&self.data)
        cdef int is_read
        if n == 0:
            return False
        if self.part == NULL:
            self.part = FORMS[p[0]]
            self.at = 1
            if self.part == NULL:
                raise StoreError(f"the snapshot holds something of a kind that is not known here: {p[0]}")
        while self.part[0]:
            is_read = self.take_part(p, n)
            if is_read < 0:
                raise StoreError(f"a part of kind {p[0]} in the snapshot cannot be read")
            if is_read == 0:
                return False
            if p[0] < KINDS and self.value_at == 0:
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
        elif part == b"(":
            is_read = take_number(p, n, &self.at, &number)
            if is_read == 1 and number:
                self.first[self.depth] = self.part + 1
                self.left[self.depth] = number
                self.depth += 1
            elif is_read == 1:
                self.skip_repeated()
        elif part == b"s":
            is_read = take_text(p, n, &self.at, &text)
            if is_read == 1 and self.value_at == 0:
                self.key = text
        elif part == b"l":
            is_read = take_number(p, n, &self.at, &number)
        elif part == b"f":
            is_read = take_score(p, n, &self.at)
        elif part == b"m":
            is_read = take_of_module(p, n, &self.at)
        else:
            is_read = take_bytes(n, &self.at, 16 if part == b"i" else part - <char>b"0")
        self.part += is_read == 1
        return is_read

    cdef void skip_repeated(self) noexcept nogil:
        """To the end of what comes not even once."""
        cdef int open = 1
        while open:
            self.part += 1
            open += (self.part[0] == b"(") - (self.part[0] == b")")

    cdef int go_on(self) except -1:
        """To what comes behind."""
        cdef const uint8_t* p = <const uint8_t*>buf_ptr(&self.data)
        cdef int32_t seconds
        cdef size_t at = 1
        if p[0] == EXPIRY_MS:
            memcpy(&self.expiry_ms, p + 1, 8)
        elif p[0] == EXPIRY_S:
            memcpy(&seconds, p + 1, 4)
            self.expiry_ms = <uint64_t>seconds * 1000
        elif p[0] == DATABASE:
            take_number(p, self.at, &at, &self.database)
            if self.database in self.databases:
                raise StoreError(f"the snapshot has wanted keys in database {self.database}, and only 0 can be taken")
        elif p[0] == END:
            self.is_over = True
        elif p[0] < KINDS:
            self.expiry_ms = 0
        buf_consume(&self.data, self.at)
        self.part = NULL
        self.value_at = 0
        return 0

    cdef int put_command(self, Buf* out, bytes key) except -1:
        cdef const char* p = buf_ptr(&self.data)
        cdef size_t size = 1 + self.at - self.value_at
        cdef uint64_t sum
        cdef int is_short = put_array(out, 6 if self.expiry_ms else 5) + put_word(out, "RESTORE")
        is_short += put_bulk(out, key, len(key)) + put_integer(out, <int64_t>self.expiry_ms)
        head = b"$%d\r\n" % (size + TRAILER)
        is_short += buf_append(out, head, len(head)) + buf_reserve(out, size + TRAILER)
        if is_short:
            raise MemoryError
        buf_append(out, p, 1)
        buf_append(out, p + self.value_at, size - 1)
        buf_append(out, <const char*>&self.version, 2)
        sum = checksum(buf_ptr(out) + buf_len(out) - size - 2, size + 2)
        buf_append(out, <const char*>&sum, 8)
        is_short = buf_append(out, "\r\n", 2) + put_word(out, "REPLACE")
        if self.expiry_ms:
            is_short += put_word(out, "ABSTTL")
        if is_short:
            raise MemoryError
        return 0
