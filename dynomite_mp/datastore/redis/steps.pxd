# The commands of one exchange with Redis, and the results of its transaction. See steps.pyx.
cimport cython
from libc.stdint cimport uint32_t

from dynomite_mp.protocol.log.slices cimport Slices, Strings, Writes

cdef enum:
    MARK = 0xff                     # the first byte of the keys of other databases, and of the log's own


@cython.final
cdef class Steps(Slices):
    cpdef uint32_t databases(self) noexcept


cpdef Steps as_steps(steps)
cpdef Steps steps_of(Writes writes)
cpdef tuple in_turn(Steps steps, bytes head, bytes tail)
cpdef Strings elements_in(bytes reply)
