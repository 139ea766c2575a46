"""The C structs for a request in flight and for the two queues that hold it.

A client's queue keeps replies in request order. A target's queue pairs each reply with the oldest unanswered request.
This module only manages their memory; request_path makes the decisions.

Invariants:
- a request is freed when no queue holds it (`refs`);
- a slot leaves a target's queue only with its reply or with the connection. It stays after a deadline, because the late
  reply must find it;
- requests come from a free list, so the data path does not call malloc for them. They are packed into a few huge pages,
  because thousands of requests in flight would otherwise each cause a TLB miss.
"""

from cpython.ref cimport Py_DECREF
from libc.stdlib cimport free, malloc
from libc.string cimport memset
from libc.stdint cimport uint64_t
from posix.stdlib cimport posix_memalign


cdef extern from "<sys/mman.h>" nogil:
    int madvise(void* start, size_t size, int advice)
    int MADV_HUGEPAGE

cdef enum:
    FIRST_ROOM = 16
    LINE_BYTES = 64
    HUGE_BYTES = 2097152            # a huge page, where the system has them

assert sizeof(Request) == 3 * LINE_BYTES, "a request that does not fill its cache lines costs one more"

cdef Request* free_list = NULL
cdef Request* unused = NULL         # the first request in the newest page that was never used
cdef uint64_t unused_count = 0
cdef size_t request_bytes = sizeof(Request)     # a variable, so that memset is libc's and not a slower inline one


cdef Request* request_new() noexcept nogil:
    """Return a zeroed request, or NULL if memory is out."""
    global free_list
    cdef Request* request = free_list
    if request == NULL:
        request = request_unused()
        if request == NULL:
            return NULL
    free_list = request.parent
    if free_list != NULL:
        request_fetch(free_list, request_bytes)
    memset(request, 0, request_bytes)
    return request


cdef Request* request_unused() noexcept nogil:
    """Return a request that was never used before, or NULL if memory is out."""
    global unused, unused_count
    cdef void* room = NULL
    if unused_count == 0:
        if posix_memalign(&room, HUGE_BYTES, HUGE_BYTES) != 0:
            return NULL
        madvise(room, HUGE_BYTES, MADV_HUGEPAGE)    # where that is refused it is only slower
        unused, unused_count = <Request*>room, HUGE_BYTES // sizeof(Request)
    unused += 1
    unused_count -= 1
    (unused - 1).parent = NULL
    return unused - 1


cdef void request_free(Request* request) noexcept:
    """Free the buffers of a request without references, and put it on the free list."""
    global free_list
    if request.reply != NULL:
        free(request.reply)
    if request.replies != NULL:
        request.replies.release(request.replies)
    if request.fragments != NULL:
        Py_DECREF(<object>request.fragments)
    if request.parent != NULL:
        request_release(request.parent)
    request.parent = free_list
    free_list = request


cdef void slots_init(SlotQueue* queue) noexcept nogil:
    memset(queue, 0, sizeof(SlotQueue))


cdef void slots_free(SlotQueue* queue) noexcept nogil:
    free(queue.slots)
    memset(queue, 0, sizeof(SlotQueue))


cdef bint slots_grow(SlotQueue* queue) noexcept nogil:
    """Double the queue's capacity. Return False if memory is out."""
    cdef uint64_t room = 2 * (queue.mask + 1) if queue.slots != NULL else FIRST_ROOM
    cdef uint64_t i
    cdef Slot* grown = <Slot*>malloc(room * sizeof(Slot))
    if grown == NULL:
        return False
    for i in range(queue.head, queue.tail):
        grown[i & (room - 1)] = queue.slots[i & queue.mask]
    free(queue.slots)
    queue.slots = grown
    queue.mask = room - 1
    return True


cdef void queue_init(RequestQueue* queue) noexcept nogil:
    memset(queue, 0, sizeof(RequestQueue))


cdef void queue_free(RequestQueue* queue) noexcept nogil:
    free(queue.items)
    memset(queue, 0, sizeof(RequestQueue))


cdef bint queue_grow(RequestQueue* queue) noexcept nogil:
    """Double the queue's capacity. Return False if memory is out."""
    cdef uint64_t room = 2 * (queue.mask + 1) if queue.items != NULL else FIRST_ROOM
    cdef uint64_t i
    cdef Request** grown = <Request**>malloc(room * sizeof(Request*))
    if grown == NULL:
        return False
    for i in range(queue.head, queue.tail):
        grown[i & (room - 1)] = queue.items[i & queue.mask]
    free(queue.items)
    queue.items = grown
    queue.mask = room - 1
    return True
