# Declarations of request.pyx: a request, its slot in a target's queue, and the two queues.
from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memcpy, memset

from dynomite_mp.cluster.replicas.quorum cimport ReplySet
from dynomite_mp.cluster.replicas.write_table cimport WriteId
from dynomite_mp.proto.buffer cimport Buf
from dynomite_mp.proto.command_lookup cimport CONFLICT_LEAD, CONFLICT_WHOLE
from dynomite_mp.proto.dnode.header cimport EXTENSION_FIRST, EXTENSION_LEAD

cdef enum RequestState:
    REQUEST_WAITING = 0             # no reply yet
    REQUEST_DONE = 1                # its reply is parked in .reply until the client's earlier requests are answered
    REQUEST_ANSWERED = 2            # the client has its reply (or an error); a late reply is discarded


cdef enum:                          # Request.is_errand
    ERRAND_HERE = 1                 # a remote datacenter has failed it over to this one
    ERRAND_BACK = 2                 # it was failed over to a remote datacenter, which did not take it


cdef enum:                          # Request.unfit
    UNFIT_KIND = 1                  # the key had a value of another type in that rack
    UNFIT_SIZE = 2                  # the value is too large for that rack's datastore


cdef struct Probed:              # for a request whose effect is found by reading what it wrote
    Buf request
    Buf reply
    Buf replies                     # the replies to the probes that follow the request
    Buf told                        # for a pushed value: the writes that it contains (value_writes)
    uint64_t contained              # for a pushed key: the remote writes that its value contains (write_table)
    uint64_t known                  # how many writes the table had counted when the value was requested
    uint16_t left                   # probes not answered
    bint failed


cdef struct Request:              # four cache lines, ordered by when they are used
    # Used for every reply from a target.
    void* client                    # SourceConn (borrowed), NULL once it is gone and for parts and shards
    Request* parent                 # of a part: the split request; in the free list: the next request
    void* fragments                 # SplitRequest (a counted reference) of a request that was split
    ReplySet* replies               # of a quorum plan
    Probed* probed                  # for a request of class lead, and for a pushed value; otherwise NULL
    char* reply                     # malloc'ed: the reply when DONE; before that, another rack's as a fallback
    uint32_t refs                   # queues and parts that hold it
    uint16_t pending                # targets whose outcome is awaited
    uint16_t primary                # of a fan-out: this rack's number when it was sent
    uint8_t state
    uint8_t mode                    # PLAN_* of cluster.route
    uint8_t group                   # protocol group of the client
    uint8_t is_write
    uint8_t is_owed                 # a write: replicas that miss it are reported to the replication process
    uint8_t is_taken                # a write that a replica has taken
    uint8_t is_foreign              # timestamped by another coordinator
    uint8_t primary_failed          # PLAN_ONE_WRITE: this rack's owner will not answer, or cannot know the reply
    # Used to answer the request.
    uint64_t started_ns             # the turn in which it was read
    uint64_t origin_id              # id of the asking peer's frame, or at another io worker
    size_t size                     # bytes of the request: its part of the client's soft budget
    size_t reply_len
    uint32_t token
    uint16_t command                # id in the command table
    uint16_t error_code             # why the last target could not answer
    uint8_t klass                   # command class, for counters
    uint8_t shard                   # 1 + io worker it came from, 0 for a source of our own
    uint8_t conflict                # class of a write
    uint8_t marks                   # EXTENSION_* of the asking node
    uint8_t reply_marks             # EXTENSION_* for its reply
    uint8_t is_behind               # the asking node's clock is behind, so the reply carries the time
    uint8_t is_later                # a peer's request that is answered out of order
    uint8_t is_late                 # it has waited for a copy of its key; the other racks already have it
    uint8_t has_reserve             # another rack's reply is kept as a fallback
    uint8_t reserve_grade           # PLAN_ONE_WRITE: the quality of that reply, GRADE_*
    uint8_t reserve_len             # its length if it fits into .reserve; otherwise it is in .reply
    uint8_t is_guess                # this rack's owner does not know what the reply should be
    uint8_t has_c_owner             # it went to a Netflix Dynomite node, whose replies to writes are compared
    uint8_t is_restamped            # sent again: a write with a newer timestamp, a read as all replies differed
    uint8_t is_executed             # class lead: it went to this node's datastore, not to another leader
    uint8_t is_wide                 # several keys
    uint8_t level                   # consistency asked for
    uint8_t is_local_only           # asked by a peer: this node's datastore, no fan-out
    uint8_t is_forwarded            # asked by another datacenter: no copies to others
    uint8_t is_forced               # a read that a replica must serve even if it may be stale
    uint8_t is_lead_asked           # a peer asks this node to execute it as the key's leader
    uint8_t is_lead_open            # executed here and not finished: counted under lead_epoch; see PASSED_ON
    uint8_t lead_epoch
    uint8_t is_patient              # waits for unresponsive racks, because the others may be stale
    # Used for the replies of other racks to a write.
    char[13] reserve
    uint8_t is_errand               # ERRAND_*: it goes to no other datacenter (io.path.errands)
    uint8_t is_repeatable           # sent to a leader, but safe to run in every rack if the leader is lost
    uint8_t unfit                   # UNFIT_*: why a rack refused it
    uint64_t refused_racks          # racks whose datastore returned an error before any took it (untold_racks)
    uint64_t doubtful_racks         # of a write: racks whose replies may be based on stale values
    uint64_t away_racks             # of those: racks that may be missing more than the latest writes
    uint64_t empty_racks            # of those: racks that may be missing all writes
    uint64_t leads_tried            # racks that were asked to lead it and have not executed it
    uint64_t key_hash               # of a write of one key (cluster.replicas.write_table)
    # Used to send the request to other racks.
    uint64_t stamp                  # a write's timestamp, 0: none. In a stale reply: the newest that is known
    WriteId id                      # of a timestamped write
    uint64_t executed_ns            # when it went to this node's datastore
    uint64_t missed_racks           # of a request executed here: racks without its effect
    uint16_t racks_tried            # of a read that goes from rack to rack
    uint16_t part                   # number among the parent's parts
    uint16_t put_off                # a read: how many racks declined it because they may be stale
    uint16_t remote_pending         # other datacenters whose verdict is awaited; PLAN_LEAD: effects that await theirs
    uint16_t old_rack               # 1 + distance from this rack to the least stale of the stale racks; 0: none
    uint16_t read_from              # distance from this rack of the rack that is asked first
    uint8_t old_missing             # what the least stale rack is missing, enums.Missing
    uint8_t met_silent              # a read: a rack was skipped because it is unresponsive
    uint8_t is_declined             # class lead: a rack that could be the leader said that it is not
    uint8_t is_differing            # a read whose replicas answered differently; that has been reported


