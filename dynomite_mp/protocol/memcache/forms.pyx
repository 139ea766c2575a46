"""Handles memcached requests in array form (commands.py): finds their rows, makes their expiries absolute, and writes
the text for the datastore.

Requests from clients are parsed in client_text.
"""

from libc.stdint cimport int64_t, uint16_t
from libc.string cimport memcpy

from dynomite_mp.protocol.buffer cimport (
    Buf, buf_append, buf_free, buf_init, buf_len, buf_produce, buf_ptr, buf_reserve, buf_tail,
)
from dynomite_mp.protocol.command_lookup cimport (
    CONFLICT_ORDERED, CONFLICT_OVERWRITE, EFFECT_EXPIRE_AT, KEYS_NONE, LOCAL_PING, OF_MEMCACHE, SPLIT_NONE, CommandRow,
    arity_fits, command_lookup, command_row, subcommand_lookup,
)
from dynomite_mp.protocol.frames cimport FRAME_OK, ArgWalk, RequestScan, Span, request_scan_reset
from dynomite_mp.protocol.memcache.words cimport WORD_ROOM, next_word, number_in, write_count, write_digits, write_word
from dynomite_mp.protocol.redis.resp cimport next_request, nth_arg, walk_args, walk_next
from dynomite_mp.protocol.redis.wire_errors cimport append_error
from dynomite_mp.protocol.verdicts cimport EXPIRY_ABSOLUTE, EXPIRY_AS_IS, EXPIRY_NO_MEMORY

from dynomite_mp.errors import WIRE_ERRORS, ProtocolError
from dynomite_mp.protocol.memcache.items import line_of

cdef enum:
    RELATIVE_MOST = 2592000         # seconds; a larger expiry is a Unix time
    LONG_AGO = 2592001              # the earliest Unix time
    EXPIRY_MOST = 2147483647
    LINE_ROOM = 2200
    DIGITS_ROOM = 20
    NAME_AT = 3                     # offset of the command's name, after "mc:"

cdef uint16_t E_OTHER_PROTOCOL = WIRE_ERRORS["memcache_not_spoken"].code


cdef uint16_t id_of(bytes name) except 0:
    cdef uint16_t found = <uint16_t>subcommand_lookup(OF_MEMCACHE, name, len(name))
    if found == 0:
        raise KeyError(name)
    return found


cdef CommandRow* own_row(const char* p, const RequestScan* s, Buf* out) noexcept nogil:
    """Return the request's row, or NULL. PING is accepted too, because nodes send it in every cluster."""
    cdef CommandRow* row = command_row(subcommand_lookup(OF_MEMCACHE, p + s.args[0].off, s.args[0].len))
    if row != NULL and arity_fits(row, s.argc):
        return row
    row = command_row(command_lookup(p + s.args[0].off, s.args[0].len))
    if row != NULL and row.local_code == LOCAL_PING and s.argc == 1:
        return row
    if out != NULL:
        append_error(out, E_OTHER_PROTOCOL)
    return NULL


cdef int conflict_of_effect(const char* p, size_t n) noexcept nogil:
    cdef RequestScan scan
    cdef const CommandRow* row
    request_scan_reset(&scan)
    row = own_row(p, &scan, NULL) if next_request(p, n, &scan) == FRAME_OK and scan.argc else NULL
    return CONFLICT_OVERWRITE if row != NULL and row.conflict == CONFLICT_OVERWRITE else CONFLICT_ORDERED


cdef int put_about_key(Buf* out, uint16_t command, const char* key, size_t n) noexcept nogil:
    cdef const CommandRow* row = command_row(command)
    cdef char* to
    if buf_reserve(out, row.name_len + n + 3 * WORD_ROOM) < 0:
        return -1
    to = write_word(write_word(write_count(buf_tail(out), c"*", 2), row.name, row.name_len), key, n)
    buf_produce(out, to - buf_tail(out))
    return 0


# ---- expiries

cdef uint16_t[3] WITH_EXPIRY_FLAGS = [id_of(b"mc:put"), id_of(b"mc:ma"), id_of(b"mc:ms.more")]


cdef bint may_have_expiry(const CommandRow* row) noexcept nogil:
    cdef int at
    for at in range(3):
        if row == command_row(WITH_EXPIRY_FLAGS[at]):
            return True
    return row.effect == EFFECT_EXPIRE_AT


