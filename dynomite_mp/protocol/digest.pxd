# A 64-bit hash of bytes, used to compare replies and to look up keys. No module of its own.
from libc.stdint cimport uint8_t, uint64_t
from libc.string cimport memcpy


cdef inline uint64_t bytes_digest(const char* p, size_t n) noexcept nogil:
    # 64-bit FNV-1a over eight bytes a step, mixed at the end.
    cdef uint64_t h = <uint64_t>0xCBF29CE484222325 ^ n
    cdef uint64_t word
    cdef size_t i = 0
    cdef size_t j
    while i + 8 <= n:
        memcpy(&word, p + i, 8)
        h = (h ^ word) * <uint64_t>0x9E3779B97F4A7C15
        h ^= h >> 29
        i += 8
    for j in range(i, n):
        h = (h ^ <uint8_t>p[j]) * <uint64_t>0x100000001B3
    h ^= h >> 32
    return h * <uint64_t>0xD6E8FEB86659FD93
