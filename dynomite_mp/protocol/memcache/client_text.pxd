# The parser for requests of memcached clients. See client_text.pyx; protocol.protocol describes the functions.
from libc.stdint cimport int64_t

from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.protocol.frames cimport RequestScan


cdef int next_text(const char* p, size_t n, RequestScan* s) noexcept nogil
cdef size_t text_as_array(const char* p, const RequestScan* s, Buf* out, RequestScan* whole) noexcept nogil
cdef void limit_data(int64_t size_bytes) noexcept nogil
