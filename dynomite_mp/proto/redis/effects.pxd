# The effect that followers get for a command that the leader has executed. See effects.pyx.
from libc.stdint cimport int64_t

from dynomite_mp.proto.buffer cimport Buf
from dynomite_mp.proto.command_lookup cimport CommandRow
from dynomite_mp.proto.frames cimport RequestScan


# Class of a write, its options considered: CONFLICT_*. Of an effect, see effect_conflict.
cdef int conflict_of(const CommandRow* row, const char* p, const RequestScan* s) noexcept nogil
# The same where a request comes in: CONFLICT_LEAD also of writes whose order or reply matters, so that one place puts
# them in order. `is_exact`: so do the replies of those that commute.
cdef int conflict_asked(const CommandRow* row, const char* p, const RequestScan* s, bint is_exact) noexcept nogil
# Class of an effect at a replica: the lead has decided, so what is left of CONFLICT_LEAD is CONFLICT_ORDERED.
cdef int effect_conflict(const char* p, size_t n) noexcept nogil

# Requests that have to be sent to the datastore right behind a request of class lead, so that its effect can be told
# from their replies; appended to `out`. How many: 0 for most commands, -1 when memory is short.
cdef int effect_probes(const CommandRow* row, const char* p, RequestScan* s, Buf* out) noexcept nogil

# EFFECT_* from a request of class lead (its expiry made absolute) and its reply, RESP2 or RESP3.
cdef int effect_of(const CommandRow* row, const char* p, RequestScan* s, const char* reply, size_t reply_len,
                   Buf* out) noexcept nogil
# Whether the effect of a request is the request itself: then, of an own command, what effect_of says needs no scan.
cdef bint effect_is_same(const CommandRow* row) noexcept nogil
# The same of a request with probes, from all replies to them one behind the other.
cdef int effect_of_probes(const CommandRow* row, const char* p, RequestScan* s, const char* reply, size_t reply_len,
                          const char* probed, size_t probed_len, int64_t now_ms, Buf* out) noexcept nogil
