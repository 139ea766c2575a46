# Keys whose lead was lost a moment ago. See key_terms.pyx.
from libc.stdint cimport uint32_t, uint64_t


cdef struct KeyTerm:
    uint32_t key
    uint32_t term
    uint64_t before                 # newest stamp of the key, 1 if it had none; 0: the other racks have been told


cdef class KeyTerms:
    cdef KeyTerm* terms             # by key

    # Whether this is the first command of a key in a term; what its new lead had of it before is kept.
    cdef bint begin(self, uint32_t key, uint32_t term, uint64_t before) noexcept nogil
    # The same, once, for the first effect that leaves; 0: there is nothing to tell.
    cdef uint64_t take(self, uint32_t key, uint32_t term) noexcept nogil
