# The effect that followers get for a command that the leader has executed. See effects.pyx.
from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.protocol.command_lookup cimport CommandRow
from dynomite_mp.protocol.frames cimport RequestScan


# Returns the conflict class (CONFLICT_*) of a write, considering its options. For an effect, see effect_conflict.
cdef int conflict_of(const CommandRow* row, const char* p, const RequestScan* s) noexcept nogil
# Returns the class of an effect at a follower. The leader has decided, so CONFLICT_LEADER becomes CONFLICT_ORDERED.
cdef int effect_conflict(const char* p, size_t n) noexcept nogil

# EFFECT_* from a request of class lead (its expiry made absolute) and its reply, RESP2 or RESP3.
cdef int effect_of(const CommandRow* row, const char* p, RequestScan* s, const char* reply, size_t reply_len,
                   Buf* out) noexcept nogil
