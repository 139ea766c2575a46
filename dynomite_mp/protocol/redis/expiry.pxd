# Relative expiries made absolute: what the replicas of a write are sent must mean the same at each. See expiry.pyx.
from libc.stdint cimport int64_t

from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.protocol.command_lookup cimport CommandRow
from dynomite_mp.protocol.frames cimport ArgWalk, RequestScan


cdef void skip_fields(const char* p, ArgWalk* w, int words_each) noexcept nogil
# A complete request in array form, of a row whose effect is EFFECT_EXPIRE_AT; `out` is
# empty. The reply to the new request is the reply to the old one.
cdef int absolute_expiry(
    const CommandRow* row, const char* p, const RequestScan* s, int64_t now_ms, Buf* out) noexcept nogil
