# Declarations of timestamps.pyx: the id and the timestamp of a write under fan-out.
cimport cython
from libc.stdint cimport uint8_t, uint32_t, uint64_t

from dynomite_mp.compat.fanout.clock cimport HybridClock
from dynomite_mp.compat.fanout.io.state cimport State
from dynomite_mp.protocol.dnode.header cimport EXTENSION_MOST, Extension
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport Request


@cython.final
cdef class Timestamps:
    cdef DataPath path
    cdef Owners owners
    cdef State state
    cdef HybridClock clock
    cdef public object recent       # compat.fanout.recent_writes.RecentWrites, during fan-out
    cdef uint64_t node_id
    cdef uint32_t boot_id
    cdef uint64_t sequence
    cdef object on_skew             # called with the address of a node whose clock is too far ahead
    cdef char[EXTENSION_MOST] outgoing

    cdef void timestamp(self, Request* request, const char* p, size_t n) noexcept
    cdef void restamp(self, Request* request, const char* p, size_t n) noexcept
    cdef bint is_remote(self, const Extension* extension) noexcept
    cdef int adopt(self, Request* request, const Extension* extension) except -1
    cdef bint admit(self, const Request* request, list keys) except -1
    cdef int not_executed(self, const Request* request) except -1
    cdef int follow(self, void* conn, uint64_t clock) except -1
    cdef size_t describe_write(self, Request* request, const char** data) noexcept
