# The tokens of the overwrites in a node's outboxes. See outbox_tokens.pyx.
cimport cython
from libc.stdint cimport int64_t, uint32_t

from dynomite_mp.protocol.log.slices cimport Writes, WriteView


@cython.final
cdef class OutboxTokens:
    cdef uint32_t* counts           # of the writes, by the hash of the token
    cdef list runs                  # of Writes, oldest first

    cdef void count(self, Writes writes, int step) noexcept
    cdef bint find(self, int64_t token, WriteView* found) noexcept
    cpdef add(self, Writes run, Writes writes)
    cpdef remove(self, Writes run)
    cpdef bint has(self, int64_t token) noexcept
    cpdef newest(self, int64_t token)
