"""Computes the effects of stream commands, which name the entry ids that the leader's datastore has chosen.

    XADD k * f v           $.. 17-0       XADD k 17-0 f v
    XCLAIM, XAUTOCLAIM     [17-0 ..]      XCLAIM k group consumer 0 17-0 .. FORCE

effects.pyx handles all other commands.
"""

from libc.stdint cimport int64_t
from libc.string cimport memchr

from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.protocol.command_lookup cimport CommandRow
from dynomite_mp.protocol.frames cimport FRAME_OK, ArgWalk, ReplyScan, RequestScan, Span, arg_is, reply_scan_reset
from dynomite_mp.protocol.redis.reply_leaves cimport next_leaf
from dynomite_mp.protocol.redis.request_writer cimport put_arg, put_array, put_word
from dynomite_mp.protocol.redis.resp cimport LF, next_reply, walk_args, walk_next
from dynomite_mp.protocol.verdicts cimport EFFECT_FAILED, EFFECT_NOTHING, EFFECT_WRITTEN

cdef enum:
    FIRST_CLAIMED = 5           # where the ids of an XCLAIM begin
    OPTIONS_AT = 2              # of XADD

cdef struct Added:              # the arguments of an XADD that are not sent on as they are
    int64_t id
    int64_t once                # IDMP producer number, or IDMPAUTO producer: only the datastore that gives the id
    int64_t once_end            # may look at them


cdef bint looks_like_id(const char* p, const Span* arg) noexcept nogil:
    """Every option begins with a letter. An id may also begin with `*`, a space or a sign."""
    return arg.len > 0 and not c"a" <= (p[arg.off] | 0x20) <= c"z"


cdef bint find_id(const char* p, const RequestScan* s, Added* added) noexcept nogil:
    """Find XADD's id argument, or return False. Unknown options are skipped, because they do not look like an id."""
    cdef ArgWalk w
    cdef Span arg
    added.once = added.once_end = 0
    walk_args(&w, p, s)
    while w.index < OPTIONS_AT and walk_next(&w, &arg):
        pass
    while walk_next(&w, &arg):
        if arg_is(p, &arg, b"maxlen") or arg_is(p, &arg, b"minid"):
            walk_next(&w, &arg)
            if arg.len == 1 and (p[arg.off] == c"~" or p[arg.off] == c"="):
                walk_next(&w, &arg)
        elif arg_is(p, &arg, b"limit"):
            walk_next(&w, &arg)
        elif arg_is(p, &arg, b"idmp") or arg_is(p, &arg, b"idmpauto"):
            added.once = w.index - 1
            if arg_is(p, &arg, b"idmp"):
                walk_next(&w, &arg)
            walk_next(&w, &arg)
            added.once_end = w.index
        elif looks_like_id(p, &arg):
            added.id = w.index - 1
            return True
    return False


cdef int with_id(const char* p, const RequestScan* s, const char* reply, size_t n, Buf* out) noexcept nogil:
    """Write the XADD with the id that the leader's datastore has assigned."""
    cdef ArgWalk w
    cdef Span arg, id
    cdef size_t pos = 0
    cdef bint is_null
    cdef Added added
    if not next_leaf(reply, n, &pos, &id, &is_null) or is_null:
        return EFFECT_NOTHING
    if not find_id(p, s, &added) or put_array(out, s.argc - (added.once_end - added.once)) < 0:
        return EFFECT_FAILED
    walk_args(&w, p, s)
    while walk_next(&w, &arg):
        if added.once < w.index <= added.once_end:
            continue
        if (put_arg(out, reply, &id) if w.index == added.id + 1 else put_arg(out, p, &arg)) < 0:
            return EFFECT_FAILED
    return EFFECT_WRITTEN


cdef bint next_claimed(const char* p, size_t n, size_t* pos, Span* id) noexcept nogil:
    """The first leaf of the next element of an array of ids or of [id, fields]; deleted entries are null."""
    cdef ReplyScan element
    cdef size_t inner
    cdef bint is_null = True
    while is_null:
        if pos[0] >= n:
            return False
        reply_scan_reset(&element)
        if next_reply(p + pos[0], n - pos[0], &element) != FRAME_OK:
            return False
        inner = pos[0]
        pos[0] += element.pos
        if not next_leaf(p, pos[0], &inner, id, &is_null):
            is_null = True                          # an empty element
    return True


cdef size_t array_head(const char* p, size_t n) noexcept nogil:
    cdef const char* end = <const char*>memchr(p, LF, n)
    return n if end == NULL else <size_t>(end - p) + 1


