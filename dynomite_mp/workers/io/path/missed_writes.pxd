# The face of missed_writes.pyx: which replicas missed a write.
cimport cython
from libc.stdint cimport uint64_t

from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.unsure_keys cimport UnsureKeys
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport Request
from dynomite_mp.workers.links.target_conn cimport TargetConn


cpdef enum:                         # Hint.kind: what became of a write at the replica
    HINT_MISSED = 0                 # certainly not executed there
    HINT_UNKNOWN = 1                # perhaps
    HINT_REFUSED = 2                # its datastore answered an error, another replica's did not


@cython.final
cdef class MissedWrites:
    cdef DataPath path
    cdef Owners owners
    cdef UnsureKeys unsure
    cdef dict behind                # address of a replica: how many of its missed writes are not known to be there
    cdef dict behind_since          # address of the same: when it missed the first of them
    cdef dict missed_ns             # and the last one
    cdef object on_behind           # called with (address, that number)
    cdef object on_own_missed       # called when this node's datastore is there and did not take a write
    cdef uint64_t unaware_until_ns  # so long one that has begun to miss writes may not have heard of it
    cdef uint64_t awaited_ns        # since when requests wait for a lead to have them; 0: none has
    cdef bint lanes_are_slow        # a read has waited in vain for one of these to have all

    cdef int by_target(self, Request* request, TargetConn conn, int kind, const char* p, size_t n) except -1
    cdef int by_owner(self, Request* request, int rack, int kind, const char* p, size_t n) except -1
    cdef int hint(self, Request* request, bytes node, int kind, const char* p, size_t n) except -1
    cdef int note_behind(self, bytes node) except -1
    cdef void may_be_unaware(self) noexcept
    cdef bint awaits_lane(self) noexcept
    cdef int refused_for_now(self, Request* request, int rack, const char* p, size_t n) except -1
    cdef int watch_lane(self, bytes node, uint64_t number) except -1
    cdef int one_good(self, Request* request, const char* p, size_t n) except -1
    cdef int one_refused(self, Request* request, int rack, bint is_for_now, const char* p, size_t n) except -1
