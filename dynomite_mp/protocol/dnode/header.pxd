# Frames between nodes: Netflix Dynomite's text header before a request or reply, and the extension that dynomite-mp
# nodes put into its data field. See header.pyx.
from libc.stdint cimport uint8_t, uint32_t, uint64_t


cpdef enum:                     # DnodeScan.type
    DNODE_UNKNOWN = 0
    DNODE_DEBUG = 1
    DNODE_PARSE_ERROR = 2
    DNODE_REQ = 3               # execute at your datastore and answer
    DNODE_REQ_FORWARD = 4       # copy to the owners in all racks of your datacenter and answer
    DNODE_RES = 5               # the answer; id is the request's
    DNODE_CRYPTO_HANDSHAKE = 6  # Netflix Dynomite drops it
    DNODE_GOSSIP_SYN = 7        # gossip text, no answer
    DNODE_GOSSIP_SYN_REPLY = 8  # Netflix Dynomite drops it; higher types stall its connection: never send them
    DNODE_GOSSIP_ACK = 9
    DNODE_GOSSIP_DIGEST_SYN = 10
    DNODE_GOSSIP_DIGEST_ACK = 11
    DNODE_GOSSIP_DIGEST_ACK2 = 12
    DNODE_GOSSIP_SHUTDOWN = 13
    DNODE_LOG = 14              # a frame of the replication log; it is answered only between datacenters

cpdef enum:                     # DnodeScan.flags
    DNODE_ENCRYPTED = 1
    DNODE_COMPRESSED = 2        # no node sets it
    DNODE_BATCH = 4             # request: several timestamped writes share this header (docs/internals/formats.md)

cpdef enum:                     # DnodeScan.version
    DNODE_VERSION_C = 1         # Netflix Dynomite, and all frames sent to it
    DNODE_VERSION_OURS = 2      # payload_len is exact, data may be an extension
    DNODE_VERSION_BATCHES = 3   # the same, and it reads batches of writes and runs of replies
    DNODE_VERSION_ORDERS = 4    # the same, and a key's leader executes every write whose order or reply matters
    DNODE_VERSION_PLACES = 5    # the same, and token ring positions (membership.places) and cross-datacenter failover
    DNODE_VERSION_TRANSACTIONS = 6     # the same, and it accepts transactions, databases and DYNO HEAR
    DNODE_VERSION_LOG = 7       # the same, and it reads DNODE_LOG
    DNODE_VERSION_NEWEST = 7    # what this version writes

cdef enum:
    DNODE_HEADER_MOST = 128     # bytes of a header beside its data
    DNODE_DATA_MOST = 16 * 1024     # longest data field that is accepted
    DNODE_JUNK_MOST = 64 * 1024     # bytes skipped in search of a header before the connection is given up
    EXTENSION_MOST = 112        # bytes that encode_extension writes at most
    EXTENSION_RUN_MOST = 65536  # replies in a run at most
    BATCH_STEP = 6              # bytes in front of each write of a batch
    BATCH_ORIGIN = 24           # bytes after those with the write's identity, if another node originated it
    STEP_HAS_ORIGIN = 0x80      # in the byte of the conflict class
    BATCH_DIGITS = 7            # of a batch's payload length, which is filled in when the batch is complete

cpdef enum:                     # DnodeScan.error on FRAME_ERROR
    DNODE_FINE = 0
    DNODE_JUNK = 1              # no header within DNODE_JUNK_MOST bytes
    DNODE_DATA_LENGTH = 2       # data field longer than DNODE_DATA_MOST
    DNODE_PAYLOAD_LENGTH = 3    # a payload that no node can hold


