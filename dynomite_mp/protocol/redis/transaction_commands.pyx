"""Encodes the commands of a transaction, and records what each of them has written.

    packed(words of each)           -> keys, requests       at the client's node
    note_write(request, reply, ..)  -> writes, keys         at the leader, for the followers
    note_calls(a script's calls)    -> the same

Every transaction and every script passes here. This module handles single commands; transactions.py handles the whole.
"""

from libc.stdint cimport int64_t

from dynomite_mp.protocol.buffer cimport Buf, ByteBuffer, buf_clear, buf_len, buf_ptr
from dynomite_mp.protocol.command_lookup cimport (
    ACCESS_NONE, ACCESS_WRITE, EFFECT_ELEMENT, EFFECT_EXPIRE_AT, EFFECT_KEYS, KEYS_RANGE, OPTIONS_PATTERNS,
    ROUTING_NORMAL, CommandRow, command_lookup,
)
from dynomite_mp.protocol.frames cimport FRAME_OK, ArgWalk, KeyWalk, RequestScan, Span, request_scan_reset
from dynomite_mp.protocol.key_names cimport NAME_HEAD, write_name_head
from dynomite_mp.protocol.redis.databases cimport framed_row
from dynomite_mp.protocol.redis.effects cimport effect_of
from dynomite_mp.protocol.redis.expiry cimport absolute_expiry
from dynomite_mp.protocol.redis.moves cimport moves_apart
from dynomite_mp.protocol.redis.request_writer cimport put_array, put_bulk
from dynomite_mp.protocol.redis.resp cimport next_request, request_refusal, walk_args, walk_key, walk_keys, walk_next
from dynomite_mp.protocol.verdicts cimport EFFECT_FAILED, EFFECT_SAME, EFFECT_WRITTEN, EXPIRY_ABSOLUTE

cdef unsigned int ROW_MSET = command_lookup(b"mset", 4)
cdef unsigned int ROW_PFADD = command_lookup(b"pfadd", 5)


cdef list keys_within(bytes asked, RequestScan* s, const CommandRow* row):
    cdef const char* p = asked
    cdef KeyWalk walk
    cdef Span key
    cdef int64_t index
    cdef list keys = []
    if walk_keys(&walk, p, s, row) > 0:
        while walk_key(&walk, &key, &index):
            keys.append(p[key.off:key.off + key.len])
    return keys


cdef bytes with_absolute_expiry(bytes asked, RequestScan* s, const CommandRow* row, int64_t now_ms, Buf* room):
    buf_clear(room)
    if row.effect != EFFECT_EXPIRE_AT or absolute_expiry(row, asked, s, now_ms, room) != EXPIRY_ABSOLUTE:
        return asked
    return buf_ptr(room)[:buf_len(room)]


cdef bytes request_made_of(list words, Buf* room):
    cdef bytes word
    buf_clear(room)
    if put_array(room, len(words)) < 0:
        raise MemoryError
    for word in words:
        if put_bulk(room, word, len(word)) < 0:
            raise MemoryError
    return buf_ptr(room)[:buf_len(room)]


def words_in(bytes asked):
    cdef const char* p = asked
    cdef RequestScan s
    cdef ArgWalk walk
    cdef Span word
    cdef list words = []
    request_scan_reset(&s)
    if next_request(p, len(asked), &s) != FRAME_OK or s.is_inline:
        raise ValueError("not a request")
    walk_args(&walk, p, &s)
    while walk_next(&walk, &word):
        words.append(p[word.off:word.off + word.len])
    return words


def packed(list commands, int64_t now_ms):
    cdef ByteBuffer room = ByteBuffer()
    cdef RequestScan s
    cdef const CommandRow* row
    cdef bytes word, asked
    cdef dict keys = {}
    cdef list requests = []
    for _, words in commands:
        asked = request_made_of(words, &room.buf)
        row = framed_row(asked, len(asked), &s)
        if row == NULL or not row.is_plain or row.access == ACCESS_NONE:
            return None
        own = keys_within(asked, &s, row)
        if not own:
            return None
        for word in own:
            keys[word] = None
        requests.append(with_absolute_expiry(asked, &s, row, now_ms, &room.buf) if now_ms else asked)
    return list(keys), requests


def note_write(done, int database, bytes asked, bytes reply, int64_t now_ms):
    cdef RequestScan s
    cdef const CommandRow* row = framed_row(asked, len(asked), &s)
    if row != NULL and row.access == ACCESS_WRITE:
        add_write(done, database, asked, reply, now_ms, ByteBuffer())
    return row != NULL


