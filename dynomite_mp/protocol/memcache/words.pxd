# Reads the words of memcached lines, and writes them as elements of a RESP array.
# No module of its own: everything is inline, because it runs several times for each key.
from libc.stdint cimport int64_t, uint64_t
from libc.string cimport memcpy

from dynomite_mp.protocol.frames cimport Span

cdef extern from *:
    int __builtin_ctzll(uint64_t) nogil

cdef enum:
    WORD_ROOM = 16                  # bytes of RESP framing around one element, or of an array header
    SIZE_DIGITS_MOST = 10


cdef inline size_t blank_behind(const char* p, size_t at, size_t end) noexcept nogil:
    # Returns the offset of the next space, or `end`. It reads eight bytes at a time: keys are too short for memchr.
    cdef uint64_t some
    while at + 8 <= end:
        memcpy(&some, p + at, 8)
        some ^= 0x2020202020202020ULL
        some = (some - 0x0101010101010101ULL) & ~some & 0x8080808080808080ULL
        if some:
            return at + (__builtin_ctzll(some) >> 3)
        at += 8
    while at < end and p[at] != c" ":
        at += 1
    return at


cdef inline bint next_word(const char* p, size_t end, size_t* at, Span* word) noexcept nogil:
    # Finds the next word in p[at:end]. Returns False if there is none.
    cdef size_t i = at[0]
    while i < end and p[i] == c" ":
        i += 1
    at[0] = blank_behind(p, i, end)
    word.off, word.len = i, at[0] - i
    return word.len > 0


cdef inline int64_t number_in(const char* p, const Span* word) noexcept nogil:
    # Parses a word of at most 18 digits. Returns -1 for anything else.
    cdef int64_t number = 0
    cdef size_t i
    if word.len == 0 or word.len > 18:
        return -1
    for i in range(word.off, word.off + word.len):
        if not c"0" <= p[i] <= c"9":
            return -1
        number = 10 * number + (p[i] - c"0")
    return number


cdef inline int64_t behind_data(const char* p, size_t at, size_t n) noexcept nogil:
    # Returns the end of a VALUE block of `get`, given the offset of its flags. 0: the line is incomplete; -1: invalid.
    cdef size_t first, size = 0
    while at < n and c"0" <= p[at] <= c"9":
        at += 1
    if at >= n:
        return 0
    if p[at] != c" ":
        return -1
    first = at = at + 1
    while at < n and c"0" <= p[at] <= c"9":
        size = 10 * size + (p[at] - c"0")
        at += 1
    if at + 2 > n:
        return 0
    if not first < at <= first + SIZE_DIGITS_MOST or p[at] != c"\r" or p[at + 1] != c"\n":
        return -1
    return at + 2 + size + 2


# These functions write into room that the caller has reserved, and return the end of what they wrote.

cdef inline char* write_digits(char* to, size_t number) noexcept nogil:
    cdef size_t count = 1, rest = number, i
    if 10 <= number < 100:
        to[0], to[1] = <char>(48 + number // 10), <char>(48 + number % 10)
        return to + 2
    while rest >= 10:
        rest //= 10
        count += 1
    for i in range(count):
        to[count - 1 - i] = <char>(48 + number % 10)
        number //= 10
    return to + count


cdef inline char* write_count(char* to, char kind, size_t count) noexcept nogil:
    to[0] = kind
    to = write_digits(to + 1, count)
    memcpy(to, b"\r\n", 2)
    return to + 2


cdef inline void copy_word(char* to, const char* p, size_t n) noexcept nogil:
    if 16 <= n <= 32:
        memcpy(to, p, 16)
        memcpy(to + n - 16, p + n - 16, 16)
    elif 8 <= n < 16:
        memcpy(to, p, 8)
        memcpy(to + n - 8, p + n - 8, 8)
    else:
        memcpy(to, p, n)


cdef inline char* write_word(char* to, const char* p, size_t n) noexcept nogil:
    to = write_count(to, c"$", n)
    copy_word(to, p, n)
    memcpy(to + n, b"\r\n", 2)
    return to + n + 2
