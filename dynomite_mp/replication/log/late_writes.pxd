# The types with which late_writes.py is compiled.
cimport cython
from libc.stdint cimport int64_t

from dynomite_mp.replication.log.overwrites cimport Acknowledgement


@cython.final
cdef class LaterWrites:
    cdef object _copy
    cdef public object recent
    cdef int64_t _recent_us, _recent_after

    cpdef bint covers(self, Acknowledgement acknowledged) noexcept
    cpdef list meeting(self, keys, Acknowledgement acknowledged)
