"""What the request path asks of a protocol: one table of functions for each.

    data_store: 0    REDIS       RESP2 and RESP3, proto.redis
    data_store: 1    the same, until there is a row for memcached: its clients are told that it is not served

What it is not: it has no state, and no function of its own; who asks goes by DataPath.protocol, and names no protocol.
"""

from dynomite_mp.proto.command_lookup cimport command_lookup
from dynomite_mp.proto.frames cimport RequestScan
from dynomite_mp.proto.redis.databases cimport in_database, put_select, without_database
from dynomite_mp.proto.redis.effects cimport (
    conflict_asked, conflict_of, effect_conflict, effect_is_same, effect_of, effect_of_probes, effect_probes,
)
from dynomite_mp.proto.redis.expiry cimport absolute_expiry
from dynomite_mp.proto.redis.fragment cimport Fragments
from dynomite_mp.proto.redis.framer cimport array_args
from dynomite_mp.proto.redis.moves cimport moves_apart
from dynomite_mp.proto.redis.peek cimport peek_key
from dynomite_mp.proto.redis.plain_values cimport fit_value, has_larger, unfit_version
from dynomite_mp.proto.redis.refusals cimport fate_of, is_error, says
from dynomite_mp.proto.redis.reply_digest cimport digest_of
from dynomite_mp.proto.redis.reply_leaves cimport is_nothing
from dynomite_mp.proto.redis.request_writer cimport put_key_request
from dynomite_mp.proto.redis.resp cimport (
    inline_to_array, next_reply, next_request, request_key, request_refusal, set_max_bulk, walk_key, walk_keys,
)
from dynomite_mp.proto.redis.stand_in cimport append_number, read_number, stand_in, stand_in_reply
from dynomite_mp.proto.redis.wire_errors cimport (
    append_error, append_protocol_error, append_unknown_command, error_closes, error_text, row_of,
)

from dynomite_mp.enums import DataStore
from dynomite_mp.proto.redis.resp3_shape import reshape_frame


cdef object split_redis():
    return Fragments()


cdef object reshape_redis(uint16_t command, bytes request, bytes reply):
    return reshape_frame(command, request, reply)


cdef object arguments_redis(const char* p, const RequestScan* s):
    return array_args(p, s)


cdef Protocol REDIS
REDIS.next_request = next_request
REDIS.next_reply = next_reply
REDIS.line = inline_to_array
REDIS.peek_key = peek_key
REDIS.row_of = row_of
REDIS.refusal = request_refusal
REDIS.first_key = request_key
REDIS.walk_keys = walk_keys
REDIS.walk_key = walk_key
REDIS.conflict_of = conflict_of
REDIS.conflict_asked = conflict_asked
REDIS.limit_values = set_max_bulk
REDIS.split = split_redis
REDIS.append_error = append_error
REDIS.append_broken = append_protocol_error
REDIS.append_unknown = append_unknown_command
REDIS.error_text = error_text
REDIS.error_closes = error_closes
REDIS.is_error = is_error
REDIS.fate_of = fate_of
REDIS.says = says
REDIS.digest_of = digest_of
REDIS.reshape = reshape_redis
REDIS.read_number = read_number
REDIS.append_number = append_number
REDIS.absolute_expiry = absolute_expiry
REDIS.effect_is_same = effect_is_same
REDIS.effect_conflict = effect_conflict
REDIS.effect_probes = effect_probes
REDIS.effect_of = effect_of
REDIS.effect_of_probes = effect_of_probes
REDIS.moves_apart = moves_apart
REDIS.stand_in = stand_in
REDIS.stand_in_reply = stand_in_reply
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
REDIS.publish = <uint16_t>command_lookup(b"exists", 6)
REDIS.publish_here = <uint16_t>command_lookup(b"dump", 4)
REDIS.restore = <uint16_t>command_lookup(b"restore", 7)
REDIS.put_key_request = put_key_request


cdef const Protocol* protocol_of(int data_store) except NULL:
    if data_store not in (DataStore.REDIS, DataStore.MEMCACHE):
        raise ValueError(f"no protocol for data_store {data_store}")
    return &REDIS
