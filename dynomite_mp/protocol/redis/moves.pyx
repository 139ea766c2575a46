"""Splits a command that moves an element between keys into one request per key, using the element in its reply.

    RPOPLPUSH a b          $1 x        LPUSH b x    RPOP a
    LMOVE a b LEFT RIGHT   $1 x        RPUSH b x    LPOP a
    SMOVE a b x            :1          SADD b x     SREM a x
    SMOVE a a x            :1          SADD a x

On another replica the source key may hold a different element at that moment, and the destination must not get that
one. Between the two requests the element is in both keys, never in neither. So a list that is rotated never becomes
empty, and keeps its deadline.

protocol.redis.effects handles all other commands.
"""

from libc.string cimport memchr, memcmp, memset

from dynomite_mp.protocol.buffer cimport Buf, ByteBuffer, buf_len, buf_ptr
from dynomite_mp.protocol.command_lookup cimport CommandRow, command_lookup, command_row
from dynomite_mp.protocol.redis.request_writer cimport put_arg, put_array, put_bulk, put_word
from dynomite_mp.protocol.frames cimport FRAME_OK, ArgWalk, RequestScan, Span, arg_is
from dynomite_mp.protocol.redis.resp cimport next_request, walk_args, walk_next
from dynomite_mp.protocol.verdicts cimport EFFECT_FAILED, EFFECT_NOTHING, EFFECT_SAME, EFFECT_WRITTEN

cdef unsigned int LMOVE = command_lookup(b"lmove", 5)
cdef unsigned int RPOPLPUSH = command_lookup(b"rpoplpush", 9)
cdef unsigned int SMOVE = command_lookup(b"smove", 5)


cdef int put_both(const char* take, const char* give, const char* p, const Span* source, const Span* target,
                  const char* element, size_t n, bint names_taken, Buf* out) noexcept nogil:
    if (put_array(out, 3) < 0 or put_word(out, give) < 0 or put_arg(out, p, target) < 0
            or put_bulk(out, element, n) < 0
            or put_array(out, 2 + names_taken) < 0 or put_word(out, take) < 0 or put_arg(out, p, source) < 0
            or (names_taken and put_bulk(out, element, n) < 0)):
        return EFFECT_FAILED
    return EFFECT_WRITTEN


cdef int moves_apart(const CommandRow* row, const char* p, const RequestScan* s, const char* reply, size_t n,
                     Buf* out) noexcept nogil:
    cdef ArgWalk w
    cdef Span[5] args
    cdef int count = 0
    cdef const char* element
    cdef const char* take = b"RPOP"
    cdef const char* give = b"LPUSH"
    if row.id != LMOVE and row.id != RPOPLPUSH and row.id != SMOVE:
        return EFFECT_SAME
    memset(args, 0, sizeof(args))
    walk_args(&w, p, s)
    while count < 5 and walk_next(&w, &args[count]):
        count += 1
    if row.id == SMOVE:
        if n < 2 or reply[1] != c"1":
            return EFFECT_NOTHING
        if args[1].len == args[2].len and memcmp(p + args[1].off, p + args[2].off, args[1].len) == 0:
            if (put_array(out, 3) < 0 or put_word(out, b"SADD") < 0 or put_arg(out, p, &args[1]) < 0
                    or put_arg(out, p, &args[3]) < 0):
                return EFFECT_FAILED
            return EFFECT_WRITTEN
        return put_both(b"SREM", b"SADD", p, &args[1], &args[2], p + args[3].off, args[3].len, True, out)
    element = <const char*>memchr(reply, c"\n", n)
    if n < 4 or reply[0] != c"$" or reply[1] == c"-" or element == NULL:
        return EFFECT_NOTHING
    element += 1
    if row.id == LMOVE:
        take = b"LPOP" if arg_is(p, &args[3], b"left") else b"RPOP"
        give = b"LPUSH" if arg_is(p, &args[4], b"left") else b"RPUSH"
    return put_both(take, give, p, &args[1], &args[2], element, n - <size_t>(element - reply) - 2, False, out)


# ---- for tests

def moved(bytes request, bytes reply):
    """The requests, joined; None: not a command that moves an element."""
    cdef RequestScan s
    cdef ByteBuffer out = ByteBuffer()
    memset(&s, 0, sizeof(RequestScan))
    if next_request(request, len(request), &s) != FRAME_OK:
        raise ValueError("not a request")
    row = command_lookup(<const char*>request + s.args[0].off, s.args[0].len)
    if moves_apart(command_row(row), request, &s, reply, len(reply), &out.buf) == EFFECT_SAME:
        return None
    return buf_ptr(&out.buf)[:buf_len(&out.buf)]