cdef inline uint64_t* untold_racks(Request* request) noexcept nogil:
    """Return the racks that have not asked for a pushed key.

    This reuses `refused_racks`: no rack gets such a request as a write, so none refuses it.
    """
    return &request.refused_racks


cdef inline uint64_t contained(const Request* request) noexcept nogil:
    """Return the timestamp up to which the sender had a key's writes.

    For a value from a remote datacenter, it covers this datacenter's writes; 0 means unknown. For a new leader's first
    effect, it covers what the leader had before; 1 means nothing. It is stored in `reserve`, which later holds replies,
    so it is valid only until the request is sent to the datastore.
    """
    cdef uint64_t stamp
    memcpy(&stamp, request.reserve, sizeof(uint64_t))
    return stamp


cdef inline bint has_contained(const Request* request) noexcept nogil:
    return request.conflict == CONFLICT_WHOLE or request.marks & EXTENSION_FIRST != 0


cdef inline void set_contained(Request* request, uint64_t stamp) noexcept nogil:
    memcpy(request.reserve, &stamp, sizeof(uint64_t))


cdef enum SlotKind:
    SLOT_REQUEST = 0
    SLOT_HANDSHAKE = 1              # our own AUTH, HELLO, PING: the reply goes to the connection's owner
    SLOT_PROBE = 2                  # checks whether an unresponsive target is alive; any reply will do
    SLOT_JOINED = 3                 # a request that is merged with the next one for the datastore
    SLOT_PART = 4                   # a datastore command that precedes a request: only an error matters
    SLOT_SELECT = 5                 # the same for SELECT: after an error, later commands would use the wrong database


cdef struct Slot:
    void* asked                     # in an io worker a Request; NULL: expired or detached, a late reply is discarded
    void* recast                    # where the datastore got other bytes: a counted Recast, or the request as bytes
    size_t size                     # its bytes in the output buffer, header included
    uint64_t queued_ns
    uint16_t rack                   # which replica it is, in this datacenter
    uint16_t head_len               # bytes of .size in front of the request's own
    uint16_t bucket                 # of the write order between protocol groups, or of write_spread
    uint8_t kind
    uint8_t is_write
    uint8_t klass
    uint8_t stand_in                # a read sent in place of a write: how to convert its reply (redis.stand_in)
    uint8_t spreads                 # an overwrite for another rack, counted in write_spread; 2: of several keys
    uint8_t is_unsent               # after a lost connection: it was not sent completely, so it was not executed
    uint32_t place                  # a write's index among the recent ones, used for its integer reply; 0: none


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

cdef inline void request_is_stamped(Request* request) noexcept nogil:
    """Set the flags of a request whose timestamp, marks and class came from elsewhere.

    Such a request is an effect, a copy, or a command for this node as the leader.
    """
    request.is_repeatable = request.marks & EXTENSION_LEAD and request.conflict == CONFLICT_LEAD
    request.is_foreign = request.stamp != 0 and not request.is_repeatable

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
