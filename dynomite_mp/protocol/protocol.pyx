"""The protocol interface of the data path: one table of functions for each protocol.

    data_store: 0    REDIS       RESP2 and RESP3, protocol.redis
    data_store: 1    MEMCACHE    text and meta commands, protocol.memcache; between nodes they are arrays too

This module's only state is max_value_bytes. Callers go through DataPath.protocol and never name a protocol.
"""

from libc.stdint cimport int64_t, uint16_t

from dynomite_mp.protocol.buffer cimport Buf, buf_append, buf_free, buf_init, buf_len, buf_ptr
from dynomite_mp.protocol.command_lookup cimport CONFLICT_OVERWRITE, EFFECT_KEYS, CommandRow, command_lookup
from dynomite_mp.protocol.frames cimport (
    FRAME_ERROR, FRAME_MORE, FRAME_OK, ArgWalk, RequestScan, Span, request_scan_reset,
)
from dynomite_mp.protocol.memcache.client_notes cimport as_noted, note_request
from dynomite_mp.protocol.memcache.client_text cimport limit_data, next_text, text_as_array
from dynomite_mp.protocol.memcache.forms cimport (
    conflict_of_effect, id_of, own_row, put_about_key, with_absolute_expiry, write_text,
)
from dynomite_mp.protocol.memcache.joined_gets cimport cut_share, is_plain_get, join_gets, mend_share
from dynomite_mp.protocol.memcache.replies cimport answer_digest, is_refusal, next_answer
from dynomite_mp.protocol.memcache.retrievals cimport Retrievals
from dynomite_mp.protocol.redis.databases cimport in_database, put_select, without_database
from dynomite_mp.protocol.redis.effects cimport effect_conflict, effect_of
from dynomite_mp.protocol.redis.expiry cimport absolute_expiry
from dynomite_mp.protocol.redis.fragment cimport Fragments
from dynomite_mp.protocol.redis.framer cimport array_args
from dynomite_mp.protocol.redis.plain_values cimport fit_value, has_larger, unfit_version
from dynomite_mp.protocol.redis.refusals cimport append_distinct, fate_of, is_error, quote_of, says
from dynomite_mp.protocol.redis.reply_digest cimport digest_of
from dynomite_mp.protocol.redis.reply_leaves cimport is_nothing
from dynomite_mp.protocol.redis.request_writer cimport put_key_request
from dynomite_mp.protocol.redis.resp cimport (
    inline_to_array, next_reply, next_request, request_key, request_refusal, set_max_bulk, walk_args, walk_key,
    walk_keys, walk_next,
)
from dynomite_mp.protocol.redis.wire_errors cimport (
    append_error, append_protocol_error, append_unknown_command, error_closes, error_text, row_of,
)
from dynomite_mp.protocol.verdicts cimport EFFECT_FAILED, EFFECT_NOTHING, EFFECT_SAME, EFFECT_WRITTEN

from dynomite_mp.enums import DataStore
from dynomite_mp.errors import WIRE_ERRORS
from dynomite_mp.protocol.memcache import effects as memcache_effects

cdef int64_t PEER_BULK_MOST = 4294967298    # the highest max_value_bytes, and the CRLF of a memcached value
cdef uint16_t E_BULK = WIRE_ERRORS["protocol_bulk_length"].code
cdef int64_t value_most = 512 << 20


cdef void limit_values(int64_t size_bytes) noexcept nogil:
    """Limit clients only. A peer does not know this node's max_value_bytes, and many clients share its link."""
    global value_most
    value_most = size_bytes
    limit_data(size_bytes)
    set_max_bulk(PEER_BULK_MOST)


def max_value_bytes():
    """Return the limit that is in force in this process."""
    return value_most


cdef bint has_large_argument(const char* p, const RequestScan* s) noexcept nogil:
    cdef ArgWalk walk
    cdef Span arg
    cdef Buf array
    cdef RequestScan again
    cdef bint found = False
    if s.is_inline:
        buf_init(&array)
        request_scan_reset(&again)
        if inline_to_array(p, s, &array) and next_request(buf_ptr(&array), buf_len(&array), &again) == FRAME_OK:
            found = has_large_argument(buf_ptr(&array), &again)
        buf_free(&array)
        return found
    walk_args(&walk, p, s)
    while not found and walk_next(&walk, &arg):
        found = <int64_t>arg.len > value_most
    return found


cdef int next_of_redis_client(const char* p, size_t n, RequestScan* s) noexcept nogil:
    """Frame a request, and refuse an argument above max_value_bytes without waiting for its bytes."""
    cdef int framed = next_request(p, n, s)
    if (framed == FRAME_MORE and s.bulk_left - 2 > value_most) or (
            framed == FRAME_OK and <int64_t>s.pos > value_most and has_large_argument(p, s)):
        s.error_code = E_BULK
        return FRAME_ERROR
    return framed


