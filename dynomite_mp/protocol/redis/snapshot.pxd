# Strings, lengths and checksums of the RDB format. See snapshot.pyx.
from libc.stdint cimport uint8_t, uint64_t


cdef struct Text:
    int form                        # WHOLE; 0 to 2: an integer of 1, 2 or 4 bytes; 3: compressed
    size_t at                       # offset of its stored bytes
    uint64_t stored                 # number of stored bytes
    uint64_t size                   # size after decompression


cdef uint64_t checksum(const char* p, size_t n) noexcept nogil
# These return 1 and advance `at` on success, 0 if more input is needed, and -1 if the input is invalid.
cdef int take_number(const uint8_t* p, size_t n, size_t* at, uint64_t* number) noexcept nogil
cdef int take_text(const uint8_t* p, size_t n, size_t* at, Text* text) noexcept nogil
cdef bytes text_of(const char* p, const Text* text)
