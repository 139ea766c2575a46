# Declarations of request.pyx: a request, its slot in a target's queue, and the two queues.
from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memset

cdef enum RequestState:
    REQUEST_WAITING = 0             # no reply yet
    REQUEST_DONE = 1                # its reply is parked in .reply until the client's earlier requests are answered
    REQUEST_ANSWERED = 2            # the client has its reply (or an error); a late reply is discarded


cdef struct WriteId:                # the same for every delivery of a write under fan-out
    uint64_t origin_node
    uint32_t origin_boot
    uint32_t origin_worker
    uint64_t sequence


cdef struct Tally:                  # the first field of the struct in which a quorum plan counts its replies
    void (*release)(void* tally) noexcept nogil


cdef struct Request:              # three cache lines, ordered by when they are used
    # Used for every reply from a target.
    void* client                    # SourceConn (borrowed), NULL once it is gone and for parts and other workers
    Request* parent                 # of a part: the split request; in the free list: the next request
    void* fragments                 # SplitRequest (a counted reference) of a request that was split
    Tally* replies                  # of a quorum plan
    char* reply                     # malloc'ed: the reply when DONE; before that, another rack's as a fallback
    uint32_t refs                   # queues and parts that hold it
    uint16_t pending                # targets whose outcome is awaited
    uint16_t own_rack               # of a fan-out: this rack's number when it was sent
    uint8_t state
    uint8_t mode                    # PLAN_* of membership.route
    uint8_t group                   # protocol group of the client
    uint8_t is_write
    uint8_t is_owed                 # a write: replicas that miss it get a hint
    uint8_t is_taken                # a write that a replica has taken
    uint8_t is_foreign              # timestamped by another coordinator
    uint8_t own_rack_failed         # PLAN_ONE_WRITE: this rack's owner will not answer
    uint64_t replicas_tried            # with the log: racks that were asked for a read. Else: how many primaries were
    # Used to answer the request.
    uint64_t started_ns             # the turn in which it was read
    uint64_t origin_id              # id of the asking peer's frame, or at another io worker
    uint32_t size                   # bytes of the request, up to 4 GiB: its part of the client's soft budget
    uint32_t weight                 # its part of the client's window
    size_t reply_len
    uint32_t token
    uint16_t command                # id in the command table
    uint16_t error_code             # why the last target could not answer
    uint8_t klass                   # command class, for counters
    uint8_t worker                  # 1 + io worker it came from, 0 for a source of our own
    uint8_t conflict                # class of a write
    uint8_t marks                   # EXTENSION_* of the asking node
    uint8_t reply_marks             # EXTENSION_* for its reply
    uint8_t is_behind               # the asking node's clock is behind, so the reply carries the time
    uint8_t is_wide                 # several keys
    uint8_t level                   # consistency asked for
    uint8_t is_local_only           # asked by a peer: this node's datastore, no fan-out
    uint8_t is_forwarded            # asked by another datacenter: no copies to others
    uint8_t is_forced               # a read that a replica must serve even if it may be stale
    uint8_t is_errand               # a peer has passed it to this node as the primary
    uint8_t is_failed_over          # another datacenter has passed it on, because it had no replica to ask
    uint8_t has_c_owner             # it went to a Netflix Dynomite node, whose replies to writes are compared
    uint8_t has_reserve             # another rack's reply is kept as a fallback
    uint8_t reserve_len             # its length if it fits into .reserve; otherwise it is in .reply
    uint16_t racks_tried            # of a read that goes from rack to rack
    uint16_t part                   # number among the parent's parts
    uint16_t put_off                # a read: how many racks declined it because they may be stale
    uint16_t remote_pending         # other datacenters whose verdict is awaited
    # Used only by fan-out.
    uint64_t timestamp                  # a write's timestamp, 0: none
    WriteId id                      # of a timestamped write
    uint64_t refusing_racks         # racks whose datastore refused a write for now, before any took it
    char[24] reserve


