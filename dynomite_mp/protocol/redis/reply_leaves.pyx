"""Iterates over the scalar values (leaves) of a RESP2 or RESP3 reply, through any arrays, maps and sets.

    *2 $1 a *1 :5    a, 5

This module knows no commands: see effects.
"""

from libc.string cimport memchr

from dynomite_mp.protocol.frames cimport Span
from dynomite_mp.protocol.redis.resp cimport LF, arg_integer


cdef bint next_leaf(const char* p, size_t n, size_t* pos, Span* leaf, bint* is_null) noexcept nogil:
    # The next value that is no array, map or set, whatever it lies in; the frame is complete.
    cdef const char* end
    cdef size_t at
    cdef int64_t size
    cdef Span length
    while pos[0] < n:
        at = pos[0]
        end = <const char*>memchr(p + at, LF, n - at)
        if end == NULL:
            return False
        pos[0] = <size_t>(end - p) + 1
        length.off = at + 1
        length.len = pos[0] - at - 3
        is_null[0] = p[at] == c"_" or (length.len == 2 and p[at + 1] == c"-" and p[at + 2] == c"1"
                                       and (p[at] == c"$" or p[at] == c"*"))
        leaf[0] = length
        if is_null[0]:
            return True
        if p[at] == c"*" or p[at] == c"%" or p[at] == c"~":
            continue
        if p[at] == c"$" or p[at] == c"=":
            if not arg_integer(p, &length, &size):
                return False
            leaf.off = pos[0]
            leaf.len = <size_t>size
            pos[0] += <size_t>size + 2
        return True
    return False


cdef int64_t count_leaves(const char* p, size_t n) noexcept nogil:
    # Counts the leaves that are not null.
    cdef size_t pos = 0
    cdef Span leaf
    cdef bint is_null
    cdef int64_t count = 0
    while next_leaf(p, n, &pos, &leaf, &is_null):
        count += not is_null
    return count


cdef bint is_nothing(const char* p, size_t n) noexcept nogil:
    # Null or an empty array, also as the one reply in a transaction.
    return n <= 9 and count_leaves(p, n) == 0
