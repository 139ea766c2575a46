# Requests as they travel (commands.py). See forms.pyx.
from libc.stdint cimport int64_t, uint16_t

from dynomite_mp.proto.buffer cimport Buf
from dynomite_mp.proto.command_lookup cimport CommandRow
from dynomite_mp.proto.frames cimport RequestScan, Span


cdef enum:
    WORD_ROOM = 16                  # bytes around a word of an array, and for its head

# The next word of p[at:end]; False: there is none.
cdef bint next_word(const char* p, size_t end, size_t* at, Span* word) noexcept nogil
# Of digits alone, at most 18; else -1.
cdef int64_t number_in(const char* p, const Span* word) noexcept nogil
# These write where there is room, and give the end: a line with a number; a word of an array.
cdef char* write_count(char* to, char kind, size_t count) noexcept nogil
cdef char* write_word(char* to, const char* p, size_t n) noexcept nogil

cdef uint16_t id_of(bytes name) except 0
# Of proto.protocol.
cdef CommandRow* own_row(const char* p, const RequestScan* s, Buf* out) noexcept nogil
cdef int conflict_of_effect(const char* p, size_t n) noexcept nogil
cdef int put_about_key(Buf* out, uint16_t command, const char* key, size_t n) noexcept nogil
cdef int with_absolute_expiry(const CommandRow* row, const char* p, const RequestScan* s, int64_t now_ms,
                              Buf* out) noexcept nogil
cdef int write_text(const char* p, const RequestScan* s, Buf* out) except -1