def note_calls(done, calls, reply_of, int64_t now_ms):
    cdef ByteBuffer room = ByteBuffer()
    cdef RequestScan s
    cdef const CommandRow* row
    cdef int database = done.selected
    cdef bytes asked, reply
    for words in calls:
        value = next(calls)
        reply = b":%d\r\n" % value if type(value) is int else reply_of(value)
        asked = request_made_of(words, &room.buf)
        row = framed_row(asked, len(asked), &s)
        if row != NULL and row.is_plain and row.access == ACCESS_WRITE:
            add_write(done, database, asked, reply, now_ms, room)
        else:
            done.note(words, reply, now_ms)
            database = done.selected


cdef int add_write(done, int database, bytes asked, bytes reply, int64_t now_ms, ByteBuffer room) except -1:
    cdef char[NAME_HEAD] head
    cdef RequestScan s
    cdef const CommandRow* row = framed_row(asked, len(asked), &s)
    cdef int made = EFFECT_SAME
    if row.effect == EFFECT_EXPIRE_AT:
        asked = with_absolute_expiry(asked, &s, row, now_ms, &room.buf)
        row = framed_row(asked, len(asked), &s)
    buf_clear(&room.buf)
    if row.routing != ROUTING_NORMAL or row.effect == EFFECT_KEYS or row.id == ROW_MSET or row.id == ROW_PFADD:
        done.is_plain = False                       # sent unchanged: equal inputs give equal results
    else:
        made = effect_within(row, asked, &s, reply, &room.buf)
        if made != EFFECT_SAME and buf_len(&room.buf) == 0:
            return 0
        if not (row.key_kind == KEYS_RANGE and row.first_key == 1 and row.last_key == 1):
            done.is_plain = False
    done.writes += [asked] if made == EFFECT_SAME else requests_within(&room.buf)
    names = keys_within(asked, &s, row)
    if database:
        write_name_head(head, database)
        names = [head[:NAME_HEAD] + key for key in names]
    for name in names:
        (<dict>done.keys)[name] = None
    if row.options == OPTIONS_PATTERNS and request_refusal(asked, &s, row):
        done.by_value = [*done.by_value, *names[1:]]
    return 0


cdef int effect_within(const CommandRow* row, bytes asked, RequestScan* s, bytes reply, Buf* out) except -2:
    """Compute an effect. A move becomes one request per key, so that a pending repair does not spread between them."""
    cdef ByteBuffer apart
    cdef int made = effect_of(row, asked, s, reply, len(reply), out)
    if row.effect == EFFECT_ELEMENT and (made == EFFECT_SAME or buf_len(out)):
        apart = ByteBuffer()
        if moves_apart(row, asked, s, reply, len(reply), &apart.buf) == EFFECT_WRITTEN:
            out[0], apart.buf = apart.buf, out[0]
            made = EFFECT_WRITTEN
    if made == EFFECT_FAILED:
        raise MemoryError
    return made


cdef list requests_within(Buf* joined):
    cdef RequestScan s
    cdef size_t at = 0
    cdef list requests = []
    while at < buf_len(joined):
        request_scan_reset(&s)
        if next_request(buf_ptr(joined) + at, buf_len(joined) - at, &s) != FRAME_OK:
            raise ValueError("an effect is not a request")
        requests.append(buf_ptr(joined)[at:at + s.pos])
        at += s.pos
    return requests


cdef bytes as_bulk_string(bytes value):
    cdef ByteBuffer room = ByteBuffer()
    if put_bulk(&room.buf, value, len(value)) < 0:
        raise MemoryError
    return buf_ptr(&room.buf)[:buf_len(&room.buf)]


def reply_of(value):
    """Convert a reply from its Lua form back to RESP, as far as effects depend on it."""
    if type(value) is int or type(value) is float:
        # Lua has rounded a large integer, so no replica may be expected to give it.
        return (b":%d\r\n" if abs(value) < 1 << 53 else b",%d\r\n") % value
    if isinstance(value, bytes):
        return as_bulk_string(value)
    if isinstance(value, list):
        return b"*%d\r\n%b" % (len(value), b"".join([reply_of(one) for one in value]))
    if isinstance(value, dict):  # a status; with setresp(3) a double, a set or a map
        (kind, inner), = value.items()
        if kind == b"map" and isinstance(inner, dict):
            return b"%%%d\r\n%b" % (len(inner), b"".join([reply_of(key) + reply_of(inner[key]) for key in inner]))
        if kind == b"ok":
            return b"+%b\r\n" % inner
        return reply_of(list(inner) if isinstance(inner, (dict, list)) else str(inner).encode())
    return b":1\r\n" if value else b"$-1\r\n"
