"""Joins consecutive gets for a datastore into one line, and splits the reply among them.

memcached sends the reply to each get separately, which costs it and the node more than looking up the keys.

    get a | get b c            -->  get a     b c                    in place, with spaces: each keeps its size
    VALUE a .. VALUE c .. END  -->  VALUE a .. END | VALUE c .. END  the last get receives what the others leave

Invariant: a get receives only values of its own keys, in their order. A value goes to the first position that can match
its key. So if a key is requested twice and written in between, the earlier get may receive the later value.
"""

from libc.stdint cimport int64_t, uint64_t
from libc.string cimport memchr, memcmp, memcpy, memset

from dynomite_mp.protocol.frames cimport FRAME_ERROR, FRAME_MORE, FRAME_OK, ReplyScan, Span, reply_scan_reset
from dynomite_mp.protocol.memcache.replies cimport next_answer
from dynomite_mp.protocol.memcache.words cimport behind_data, blank_behind, next_word

from dynomite_mp.errors import ProtocolError

cdef enum:
    GET_BYTES = 3
    END_BYTES = 5
    KEY_AT = 6                      # in a VALUE line
    VALUE_LINE_MOST = 300

    # ReplyScan.kind of one get's share; .pos is after its values so far, .bulk_left after the last key with a value
    ENDED_HERE = 1                  # .number saves the bytes that the inserted END overwrote
    REFUSED_ALL = 2                 # .number is the size of its values; the error after them is for the other gets too


cdef bint is_plain_get(const char* p, size_t n) noexcept nogil:
    return n > GET_BYTES + 3 and memcmp(p, b"get ", 4) == 0 and p[n - 2] == c"\r"


cdef void join_gets(char* second) noexcept nogil:
    memset(second - 2, c" ", 2 + GET_BYTES)


cdef inline bint is_same_word(const char* p, const char* q, size_t n) noexcept nogil:
    if 16 <= n <= 32:
        return memcmp(p, q, 16) == 0 and memcmp(p + n - 16, q + n - 16, 16) == 0
    if 8 <= n < 16:
        return memcmp(p, q, 8) == 0 and memcmp(p + n - 8, q + n - 8, 8) == 0
    return memcmp(p, q, n) == 0


cdef inline size_t behind_key(const char* asked, size_t at, size_t end, const char* key, size_t n) noexcept nogil:
    """Return the offset after the key's first occurrence in asked[at:end], or 0.

    There must be spaces at `at`, at `end` and after the key.
    """
    cdef Span word
    if at + 1 + n <= end and is_same_word(asked + at + 1, key, n + 1):
        return at + 1 + n
    while next_word(asked, end, &at, &word):
        if word.len == n and memcmp(asked + word.off, key, n) == 0:
            return at
    return 0


cdef inline size_t count_alike(const char* asked, size_t room, const char* p, size_t n, size_t size,
                               size_t step) noexcept nogil:
    """Count the following values that each belong to the next key and have the same flags and sizes as the one at p.

    The value at p takes `step` bytes and belongs to the key at `asked`, which has `size` bytes. Counting such values
    needs no key search and no number parsing. A matched key cannot hide a space, because a VALUE line has two spaces
    after its key and both are compared.
    """
    cdef uint64_t rest, other, mask
    cdef const char* line_end = <const char*>memchr(p + KEY_AT + size, c"\n", 8) if KEY_AT + size + 8 <= n else NULL
    cdef size_t count = 0, most
    if line_end == NULL or step >= n:
        return 0
    p += KEY_AT
    mask = ~<uint64_t>0 >> 8 * (p + size + 7 - line_end)
    memcpy(&rest, p + size, 8)
    most = min(room // (size + 1) - 1, (n - KEY_AT - size - 8) // step)
    while count < most:
        asked += size + 1
        p += step
        memcpy(&other, p + size, 8)
        if (other ^ rest) & mask or p[-KEY_AT] != c"V" or asked[size] != c" " or not is_same_word(asked, p, size):
            break
        count += 1
    return count


cdef int cut_share(const char* asked, size_t asked_len, char* p, size_t n, ReplyScan* s) noexcept nogil:
    cdef size_t at = s.pos, place = s.bulk_left or GET_BYTES, end = asked_len - 2, blank, size, found, alike
    cdef bint may_be_alike = True
    cdef int64_t behind
    cdef int framed
    while at + END_BYTES <= n and place < end and p[at] == c"V":
        blank = blank_behind(p, at + KEY_AT, n) if at + KEY_AT < n else n
        behind = behind_data(p, blank + 1, n)
        if behind <= 0:
            s.pos, s.bulk_left = at, place
            return FRAME_ERROR if behind < 0 or n - at > VALUE_LINE_MOST else FRAME_MORE
        size = blank - at - KEY_AT
        found = behind_key(asked, place, end, p + at + KEY_AT, size)
        if found == 0:
            break
        if may_be_alike and found < end:
            alike = count_alike(asked + found - size, end + 1 + size - found, p + at, n - at, size, behind - at)
            behind, found, may_be_alike = behind + alike * (behind - at), found + alike * (size + 1), alike > 0
        at, place = behind, found
    s.pos, s.bulk_left = at, place
    if at + END_BYTES > n:
        return FRAME_MORE
    if place < end and p[at] != c"V" and memcmp(p + at, b"END\r\n", END_BYTES) != 0:
        framed = next_answer(p, n, s)
        s.kind, s.number = REFUSED_ALL, at
        return framed
    s.kind, s.pos = ENDED_HERE, at + END_BYTES
    memcpy(&s.number, p + at, END_BYTES)
    memcpy(p + at, b"END\r\n", END_BYTES)
    return FRAME_OK


cdef size_t mend_share(char* p, const ReplyScan* s) noexcept nogil:
    if s.kind == REFUSED_ALL:
        return s.number
    memcpy(p + s.pos - END_BYTES, &s.number, END_BYTES)
    return s.pos - END_BYTES


def as_one_line(list gets):
    cdef bytearray line = bytearray(b"".join(gets))
    cdef size_t at = 0
    places = []
    for get in gets:
        if not is_plain_get(get, len(get)):
            raise ProtocolError("no get that may be joined")
        if at:
            join_gets(<char*>line + at)
        places.append(slice(at, at + len(get)))
        at += len(get)
    return [bytes(line[place]) for place in places]


def shares_of(list gets, bytes reply, size_t step=0):
    cdef bytearray data = bytearray(reply)
    cdef char* p = data
    cdef size_t at = 0, size = len(reply), come = min(step, size) if step else size
    cdef ReplyScan scan
    cdef int framed
    cdef bytes asked
    left, found = as_one_line(gets), []
    reply_scan_reset(&scan)
    while left:
        asked = left[0]
        if len(left) > 1:
            framed = cut_share(asked, len(asked), p + at, come - at, &scan)
        else:
            framed = next_answer(p + at, come - at, &scan)
        if framed == FRAME_ERROR:
            raise ProtocolError("no reply of memcached")
        if framed == FRAME_OK:
            found.append(p[at:at + scan.pos])
            del left[0]
            at += mend_share(p + at, &scan) if left else 0
            reply_scan_reset(&scan)
        elif come == size:
            break
        else:
            come = min(come + step, size)
    return found