# One header being read. Starts as zeros (dnode_scan_reset, or memset); the frame starts at p[0] of every call. The
# payload is not part of it: on FRAME_OK it starts at p[pos], and may not have come yet.
cdef struct DnodeScan:
    size_t pos                  # bytes consumed; on FRAME_OK offset of the payload, junk and header included
    size_t skipped              # bytes in front of the header that belong to no frame: 0 on a sound connection
    uint64_t id
    size_t data_off             # the data field, from p[0]
    size_t data_len
    # As written in the header. It is exact from dynomite-mp nodes (version >= DNODE_VERSION_OURS), for encrypted
    # payloads and for gossip text. It may be wrong for a plaintext request or reply of a Netflix Dynomite node;
    # resp.next_request and next_reply then find the end.
    size_t payload_len
    uint64_t number             # a number being read
    uint8_t type                # DNODE_REQ ...; values that have no name are possible
    uint8_t flags               # DNODE_ENCRYPTED ...
    uint8_t version
    uint8_t same_dc             # 0 or 1
    uint8_t error               # DNODE_JUNK ...
    uint8_t phase
    uint8_t digits              # of `number`, so far


cdef inline void dnode_scan_reset(DnodeScan* s) noexcept nogil:
    # The other fields hold nothing until FRAME_OK, when all of them have been written.
    s.pos = 0
    s.skipped = 0
    s.number = 0
    s.error = 0
    s.phase = 0
    s.digits = 0


# FRAME_MORE, FRAME_OK or FRAME_ERROR of resp.pxd.
cdef int next_dnode(const char* p, size_t n, DnodeScan* s) noexcept nogil

# Whether payload_len can be trusted; if not, the payload of this plaintext request or reply has to be framed.
cdef inline bint dnode_payload_is_exact(const DnodeScan* s) noexcept nogil:
    return s.version >= DNODE_VERSION_OURS or s.flags & DNODE_ENCRYPTED or s.type < DNODE_REQ or s.type > DNODE_RES

# Writes a header for a payload of payload_len bytes, and returns its size. `out` has room for DNODE_HEADER_MOST +
# data_len. data is "d" (1 byte, never 0) for a Netflix Dynomite node, or an extension for a dynomite-mp node.
cdef size_t encode_dnode(
    char* out, uint64_t id, int type, int flags, int version, int same_dc,
    const char* data, size_t data_len, size_t payload_len) noexcept nogil


# ---- the extension: what our nodes tell each other about a request or a reply, in the data field

cpdef enum:                     # Extension.flags
    EXTENSION_LOCAL_ONLY = 1    # request: answer from your own datastore, no fail-over, no fan-out
    EXTENSION_LEADER = 2          # request: you are the key's leader; execute, then replicate the effect
    EXTENSION_RESENT = 4        # request: sent before, perhaps executed
    EXTENSION_MISSED = 4        # leader's reply: racks missed the effect and may not know; timestamp has a bit per rack
    EXTENSION_NOT_EXECUTED = 8  # reply: the request never reached the datastore; it counts as missed
    EXTENSION_FIRST = 8         # request: the key's first effect since another node was its leader; `contained` is
    #                             the newest write that this leader had before
    EXTENSION_STALE = 16        # reply: skipped, a newer write exists; timestamp is its timestamp, if known
    EXTENSION_NO_RELAY = 16     # request with EXTENSION_LEADER: do not relay; another leader may miss sender's writes
    EXTENSION_CATCHING_UP = 32  # reply to a write: computed from a value that may be missing some or all earlier
    #                             writes; with FORCE_READ only some, as in the reply to a declined read
    EXTENSION_FORCE_READ = 64   # request: read even during catch-up, and with CATCHING_UP even if you may have
    #                             no data; reply: I am missing little, so you may force the read
    EXTENSION_LATER = 128       # request: may be answered out of order; reply: placeholder for such an answer
    EXTENSION_ERRAND = 256      # request: failover from another datacenter whose own nodes are unavailable; execute
    #                             it as a request of your own client (from version 5 on)

    EXTENSION_LEVEL_SHIFT = 16  # request with EXTENSION_LEADER: two bits, the consistency that the client asks for
    EXTENSION_LEVEL_MASK = 3

