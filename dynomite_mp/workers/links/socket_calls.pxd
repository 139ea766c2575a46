# Many recv or send in one system call. See socket_calls.pyx.
cimport cython
from libc.stdint cimport int32_t, uint8_t, uint16_t, uint32_t, uint64_t

cdef extern from "<sys/socket.h>" nogil:
    enum:
        MSG_NOSIGNAL
        MSG_DONTWAIT
        MSG_MORE
    ssize_t c_recv "recv"(int fd, void* buf, size_t n, int flags)
    ssize_t c_send "send"(int fd, const void* buf, size_t n, int flags)

cdef enum:
    CALLS_MOST = 64


# The kernel's io_uring_sqe and io_uring_cqe, declared here so that a build needs no recent kernel headers.
cdef struct Submission:
    uint8_t opcode
    uint8_t flags
    uint16_t priority
    int32_t fd
    uint64_t offset
    uint64_t address
    uint32_t size
    uint32_t message_flags
    uint64_t place                  # in SocketCalls.results
    uint64_t unused[3]

cdef struct Completion:
    uint64_t place
    int32_t result
    uint32_t flags


@cython.final
cdef class SocketCalls:
    cdef int fd
    cdef int count                  # of calls that have been added
    cdef int results[CALLS_MOST]    # after run(), in their order: bytes, or -errno
    cdef Submission* calls
    cdef char* queues               # the mapping of the submission and completion queues
    cdef size_t queues_size
    cdef uint32_t* order            # the submission queue: indexes into `calls`
    cdef uint32_t* submitted        # the tail of the submission queue
    cdef uint32_t* completed        # the tail of the completion queue
    cdef uint32_t* reaped           # the head of the completion queue
    cdef Completion* completions

    cdef int open(self) noexcept
    cdef void recv(self, int fd, char* p, size_t n) noexcept
    cdef void send(self, int fd, const char* p, size_t n) noexcept
    cdef int submit(self) noexcept
    cdef int reap(self) noexcept
    cdef int run(self) except -1
