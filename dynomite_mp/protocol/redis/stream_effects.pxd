# Effects of stream commands. The functions return EFFECT_*, as in effects.pxd. See stream_effects.pyx.
from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.protocol.command_lookup cimport CommandRow
from dynomite_mp.protocol.frames cimport RequestScan


cdef int with_id(const char* p, const RequestScan* s, const char* reply, size_t n, Buf* out) noexcept nogil
cdef int claimed(const CommandRow* row, const char* p, const RequestScan* s, const char* reply, size_t n,
                 Buf* out) noexcept nogil
