# memcached requests in the array form that nodes use (commands.py). See forms.pyx.
from libc.stdint cimport int64_t, uint16_t

from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.protocol.command_lookup cimport CommandRow
from dynomite_mp.protocol.frames cimport RequestScan


cdef uint16_t id_of(bytes name) except 0
# Of protocol.protocol.
cdef CommandRow* own_row(const char* p, const RequestScan* s, Buf* out) noexcept nogil
cdef int conflict_of_effect(const char* p, size_t n) noexcept nogil
cdef int put_about_key(Buf* out, uint16_t command, const char* key, size_t n) noexcept nogil
cdef int with_absolute_expiry(const CommandRow* row, const char* p, const RequestScan* s, int64_t now_ms,
                              Buf* out) noexcept nogil
cdef int write_text(const char* p, const RequestScan* s, int64_t now_s, Buf* out) except -1