cdef size_t line_redis(const char* p, const RequestScan* s, Buf* out, RequestScan* whole) noexcept nogil:
    return inline_to_array(p, s, out)


cdef object split_redis():
    return Fragments()


cdef object arguments_redis(const char* p, const RequestScan* s):
    return array_args(p, s)


cdef int effect_redis(const CommandRow* row, const char* p, RequestScan* s, const char* reply, size_t reply_len,
                      Buf* out) except -2:
    if row.effect == EFFECT_KEYS:                   # its reply does not tell the result
        return EFFECT_NOTHING if is_error(reply, reply_len) else EFFECT_SAME
    return effect_of(row, p, s, reply, reply_len, out)


cdef Protocol REDIS
REDIS.next_request = next_request
REDIS.next_of_client = next_of_redis_client
REDIS.next_reply = next_reply
REDIS.line = line_redis
REDIS.row_of = row_of
REDIS.refusal = request_refusal
REDIS.first_key = request_key
REDIS.walk_keys = walk_keys
REDIS.walk_key = walk_key
REDIS.limit_values = limit_values
REDIS.split = split_redis
REDIS.append_error = append_error
REDIS.append_broken = append_protocol_error
REDIS.append_unknown = append_unknown_command
REDIS.error_text = error_text
REDIS.error_closes = error_closes
REDIS.is_error = is_error
REDIS.fate_of = fate_of
REDIS.quote_of = quote_of
REDIS.append_distinct = append_distinct
REDIS.says = says
REDIS.digest_of = digest_of
REDIS.absolute_expiry = absolute_expiry
REDIS.effect_conflict = effect_conflict
REDIS.effect_of = effect_redis
REDIS.unfit_version = unfit_version
REDIS.fit_value = fit_value
REDIS.has_larger = has_larger
REDIS.in_database = in_database
REDIS.without_database = without_database
REDIS.put_select = put_select
REDIS.is_nothing = is_nothing
REDIS.ok, REDIS.ok_len = b"+OK\r\n", 5
REDIS.pong, REDIS.pong_len = b"+PONG\r\n", 7
REDIS.arguments = arguments_redis
REDIS.dump_here = <uint16_t>command_lookup(b"dump", 4)
REDIS.restore = <uint16_t>command_lookup(b"restore", 7)
REDIS.put_key_request = put_key_request


cdef object split_memcache():
    return Retrievals()


cdef int put_effect(bytes effect, Buf* out) except -2:
    if effect is None or buf_append(out, effect, len(effect)) < 0:
        return EFFECT_FAILED
    return EFFECT_WRITTEN if effect else EFFECT_NOTHING


cdef int effect_memcache(const CommandRow* row, const char* p, RequestScan* s, const char* reply, size_t reply_len,
                         Buf* out) except -2:
    if row.conflict == CONFLICT_OVERWRITE:
        return EFFECT_SAME
    make = memcache_effects.repetition_of if row.effect == EFFECT_KEYS else memcache_effects.effect_of
    return put_effect(make(array_args(p, s), reply[:reply_len]), out)


cdef Protocol MEMCACHE = REDIS
MEMCACHE.next_of_client = next_text
MEMCACHE.line = text_as_array
MEMCACHE.note = note_request
MEMCACHE.for_client = as_noted
MEMCACHE.for_store = write_text
MEMCACHE.refuses_early = MEMCACHE.answers_in_pieces = True
MEMCACHE.may_join, MEMCACHE.join = is_plain_get, join_gets
MEMCACHE.cut_share, MEMCACHE.mend_share = cut_share, mend_share
MEMCACHE.next_reply = next_answer
MEMCACHE.row_of = own_row
MEMCACHE.split = split_memcache
MEMCACHE.is_error = is_refusal
MEMCACHE.digest_of = answer_digest
MEMCACHE.absolute_expiry = with_absolute_expiry
MEMCACHE.effect_conflict = conflict_of_effect
MEMCACHE.effect_of = effect_memcache
MEMCACHE.dump_here = id_of(b"mc:publish.here")
MEMCACHE.restore = id_of(b"mc:put")
MEMCACHE.put_key_request = put_about_key


cdef const Protocol* protocol_of(int data_store) except NULL:
    if data_store not in (DataStore.REDIS, DataStore.MEMCACHE):
        raise ValueError(f"no protocol for data_store {data_store}")
    return &MEMCACHE if data_store == DataStore.MEMCACHE else &REDIS