cdef int64_t converted(int64_t seconds, int64_t now_s, bint is_absolute, int64_t ahead_s) noexcept nogil:
    """Return an expiry in its absolute or its relative form, or 0 if it needs no change.

    A time that is too distant for the relative form is given by memcached's clock, which is `ahead_s` ahead.
    """
    if is_absolute:
        return now_s + seconds if 0 < seconds <= RELATIVE_MOST else 0
    if seconds <= RELATIVE_MOST or seconds > EXPIRY_MOST:
        return 0
    if seconds > now_s + RELATIVE_MOST:
        return min(seconds + ahead_s, <int64_t>EXPIRY_MOST) if ahead_s else 0
    return seconds - now_s if seconds > now_s else LONG_AGO


cdef size_t converted_line(const char* p, const Span* line, int64_t now_s, bint is_absolute, int64_t ahead_s,
                           char* room) noexcept nogil:
    """Write the line with converted expiries to `room` and return its length. Return 0 if it needs no change."""
    cdef size_t at = line.off, copied = line.off, end = line.off + line.len - 2
    cdef bint is_meta = p[at] == c"m"
    cdef int place = 0, wanted = 2 if p[at] == c"t" else 3
    cdef char* to = room
    cdef int64_t seconds
    cdef Span word
    while next_word(p, end, &at, &word):
        place += 1
        if is_meta and place > 2 and p[word.off] in b"TN":
            word.off, word.len = word.off + 1, word.len - 1
        elif is_meta or place != wanted + 1:
            continue
        seconds = converted(number_in(p, &word), now_s, is_absolute, ahead_s)
        if seconds and <size_t>(to - room) + (end - copied) + DIGITS_ROOM < LINE_ROOM:
            memcpy(to, p + copied, word.off - copied)
            to = write_digits(to + (word.off - copied), seconds)
            copied = at
    if to == room:
        return 0
    memcpy(to, p + copied, end + 2 - copied)
    return <size_t>(to - room) + end + 2 - copied


