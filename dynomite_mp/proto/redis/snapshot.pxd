# Strings, lengths and checksums of the RDB format. See snapshot.pyx.
from libc.stdint cimport uint8_t, uint64_t


cdef struct Text:
    int form                        # WHOLE; 0 to 2: an integer of 1, 2 or 4 bytes; 3: compressed
    size_t at                       # of its bytes
    uint64_t stored                 # how many they are
    uint64_t size                   # of the text itself


cdef uint64_t checksum(const char* p, size_t n) noexcept nogil
# 1: read, and `at` is behind it; 0: more is to come; -1: there is no such thing.
cdef int take_number(const uint8_t* p, size_t n, size_t* at, uint64_t* number) noexcept nogil
cdef int take_text(const uint8_t* p, size_t n, size_t* at, Text* text) noexcept nogil
cdef bytes text_of(const char* p, const Text* text)
