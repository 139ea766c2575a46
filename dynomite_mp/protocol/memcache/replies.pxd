# memcached's replies. See replies.pyx; the functions are those of protocol.protocol.
from libc.stdint cimport uint8_t, uint64_t

from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.protocol.command_lookup cimport CommandRow
from dynomite_mp.protocol.frames cimport ReplyScan, Span


cpdef enum:                         # commands.Manner
    STORING = 0
    DELETING = 1
    META = 2
    VALUES = 3
    NO_OP = 4
    SILENT = 5
    QUIET_MISS = 6
    QUIET_SUCCESS = 7
    BINARY = 8
    BINARY_TOO_LARGE = 9

cdef enum:
    PACKET_HEADER = 24              # bytes, of the binary protocol

cdef inline size_t packet_body(const char* header) noexcept nogil:
    cdef const uint8_t* p = <const uint8_t*>header
    return <size_t>p[8] << 24 | p[9] << 16 | p[10] << 8 | p[11]

cdef int next_answer(const char* p, size_t n, ReplyScan* s) noexcept nogil
cdef bint is_refusal(const char* p, size_t n) noexcept nogil
cdef uint64_t answer_digest(const CommandRow* row, const char* p, size_t n) noexcept nogil
cdef int reword(uint8_t manner, const char* p, size_t n, Buf* out) noexcept nogil
# Returns the size, with data, of the VALUE at p in a complete reply, and sets its key. Returns 0 if there is none.
cdef size_t value_at(const char* p, size_t n, Span* key) noexcept nogil
