"""Batches many `recv` or `send` calls into one io_uring system call. Entering the kernel is a tenth of a request's
cost.

    recv(), send(): up to CALLS_MOST --> run() --> results

The calls are synchronous. None waits for its socket, so all have finished when run() returns, and the kernel keeps no
buffer or socket. Calls that io_uring does not accept are made as ordinary system calls.
"""

import os

from libc.errno cimport EAGAIN, EINTR, EOPNOTSUPP, errno as c_errno
from libc.stdint cimport uint8_t, uint32_t
from libc.string cimport memset
from posix.mman cimport MAP_FAILED, MAP_SHARED, PROT_READ, PROT_WRITE, mmap, munmap
from posix.unistd cimport close as c_close

from dynomite_mp.ipc.ring cimport shared_load_acquire_u32, shared_store_release_u32

cdef extern from "<unistd.h>" nogil:
    long syscall(long number, ...)

cdef extern from "<sys/socket.h>" nogil:
    enum:
        AF_UNIX
        SOCK_STREAM
    int socketpair(int domain, int kind, int protocol, int* fds)

cdef enum:
    URING_SETUP = 425               # system calls
    URING_ENTER = 426
    SUBMIT_ALL = 1 << 7             # continue after a refused call; kernels before 5.18 refuse the flag
    GET_EVENTS = 1
    CALLS_AT = 0x10000000           # mmap offset of the submissions
    OP_SEND = 26
    OP_RECV = 27
    SEND_BYTES_MOST = 1 << 30

    # io_uring_params, as words of 32 bits
    PARAMS_WORDS = 30
    PARAM_FLAGS = 2
    PARAM_SUBMITTED = 11
    PARAM_ORDER = 16
    PARAM_REAPED = 20
    PARAM_COMPLETED = 21
    PARAM_COMPLETIONS = 25
    COMPLETIONS = 2 * CALLS_MOST


cdef inline void add_call(SocketCalls calls, uint8_t opcode, int fd, const char* p, size_t n) noexcept:
    cdef Submission* call = &calls.calls[calls.count]
    call.opcode, call.fd, call.address, call.size = opcode, fd, <size_t>p, <uint32_t>n
    call.message_flags = MSG_DONTWAIT | (MSG_NOSIGNAL if opcode == OP_SEND else 0)
    call.place = calls.count
    calls.count += 1


cdef int call_alone(const Submission* call) noexcept:
    cdef void* p = <void*><size_t>call.address
    cdef ssize_t done = (c_send(call.fd, p, call.size, call.message_flags) if call.opcode == OP_SEND
                         else c_recv(call.fd, p, call.size, call.message_flags))
    return <int>done if done >= 0 else -c_errno


cdef class SocketCalls:
    def __cinit__(self):
        cdef int error = self.open()
        if error:
            raise OSError(error, os.strerror(error))

    def __dealloc__(self):
        if self.calls != NULL:
            munmap(self.calls, CALLS_MOST * sizeof(Submission))
        if self.queues != NULL:
            munmap(self.queues, self.queues_size)
        if self.fd >= 0:
            c_close(self.fd)

    cdef int open(self) noexcept:
        """Set up the io_uring, and check with a first call that calls do not block. Return 0 or an errno."""
        cdef uint32_t[PARAMS_WORDS] params
        cdef int[2] pair
        cdef char byte
        cdef void* mapped
        cdef bint is_over
        memset(params, 0, sizeof(params))
        params[PARAM_FLAGS] = SUBMIT_ALL
        self.fd = <int>syscall(URING_SETUP, <long>CALLS_MOST, <void*>params)
        if self.fd < 0:
            return c_errno
        self.queues_size = max(params[PARAM_ORDER] + CALLS_MOST * sizeof(uint32_t),
                               params[PARAM_COMPLETIONS] + COMPLETIONS * sizeof(Completion))
        mapped = mmap(NULL, self.queues_size, PROT_READ | PROT_WRITE, MAP_SHARED, self.fd, 0)
        if mapped == MAP_FAILED:
            return c_errno
        self.queues = <char*>mapped
        mapped = mmap(NULL, CALLS_MOST * sizeof(Submission), PROT_READ | PROT_WRITE, MAP_SHARED, self.fd, CALLS_AT)
        if mapped == MAP_FAILED:
            return c_errno
        self.calls = <Submission*>mapped
        self.order = <uint32_t*>(self.queues + params[PARAM_ORDER])
        self.submitted = <uint32_t*>(self.queues + params[PARAM_SUBMITTED])
        self.completed = <uint32_t*>(self.queues + params[PARAM_COMPLETED])
        self.reaped = <uint32_t*>(self.queues + params[PARAM_REAPED])
        self.completions = <Completion*>(self.queues + params[PARAM_COMPLETIONS])
        if socketpair(AF_UNIX, SOCK_STREAM, 0, pair) < 0:
            return c_errno
        self.recv(pair[0], &byte, 1)
        is_over = self.submit() == 1 and self.reap() == 1 and self.results[0] == -EAGAIN
        self.count = 0
        c_close(pair[0])
        c_close(pair[1])
        return 0 if is_over else EOPNOTSUPP

    cdef void recv(self, int fd, char* p, size_t n) noexcept:
        add_call(self, OP_RECV, fd, p, n)

    cdef void send(self, int fd, const char* p, size_t n) noexcept:
        add_call(self, OP_SEND, fd, p, min(n, <size_t>SEND_BYTES_MOST))

    cdef int submit(self) noexcept:
        """Submit the calls, and return how many the kernel accepted, counted from the first."""
        cdef uint32_t first = self.submitted[0]
        cdef int place
        cdef long taken
        for place in range(self.count):
            self.order[(first + place) % CALLS_MOST] = place
        shared_store_release_u32(self.submitted, first + self.count)
        taken = max(syscall(URING_ENTER, <long>self.fd, <long>self.count, 0L, 0L, NULL, 0L), 0)
        shared_store_release_u32(self.submitted, first + <uint32_t>taken)
        return <int>taken

    cdef int reap(self) noexcept:
        """Copy new completions into `results`, and return their number."""
        cdef uint32_t first = self.reaped[0], count = shared_load_acquire_u32(self.completed) - first, i
        cdef const Completion* one
        for i in range(count):
            one = &self.completions[(first + i) % COMPLETIONS]
            self.results[one.place] = one.result
        shared_store_release_u32(self.reaped, first + count)
        return count

    cdef int run(self) except -1:
        """Make all added calls, and return their number."""
        cdef int count = self.count, taken = self.submit(), over = self.reap(), place
        self.count = 0
        while over < taken:
            if syscall(URING_ENTER, <long>self.fd, 0L, 1L, <long>GET_EVENTS, NULL, 0L) < 0 and c_errno != EINTR:
                raise OSError(c_errno, "io_uring_enter failed")
            over += self.reap()
        for place in range(taken, count):
            self.results[place] = call_alone(&self.calls[place])
        return count
