# Joins consecutive gets into one line. See joined_gets.pyx; protocol.protocol describes the functions.
from dynomite_mp.protocol.frames cimport ReplyScan


cdef bint is_plain_get(const char* p, size_t n) noexcept nogil
cdef void join_gets(char* second) noexcept nogil
cdef int cut_share(const char* asked, size_t asked_len, char* p, size_t n, ReplyScan* s) noexcept nogil
cdef size_t mend_share(char* p, const ReplyScan* s) noexcept nogil
