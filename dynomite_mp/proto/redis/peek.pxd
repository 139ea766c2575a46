# Guesses the key of a request that has not been parsed yet. See peek.pyx.
from dynomite_mp.proto.frames cimport Span

cdef bint peek_key(const char* p, size_t n, Span* key) noexcept nogil