cdef enum SlotKind:
    SLOT_REQUEST = 0
    SLOT_HANDSHAKE = 1              # our own AUTH, HELLO, PING: the reply goes to the connection's owner
    SLOT_PROBE = 2                  # checks whether an unresponsive target is alive; any reply will do
    SLOT_JOINED = 3                 # a request that is merged with the next one for the datastore
    SLOT_PART = 4                   # a datastore command that precedes a request: only an error matters
    SLOT_SELECT = 5                 # the same for SELECT: after an error, later commands would use the wrong database
    SLOT_ONE_WAY = 6                # no reply will come


cdef struct Slot:
    void* asked                     # in an io worker a Request; NULL: expired or detached, a late reply is discarded
    void* original                    # where the datastore got other bytes: a counted Original, or the request as bytes
    size_t size                     # its bytes in the output buffer, header included
    uint64_t queued_ns
    uint16_t rack                   # which replica it is, in this datacenter
    uint16_t head_len               # bytes of .size in front of the request's own
    uint16_t bucket                 # of the write order between protocol groups
    uint8_t kind
    uint8_t is_write
    uint8_t klass
    uint8_t is_unsent               # after a lost connection: it was not sent completely, so it was not executed


cdef inline Request* request_of(const Slot* slot) noexcept nogil:
    return <Request*>slot.asked


cdef struct SlotQueue:              # FIFO of a target: requests sent whose reply is owed
    Slot* slots
    uint64_t head                   # positions never wrap; index = position & mask
    uint64_t tail
    uint64_t expired                # the deadlines of the slots before this position have been checked
    uint64_t mask


cdef struct RequestQueue:           # FIFO of a client: replies leave in this order
    Request** items
    uint64_t head
    uint64_t tail
    uint64_t mask


cdef extern from *:
    """
    static inline void request_fetch(const void *p, size_t n) {
        for (size_t at = 0; at < n; at += 64)
            __builtin_prefetch((const char *)p + at, 1);
    }
    """
    void request_fetch(const void* p, size_t n) noexcept nogil      # prefetches into the cache

cdef Request* request_new() noexcept nogil
cdef void request_free(Request* request) noexcept

cdef void slots_init(SlotQueue* queue) noexcept nogil
cdef void slots_free(SlotQueue* queue) noexcept nogil
cdef bint slots_grow(SlotQueue* queue) noexcept nogil
cdef inline Slot* slots_push(SlotQueue* queue) noexcept nogil:
    """Return a zeroed slot at the tail, valid until the next push, or NULL if memory is out."""
    cdef Slot* slot
    if (queue.slots == NULL or queue.tail - queue.head > queue.mask) and not slots_grow(queue):
        return NULL
    slot = &queue.slots[queue.tail & queue.mask]
    memset(slot, 0, sizeof(Slot))
    queue.tail += 1
    request_fetch(&queue.slots[(queue.tail + 2) & queue.mask], 1)
    return slot
cdef inline uint64_t slots_len(SlotQueue* queue) noexcept nogil:
    return queue.tail - queue.head
cdef inline Slot* slots_at(SlotQueue* queue, uint64_t position) noexcept nogil:
    return &queue.slots[position & queue.mask]

cdef void queue_init(RequestQueue* queue) noexcept nogil
cdef void queue_free(RequestQueue* queue) noexcept nogil
cdef bint queue_grow(RequestQueue* queue) noexcept nogil
cdef inline int queue_push(RequestQueue* queue, Request* request) noexcept nogil:
    """Append a request. Return 0, or -1 if memory is out."""
    if (queue.items == NULL or queue.tail - queue.head > queue.mask) and not queue_grow(queue):
        return -1
    queue.items[queue.tail & queue.mask] = request
    queue.tail += 1
    return 0
cdef inline uint64_t queue_len(RequestQueue* queue) noexcept nogil:
    return queue.tail - queue.head
cdef inline Request* queue_head(RequestQueue* queue) noexcept nogil:
    return queue.items[queue.head & queue.mask] if queue.tail != queue.head else NULL


cdef inline void request_release(Request* request) noexcept:
    """Drop one reference, and free the request if it was the last."""
    request.refs -= 1
    if request.refs == 0:
        request_free(request)
