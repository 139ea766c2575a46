"""Header of the hot messages' codec: fixed-width msgpack heads, value bytes raw behind them.

An encoder writes the head only; the payload is head + bytes, so c_offer2(type, head, n, bytes, bin_len) copies the
value once. A decoder answers 1 and fills the struct, or 0 for anything that its encoder would not have written; its
pointers lie inside the payload and live as long as it (until c_advance).
"""

from libc.stddef cimport size_t
from libc.stdint cimport uint32_t, uint64_t


cdef enum:                        # message ids, as in messages.py
    MESSAGE_REPLICATE = 0x50
    MESSAGE_HINT = 0x51
    MESSAGE_KEY_COPY = 0x52       # not hot: messages.encode
    MESSAGE_REPLICA_REPLY = 0x58
    MESSAGE_SHARD_REQUEST = 0x60
    MESSAGE_SHARD_REPLY = 0x61
    MESSAGE_SHARD_WRITE = 0x62

cdef enum:
    SHARD_REQUEST_HEAD_BYTES = 29
    SHARD_REPLY_HEAD_BYTES = 29
    SHARD_WRITE_HEAD_BYTES = 85
    REPLICA_REPLY_HEAD_BYTES = 25
    REPLICATE_HEAD_BYTES = 85
    HEAD_BYTES_MAX = 96
    HINT_FIXED_HEAD_BYTES = 60    # of a hint without its node
    HINT_NODE_BYTES_MAX = 255
    HINT_HEAD_BYTES_MAX = 320

cpdef enum:                         # KEY_COPY.reason; 8: messages.REASON_DOUBT
    COPY_DISORDERED = 0             # writes were applied out of timestamp order
    COPY_SKIPPED = 1                # an overwrite was skipped because of a newer partial write
    COPY_FORGOTTEN = 2              # a write came again, and it is unknown whether it was applied
    COPY_REFUSED = 3                # the datastore returned an error, but another replica's did not
    COPY_WIDE = 5                   # a multi-key write was applied, but was too old for this key
    COPY_REFUSED_THERE = 6          # another replica's datastore refused the write; the leader has it
    COPY_READ = 4                   # the replicas of a read answered differently; any of them may be the stale one
    COPY_LACKING = 9                # the leader has to push the key, but still waits for its own copy
    COPY_BEHIND = 10                # the new leader has a write of the old leader that is missing here
    COPY_LARGE = 11                 # the leader sends the value in one piece, too large for the datastore
    COPY_UNHEARD = 7                # the leader has to push the key, but has no value or record of it

cdef enum:                          # Replicate.need_ack: what the other datacenters are asked
    ACK_NONE = 0                    # one copy each, no answer
    ACK_WRITE = 1                   # every rack's owner; each datacenter's verdict
    ACK_READ = 2                    # the same for a read
    ACK_ALL_NODES = 3               # every node, no answer
    ACK_ANY = 4                     # any one of them carries it out; its reply


cdef struct ShardRequest:
    uint64_t req_id
    uint32_t flags
    uint64_t deadline_ms
    const char* request
    uint32_t request_len

cdef struct ShardReply:
    uint64_t req_id
    uint32_t status               # EXTENSION_* of proto.dnode.header
    uint64_t stamp
    const char* reply
    uint32_t reply_len

cdef struct ReplicaReply:
    uint64_t req_id
    uint32_t dc_index
    uint32_t status
    const char* reply
    uint32_t reply_len

cdef struct Replicate:
    uint64_t req_id               # pairs the reply; a pushed value needs none, and says here what it contains
    uint64_t origin_node
    uint32_t origin_boot
    uint32_t origin_worker
    uint64_t sequence
    uint64_t stamp
    uint32_t conflict_class
    uint32_t token
    uint64_t dc_mask
    uint32_t need_ack
    uint64_t deadline_ms
    const char* request
    uint32_t request_len

cdef struct ShardWrite:           # a peer's request, with the fields of its frame's extension
    uint64_t req_id
    uint32_t flags
    uint64_t deadline_ms
    uint64_t clock                # the sender's clock; for a pushed value, what it contains
    uint64_t stamp
    uint64_t origin_node
    uint32_t origin_boot
    uint32_t origin_worker
    uint64_t sequence
    uint32_t marks                # EXTENSION_* of proto.dnode.header
    uint32_t conflict_class
    const char* request
    uint32_t request_len

cdef struct Hint:
    uint32_t kind
    const char* node
    uint32_t node_len             # at most HINT_NODE_BYTES_MAX
    uint64_t origin_node
    uint32_t origin_boot
    uint32_t origin_worker
    uint64_t sequence
    uint64_t stamp
    uint32_t conflict_class
    uint32_t token
    const char* request
    uint32_t request_len


cdef size_t encode_shard_request_head(
    char* out, uint64_t req_id, uint32_t flags, uint64_t deadline_ms, uint32_t bin_len) noexcept nogil
cdef int decode_shard_request(const char* p, size_t n, ShardRequest* out) noexcept nogil

cdef size_t encode_shard_reply_head(
    char* out, uint64_t req_id, uint32_t status, uint64_t stamp, uint32_t bin_len) noexcept nogil
cdef size_t encode_shard_write_head(char* out, const ShardWrite* message) noexcept nogil
cdef int decode_shard_write(const char* p, size_t n, ShardWrite* out) noexcept nogil
cdef int decode_shard_reply(const char* p, size_t n, ShardReply* out) noexcept nogil

cdef size_t encode_replica_reply_head(
    char* out, uint64_t req_id, uint32_t dc_index, uint32_t status, uint32_t bin_len) noexcept nogil
cdef int decode_replica_reply(const char* p, size_t n, ReplicaReply* out) noexcept nogil

# request and request_len of the struct give the bin's length; the bytes are appended by the caller
cdef size_t encode_replicate_head(char* out, const Replicate* message) noexcept nogil
cdef int decode_replicate(const char* p, size_t n, Replicate* out) noexcept nogil
# `out` has room for HINT_HEAD_BYTES_MAX; the node's name is part of the head
cdef size_t encode_hint_head(char* out, const Hint* message) noexcept nogil
cdef int decode_hint(const char* p, size_t n, Hint* out) noexcept nogil