cdef int with_absolute_expiry(const CommandRow* row, const char* p, const RequestScan* s, int64_t now_ms,
                              Buf* out) noexcept nogil:
    if row.effect != EFFECT_EXPIRE_AT:
        return EXPIRY_AS_IS
    return with_expiry(row, p, s, now_ms // 1000, True, 0, out)


cdef int with_expiry(const CommandRow* row, const char* p, const RequestScan* s, int64_t now_s, bint is_absolute,
                     int64_t ahead_s, Buf* out) noexcept nogil:
    cdef char[LINE_ROOM] room
    cdef size_t size = 0, begin, behind
    cdef int64_t seconds
    cdef char* to
    cdef Span old
    if s.argc < 3:
        return EXPIRY_AS_IS
    old = s.args[2]
    if row.split == SPLIT_NONE:
        size = converted_line(p, &old, now_s, is_absolute, ahead_s, room)
    elif nth_arg(p, s, s.argc - 1, &old):
        seconds = converted(number_in(p, &old), now_s, is_absolute, ahead_s)
        if seconds:
            size = write_digits(room, seconds) - <char*>room
    if size == 0:
        return EXPIRY_AS_IS
    begin, behind = old.off, old.off + old.len + 2
    while p[begin - 1] != c"$":
        begin -= 1
    if buf_reserve(out, s.pos + size + WORD_ROOM) < 0:
        return EXPIRY_NO_MEMORY
    buf_append(out, p, begin - 1)
    to = write_word(buf_tail(out), room, size)
    buf_produce(out, to - buf_tail(out))
    buf_append(out, p + behind, s.pos - behind)
    return EXPIRY_ABSOLUTE


# ---- for the datastore

cdef void write_retrieval(const CommandRow* row, const char* p, const RequestScan* s, Buf* out) noexcept nogil:
    cdef ArgWalk walk
    cdef Span word
    cdef int64_t _, keys = s.argc + row.last_key
    buf_append(out, row.name + NAME_AT, row.name_len - NAME_AT)
    if row.last_key != -1 and nth_arg(p, s, s.argc - 1, &word):
        buf_append(out, b" ", 1)
        buf_append(out, p + word.off, word.len)
    walk_args(&walk, p, s)
    walk_next(&walk, &word)
    for _ in range(keys):
        walk_next(&walk, &word)
        buf_append(out, b" ", 1)
        buf_append(out, p + word.off, word.len)
    buf_append(out, b"\r\n", 2)


cdef int write_removal(const char* key, size_t n, Buf* out) except -1:
    cdef bytes line
    cdef size_t i
    for i in range(n):
        if key[i] in b" \n\0":
            line = line_of(b"md", key[:n])
            if buf_append(out, line, len(line)) < 0:
                raise MemoryError
            return 0
    buf_append(out, b"delete ", 7)
    buf_append(out, key, n)
    return buf_append(out, b"\r\n", 2)


cdef int write_text(const char* p, const RequestScan* s, int64_t now_s, Buf* out) except -1:
    """For requests that bypass the log. memcached gets the seconds that are left, because it never notices a correction
    of the machine's clock."""
    cdef const CommandRow* row = own_row(p, s, NULL)
    cdef RequestScan scan
    cdef Buf relative
    cdef int made
    if row == NULL or not may_have_expiry(row):
        return write_as_given(row, p, s, out)
    buf_init(&relative)
    try:
        made = with_expiry(row, p, s, now_s, False, 0, &relative)
        if made == EXPIRY_NO_MEMORY:
            raise MemoryError
        if made == EXPIRY_AS_IS:
            return write_as_given(row, p, s, out)
        request_scan_reset(&scan)
        if next_request(buf_ptr(&relative), buf_len(&relative), &scan) != FRAME_OK:
            raise ProtocolError("no request for memcached")
        return write_as_given(row, buf_ptr(&relative), &scan, out)
    finally:
        buf_free(&relative)


cdef int write_as_given(const CommandRow* row, const char* p, const RequestScan* s, Buf* out) except -1:
    cdef int64_t i
    if row == NULL:
        raise ProtocolError("no request for memcached")
    if buf_reserve(out, s.pos) < 0:                 # the array is longer than the text
        raise MemoryError
    if row.split != SPLIT_NONE:
        write_retrieval(row, p, s, out)
    elif row.key_kind == KEYS_NONE or s.argc > 2:
        for i in range(1 if row.key_kind == KEYS_NONE else 2, min(s.argc, 4)):
            buf_append(out, p + s.args[i].off, s.args[i].len)
    elif row.conflict == CONFLICT_OVERWRITE:
        write_removal(p + s.args[1].off, s.args[1].len, out)
    else:
        buf_append(out, b"mn\r\n", 4)               # a key resync: the probe after this reads the item
    return 0


def text_of(bytes request):
    cdef RequestScan scan
    cdef Buf out
    request_scan_reset(&scan)
    if next_request(request, len(request), &scan) != FRAME_OK or scan.argc == 0:
        raise ProtocolError("no request for memcached")
    buf_init(&out)
    try:
        write_as_given(own_row(request, &scan, NULL), request, &scan, &out)
        return buf_ptr(&out)[:buf_len(&out)]
    finally:
        buf_free(&out)


def absolute_request(bytes asked, int64_t now_ms):
    return converted_request(asked, now_ms, True, 0)


def relative_request(bytes asked, int64_t now_ms, int64_t ahead_s=0):
    return converted_request(asked, now_ms, False, ahead_s)


cdef bytes converted_request(bytes asked, int64_t now_ms, bint is_absolute, int64_t ahead_s):
    cdef RequestScan scan
    cdef const CommandRow* row
    cdef Buf out
    cdef int made
    request_scan_reset(&scan)
    row = own_row(asked, &scan, NULL) if next_request(asked, len(asked), &scan) == FRAME_OK and scan.argc else NULL
    if row == NULL:
        raise ProtocolError("no request for memcached")
    buf_init(&out)
    try:
        if is_absolute:
            made = with_absolute_expiry(row, asked, &scan, now_ms, &out)
        elif may_have_expiry(row):
            made = with_expiry(row, asked, &scan, now_ms // 1000, False, ahead_s, &out)
        else:
            return asked
        if made == EXPIRY_NO_MEMORY:
            raise MemoryError
        return buf_ptr(&out)[:buf_len(&out)] if made == EXPIRY_ABSOLUTE else asked
    finally:
        buf_free(&out)
