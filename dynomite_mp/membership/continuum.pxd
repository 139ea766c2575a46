# The token ring of one rack. See continuum.pyx.
cimport cython
from libc.stdint cimport uint32_t


@cython.final
cdef class Continuum:
    cdef uint32_t* tokens       # sorted, no value twice
    cdef uint32_t* owners       # for each token, the index of its owner among the rack's nodes
    cdef readonly uint32_t count
    cdef readonly uint32_t nodes

    # Return the index of the owner among the rack's nodes, or -1 if the rack has no token.
    cdef int c_owner(self, uint32_t token) noexcept nogil