cdef bint entries_of(const char* reply, size_t n, size_t* start, size_t* end) noexcept nogil:
    """Where the entries stand in a reply to XAUTOCLAIM: cursor, entries, deleted ids."""
    cdef ReplyScan part
    reply_scan_reset(&part)
    if next_reply(reply + start[0], n - start[0], &part) != FRAME_OK:
        return False
    start[0] += part.pos
    reply_scan_reset(&part)
    if start[0] >= n or next_reply(reply + start[0], n - start[0], &part) != FRAME_OK:
        return False
    end[0] = start[0] + part.pos
    start[0] += array_head(reply + start[0], end[0] - start[0])
    return True


cdef int claimed(const CommandRow* row, const char* p, const RequestScan* s, const char* reply, size_t n,
                 Buf* out) noexcept nogil:
    """Write XCLAIM key group consumer 0 id.. options FORCE, to claim the leader's entries at any idle time.

    XCLAIM and XAUTOCLAIM also drop deleted entries from the pending list, and so does this XCLAIM for the ids that it
    names. XAUTOCLAIM reports those ids. For ids that an XCLAIM did not claim, see struck_out().
    """
    cdef bint is_auto = row.name[1] == c"a"
    cdef ArgWalk w
    cdef Span arg, id
    cdef int round
    cdef size_t start = array_head(reply, n)
    cdef size_t end = n
    cdef size_t pos
    cdef size_t deleted                             # ids that XAUTOCLAIM reports as deleted, from Redis 7 on
    cdef int64_t ids = 0, options = 0
    if is_auto and not entries_of(reply, n, &start, &end):
        return EFFECT_NOTHING
    for round in range(2):
        if round:
            if ids == 0:
                return EFFECT_NOTHING if is_auto else struck_out(p, s, out)
            if put_array(out, 6 + ids + options) < 0 or put_word(out, b"XCLAIM") < 0:
                return EFFECT_FAILED
        walk_args(&w, p, s)
        walk_next(&w, &arg)
        while w.index < 4 and walk_next(&w, &arg):
            if round and put_arg(out, p, &arg) < 0:
                return EFFECT_FAILED
        walk_next(&w, &arg)                         # the least idle time
        if round and put_word(out, b"0") < 0:
            return EFFECT_FAILED
        pos = start
        while next_claimed(reply, end, &pos, &id):
            ids += not round
            if round and put_arg(out, reply, &id) < 0:
                return EFFECT_FAILED
        deleted = end + array_head(reply + end, n - end)
        while next_claimed(reply, n, &deleted, &id):
            ids += not round
            if round and put_arg(out, reply, &id) < 0:
                return EFFECT_FAILED
        while walk_next(&w, &arg):
            if (is_auto and not arg_is(p, &arg, b"justid")) or (
                    not is_auto and options == 0 and round == 0 and looks_like_id(p, &arg)):
                continue
            if round == 0:
                options += 1
            elif not is_auto and s.argc - w.index >= options:
                continue                            # still the ids
            elif put_arg(out, p, &arg) < 0:
                return EFFECT_FAILED
    if put_word(out, b"FORCE") < 0:
        return EFFECT_FAILED
    return EFFECT_WRITTEN if is_auto or ids == s.argc - FIRST_CLAIMED - options else struck_out(p, s, out)


cdef int struck_out(const char* p, const RequestScan* s, Buf* out) noexcept nogil:
    """Write an XCLAIM with an unreachable idle time. It claims nothing, but drops deleted entries from the pending
    list.
    """
    cdef ArgWalk w
    cdef Span arg
    cdef int round
    cdef int64_t ids = 0
    for round in range(2):
        if round and (put_array(out, FIRST_CLAIMED + ids + 1) < 0 or put_word(out, b"XCLAIM") < 0):
            return EFFECT_FAILED
        walk_args(&w, p, s)
        walk_next(&w, &arg)
        while w.index < FIRST_CLAIMED - 1 and walk_next(&w, &arg):
            if round and put_arg(out, p, &arg) < 0:
                return EFFECT_FAILED
        walk_next(&w, &arg)
        if round and put_word(out, b"9223372036854775807") < 0:
            return EFFECT_FAILED
        while walk_next(&w, &arg) and looks_like_id(p, &arg):
            ids += not round
            if round and put_arg(out, p, &arg) < 0:
                return EFFECT_FAILED
    return EFFECT_FAILED if put_word(out, b"JUSTID") < 0 else EFFECT_WRITTEN
