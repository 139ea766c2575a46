# Splits a command that moves an element between keys into one request per key. See moves.pyx.
from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.protocol.command_lookup cimport CommandRow
from dynomite_mp.protocol.frames cimport RequestScan


# Returns EFFECT_WRITTEN or EFFECT_NOTHING for a move, and EFFECT_SAME for every other command.
cdef int moves_apart(const CommandRow* row, const char* p, const RequestScan* s, const char* reply, size_t n,
                     Buf* out) noexcept nogil
