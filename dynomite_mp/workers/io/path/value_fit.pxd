# Declarations of value_fit.pyx: adapts values from datastores of other versions.
cimport cython

from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.protocol.protocol cimport Protocol
from dynomite_mp.workers.links.hooks cimport DataPath


@cython.final
cdef class ValueFit:
    cdef const Protocol* protocol
    cdef int refused                # the oldest version that the datastore does not take; 0: it has taken all
    cdef size_t largest             # the largest value that the datastore takes, in bytes
    cdef Buf fitted

    cdef int learn(self, const char* p, size_t n, const char* reply, size_t reply_len) except -1
    cdef bint is_too_large(self, const char* p, size_t n) noexcept
    cdef int fit(self, const char** p, size_t* n) except -1
