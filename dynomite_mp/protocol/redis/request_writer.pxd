# Writes requests in array form: put_array says how many arguments follow. Every function gives 0, or -1 when memory is
# short (out may then end in the middle of a request: the caller clears it). See request_writer.pyx.
from libc.stdint cimport int64_t, uint16_t

from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.protocol.frames cimport Span


cdef int put_array(Buf* out, int64_t argc) noexcept nogil
cdef int put_bulk(Buf* out, const char* p, size_t n) noexcept nogil
cdef int put_word(Buf* out, const char* word) noexcept nogil
cdef int put_integer(Buf* out, int64_t value) noexcept nogil
# A whole request: a command by its id, and a key.
cdef int put_key_request(Buf* out, uint16_t command, const char* key, size_t n) noexcept nogil

cdef inline int put_arg(Buf* out, const char* p, const Span* arg) noexcept nogil:
    return put_bulk(out, p + arg.off, arg.len)
