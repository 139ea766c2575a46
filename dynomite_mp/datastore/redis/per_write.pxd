# The steps that the log takes for every single write. See per_write.pyx.
cimport cython
from libc.stdint cimport int64_t

from dynomite_mp.datastore.redis.steps cimport Steps
from dynomite_mp.protocol.log.slices cimport Slice, Strings, Writes


@cython.final
@cython.no_gc
cdef class Run:
    cdef Steps steps
    cdef Strings keys               # of the writes, each with the place of its step
    cdef Strings probed, overwritten
    cdef bint is_write
    cdef list attempts              # as in Plan

    cdef bint take(self, Slice command, int64_t now_ms) except -1
    cdef Writes writes(self, Strings replies, effects)
