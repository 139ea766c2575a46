# Declarations of predecessors.pyx: the nodes whose effects a new primary waits for.
cimport cython
from libc.stdint cimport uint32_t

from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.links.hooks cimport DataPath


@cython.final
cdef class Predecessors:
    cdef DataPath path
    cdef Owners owners
    cdef dict hosts                 # by address: the IP address of each node that was last ranked above this one
    cdef dict until_ns              # by address: the end of the wait, once it has begun

    cdef int note_ranks(self, dict ranks) except -1
    cdef bint may_send_effects(self, uint32_t token) except -1
    cdef bint is_connected(self, str host) except -1
