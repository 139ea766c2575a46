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
    MESSAGE_REPLICA_REPLY = 0x58
    MESSAGE_WORKER_REQUEST = 0x60
    MESSAGE_WORKER_REPLY = 0x61

cdef enum:
    WORKER_REQUEST_HEAD_BYTES = 29
    WORKER_REPLY_HEAD_BYTES = 20
    REPLICA_REPLY_HEAD_BYTES = 25
    REPLICATE_HEAD_BYTES = 85
    HEAD_BYTES_MAX = 96
    HINT_FIXED_HEAD_BYTES = 60    # of a hint without its node
    HINT_NODE_BYTES_MAX = 255
    HINT_HEAD_BYTES_MAX = 320

cdef enum:                          # Replicate.need_ack: what the other datacenters are asked
    ACK_NONE = 0                    # one copy each, no answer
    ACK_WRITE = 1                   # every rack's owner; each datacenter's verdict
    ACK_READ = 2                    # the same for a read
    ACK_ALL_NODES = 3               # every node, no answer
    ACK_ANY = 4                     # any one of them carries it out; its reply


cdef struct WorkerRequest:
    uint64_t req_id
    uint32_t flags
    uint64_t deadline_ms
    const char* request
    uint32_t request_len

cdef struct WorkerReply:
    uint64_t req_id
    uint32_t status               # EXTENSION_* of protocol.dnode.header
    const char* reply
    uint32_t reply_len

cdef struct ReplicaReply:
    uint64_t req_id
    uint32_t dc_index
    uint32_t status
    const char* reply
    uint32_t reply_len

cdef struct Replicate:
    uint64_t req_id               # pairs the reply
    uint64_t origin_node
    uint32_t origin_boot
    uint32_t origin_worker
    uint64_t sequence
    uint64_t timestamp
    uint32_t conflict_class
    uint32_t token
    uint64_t dc_mask
    uint32_t need_ack
    uint64_t deadline_ms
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
    uint64_t timestamp
    uint32_t conflict_class
    uint32_t token
    const char* request
    uint32_t request_len


cdef size_t encode_worker_request_head(
    char* out, uint64_t req_id, uint32_t flags, uint64_t deadline_ms, uint32_t bin_len) noexcept nogil
cdef int decode_worker_request(const char* p, size_t n, WorkerRequest* out) noexcept nogil

cdef size_t encode_worker_reply_head(
    char* out, uint64_t req_id, uint32_t status, uint32_t bin_len) noexcept nogil
cdef int decode_worker_reply(const char* p, size_t n, WorkerReply* out) noexcept nogil

cdef size_t encode_replica_reply_head(
    char* out, uint64_t req_id, uint32_t dc_index, uint32_t status, uint32_t bin_len) noexcept nogil
cdef int decode_replica_reply(const char* p, size_t n, ReplicaReply* out) noexcept nogil

# request and request_len of the struct give the bin's length; the bytes are appended by the caller
cdef size_t encode_replicate_head(char* out, const Replicate* message) noexcept nogil
cdef int decode_replicate(const char* p, size_t n, Replicate* out) noexcept nogil
# `out` has room for HINT_HEAD_BYTES_MAX; the node's name is part of the head
cdef size_t encode_hint_head(char* out, const Hint* message) noexcept nogil
cdef int decode_hint(const char* p, size_t n, Hint* out) noexcept nogil
