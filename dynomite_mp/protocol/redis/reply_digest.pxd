# The digest by which the replies of replicas are compared. See reply_digest.pyx.
from libc.stdint cimport uint64_t

from dynomite_mp.protocol.command_lookup cimport CommandRow

cdef uint64_t digest_of(const CommandRow* row, const char* p, size_t n) noexcept nogil
