# Keys whose replicas may differ, and when their lead is asked to publish them. See key_mends.pyx.
from libc.stdint cimport int64_t, uint32_t, uint64_t


cdef class Repair:
    cdef bytes key
    cdef uint32_t token
    cdef int in_vain                # times that it was asked for, or refused, since it came last
    cdef int64_t rest_ns
    cdef int64_t slot               # in which it is looked at again
    cdef int64_t far_ns             # when its value last set out for other datacenters; 0: it has not
    cdef int64_t since_ns           # when it was last due, or else wanted
    cdef uint64_t racks
    cdef bint is_near               # the racks here may differ for a reason of their own
    cdef bint is_wanted
    cdef bint is_compared
    cdef bint is_lacking
    cdef bint is_overfull           # a write may be in its value twice
    cdef bint is_copying            # a copy has all that it lacks
    cdef int doubts                 # times that it was due while its lead was in doubt of it


cdef class KeyMends:
    cdef dict mends                 # key: its Mend
    cdef dict slots                 # slot: the mends that are looked at then, and some that have another time by now
    cdef int64_t first_slot         # nothing is due before
    cdef readonly Py_ssize_t wanted_count
    cdef public int64_t queued_from_ns  # what has set out for other datacenters since then still waits; 0: none lags
    cdef public int64_t late_ns     # when a write of another datacenter that came late last met a newer one; 0: never

    cdef Repair find(self, bytes key)
    cdef bint is_queued(self, Repair mend, int64_t now_ns) noexcept
    cdef bint is_early(self, Repair mend, int64_t now_ns) noexcept
    cpdef bint want(self, bytes key, uint32_t token, int64_t now_ns, bint is_refused=*, bint is_lacking=*,
                    uint64_t racks=*, bint is_far=*) except -1
    cpdef bint is_wanted(self, bytes key) except -1
    cpdef uint64_t racks(self, bytes key) except? 0
    cpdef list due(self, int64_t now_ns, Py_ssize_t most)
    cpdef int shared(self, bytes key) except -1
    cpdef int unasked(self, bytes key) except -1
    cpdef bint doubted(self, bytes key) except -1
    cpdef bint is_vain(self, bytes key) except -1
    cpdef int overfull(self, bytes key) except -1
    cpdef bint lacks(self, bytes key) except -1
    cpdef int copying(self, bytes key) except -1
    cpdef int copied(self, bytes key, int64_t now_ns) except -1
    cpdef int compared(self, bytes key, int64_t now_ns) except -1
    cpdef int hasten(self, bytes key, int64_t now_ns) except -1
    cpdef bint is_compared(self, bytes key) except -1
    cpdef int done(self, bytes key, int64_t now_ns, int64_t size=*, bint goes_far=*) except -1
    cdef int look_at(self, Repair mend, int64_t at_ns) except -1
