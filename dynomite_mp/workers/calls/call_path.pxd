# Header of call_path.pyx: requests from the replication process to single nodes.
from libc.stdint cimport uint64_t

from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport Slot


cdef class CallBatch:
    cdef readonly list replies      # per request: (bytes, extension or None), or None without a reply
    cdef readonly size_t pending
    cdef object on_done             # called with `replies` when no request is pending

    cdef int settle(self, size_t place, object reply) except -1


cdef struct Call:                   # one request, whose reply is awaited
    void* batch                     # CallBatch, a counted reference
    size_t place                    # index in the batch


cdef class CallPath(DataPath):
    cdef list conns                 # PeerOutConn that are up
    cdef uint64_t deadline_ns

    cdef int miss(self, Slot* slot) except -1
    cdef int settle(self, Call* call, object reply) except -1