cpdef enum:                     # Extension.fields; a group is present as a whole or not at all
    EXTENSION_TIMESTAMP = 1         # timestamp
    EXTENSION_ORIGIN = 2        # origin_node, origin_boot, origin_worker, sequence, conflict_class
    EXTENSION_EPOCH = 4         # epoch
    EXTENSION_DATA_SET = 8      # data_set
    EXTENSION_RUN = 16          # run
    EXTENSION_CONTAINED = 32    # contained


cdef struct Extension:
    uint32_t fields             # which groups hold something
    uint32_t version            # of the map; set by the encoder, reported by the decoder
    uint64_t clock              # the sender's hybrid logical clock
    uint32_t flags              # EXTENSION_LOCAL_ONLY ...; bits without a name are ignored
    uint32_t protocol           # 2 or 3: the RESP version of the client, or of the reply
    uint64_t timestamp              # the write's timestamp
    uint64_t origin_node        # of the write: (node, boot, worker) and its sequence number there
    uint32_t origin_boot
    uint32_t origin_worker
    uint64_t sequence
    uint32_t conflict_class     # CLASS_* of the command table
    uint64_t epoch              # of the connection
    uint64_t data_set           # id of the data set that the write is meant for
    uint32_t run                # of a reply: how many consecutive requests it answers; its id is that of the last
    uint64_t contained          # of a resynced value: the newest write from a remote datacenter that it includes; of
    #                             a key's first effect from a new leader: the newest write that the leader had before
    const char* writes          # the latest writes that the value includes; points into the data field
    uint32_t writes_len         # 0: not given


# Writes the extension, at most EXTENSION_MOST bytes and those of `writes`. Bytes written.
cdef size_t encode_extension(char* out, const Extension* e) noexcept nogil
# 1 and *e, or 0 for a data field that holds no whole extension ("d", a wrapped key, anything else). Fields that are
# not known are passed over; fields that are missing are 0, protocol 2.
cdef int decode_extension(const char* p, size_t n, Extension* e) noexcept nogil


# ---- the steps of a batch: what distinguishes a write from the one before it, or the first from the extension

# BATCH_ORIGIN bytes
cdef void put_origin(char* out, uint64_t node, uint32_t boot, uint32_t worker, uint64_t sequence) noexcept nogil
cdef void take_origin(const char* p, Extension* e) noexcept nogil


cdef inline void put_step(char* out, uint32_t timestamp, uint8_t sequence, uint8_t conflict_class) noexcept nogil:
    cdef unsigned char* to = <unsigned char*>out
    to[0] = <unsigned char>(timestamp >> 24)
    to[1] = <unsigned char>(timestamp >> 16)
    to[2] = <unsigned char>(timestamp >> 8)
    to[3] = <unsigned char>timestamp
    to[4] = sequence
    to[5] = conflict_class


cdef inline size_t step_len(const char* p) noexcept nogil:
    """Return the size of the step at p, including its origin if it has one."""
    return BATCH_STEP + (BATCH_ORIGIN if p[5] & STEP_HAS_ORIGIN else 0)


cdef inline void take_step(const char* p, Extension* e) noexcept nogil:
    cdef const unsigned char* step = <const unsigned char*>p
    e.timestamp += <uint64_t>step[0] << 24 | <uint64_t>step[1] << 16 | <uint64_t>step[2] << 8 | step[3]
    e.sequence += step[4]
    e.conflict_class = step[5] & ~<int>STEP_HAS_ORIGIN
    if step[5] & STEP_HAS_ORIGIN:
        take_origin(p + BATCH_STEP, e)


# Fills in a batch's payload length. `end` is the end of its header, which has room for BATCH_DIGITS digits.
cdef void put_batch_length(char* end, size_t payload_len) noexcept nogil


# For whoever decrypted a payload: whether these bytes are exactly one request (in array form), exactly one reply.
cdef bint is_one_request(const char* p, size_t n) noexcept nogil
cdef bint is_one_reply(const char* p, size_t n) noexcept nogil
