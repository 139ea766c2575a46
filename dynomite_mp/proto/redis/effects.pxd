# The effect that followers get for a command that the leader has executed. See effects.pyx.
from libc.stdint cimport int64_t

from dynomite_mp.proto.buffer cimport Buf
from dynomite_mp.proto.command_lookup cimport CommandRow
from dynomite_mp.proto.frames cimport RequestScan


# Returns the conflict class (CONFLICT_*) of a write, considering its options. For an effect, see effect_conflict.
cdef int conflict_of(const CommandRow* row, const char* p, const RequestScan* s) noexcept nogil
# The same for a client's request. Writes whose order or reply matters also get CONFLICT_LEAD, so that the leader orders
# them. With `is_exact`, the replies of commutative writes matter too.
cdef int conflict_asked(const CommandRow* row, const char* p, const RequestScan* s, bint is_exact) noexcept nogil
# Returns the class of an effect at a follower. The leader has decided, so CONFLICT_LEAD becomes CONFLICT_ORDERED.
cdef int effect_conflict(const char* p, size_t n) noexcept nogil

# Appends the probes: requests that must directly follow a request of class lead, because their replies give its effect.
# Returns their number (0 for most commands), or -1 if memory is short.
cdef int effect_probes(const CommandRow* row, const char* p, RequestScan* s, Buf* out) noexcept nogil

# EFFECT_* from a request of class lead (its expiry made absolute) and its reply, RESP2 or RESP3.
cdef int effect_of(const CommandRow* row, const char* p, RequestScan* s, const char* reply, size_t reply_len,
                   Buf* out) noexcept nogil
# Whether the effect is the request itself. If so, effect_of needs no scan of the request.
cdef bint effect_is_same(const CommandRow* row) noexcept nogil
# Like effect_of, for a request with probes. `probed` has the concatenated replies to the probes.
cdef int effect_of_probes(const CommandRow* row, const char* p, RequestScan* s, const char* reply, size_t reply_len,
                          const char* probed, size_t probed_len, int64_t now_ms, Buf* out) noexcept nogil
