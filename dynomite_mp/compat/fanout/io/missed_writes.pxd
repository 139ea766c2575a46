# Declarations of missed_writes.pyx: hints for the replicas that missed a write.
cimport cython
from libc.stdint cimport uint64_t

from dynomite_mp.compat.fanout.io.state cimport State
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport Request
from dynomite_mp.workers.links.target_conn cimport TargetConn


cpdef enum:                         # Hint.kind: what became of a write at the replica
    HINT_MISSED = 0                 # it was not executed there
    HINT_UNKNOWN = 1                # it may have been


@cython.final
cdef class MissedWrites:
    cdef DataPath path
    cdef Owners owners
    cdef State state
    cdef readonly dict behind       # by a replica's address: its hints since it fell behind
    cdef public object on_behind    # (address, that number): asks the replication process to report their delivery
    cdef uint64_t paused_until_ns   # until then writes wait for a replica to get its last hints

    cdef int by_target(self, Request* request, TargetConn conn, int kind, const char* p, size_t n) except -1
    cdef int by_owner(self, Request* request, int rack, int kind, const char* p, size_t n) except -1
    cdef int hint(self, Request* request, bytes node, int kind, const char* p, size_t n) except -1
    cdef int note_reply(self, Request* request, int rack, bint is_error, bint is_for_now,
                        const char* p, size_t n) except -1
    cpdef watch(self, bytes node)
    cdef int mark(self, bytes node, bint is_behind) except -1
