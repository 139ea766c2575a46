"""Computes the digest by which fan-out compares the replies of replicas.

Replies whose elements have no defined order (CommandRow.is_unordered) are compared as sets. A HyperLogLog is compared
without its cached count, because PFCOUNT updates that only at the replica that it reads.
"""

from libc.stdint cimport uint64_t
from libc.string cimport memcmp

from dynomite_mp.protocol.digest cimport bytes_digest
from dynomite_mp.protocol.command_lookup cimport CommandRow
from dynomite_mp.protocol.frames cimport FRAME_OK, ReplyScan, reply_scan_reset
from dynomite_mp.protocol.redis.resp cimport next_reply


cdef enum:
    COUNT_AT = 8                    # of a HyperLogLog: magic, encoding, three unused bytes, then the count
    COUNT_END = 16


cdef size_t hyperloglog_at(const char* p, size_t n) noexcept nogil:
    """Where the value of a bulk reply begins if it is a HyperLogLog, else 0."""
    cdef size_t at = 1
    while at < n and p[at] != c"\n":
        at += 1
    at += 1
    return at if at + COUNT_END < n and memcmp(p + at, b"HYLL", 4) == 0 else 0


cdef uint64_t digest_of(const CommandRow* row, const char* p, size_t n) noexcept nogil:
    """Digest of a reply to a command."""
    cdef ReplyScan scan
    cdef uint64_t sum = 0
    cdef size_t at = 0
    if n and p[0] == c"$":
        at = hyperloglog_at(p, n)
        return bytes_digest(p, n) if at == 0 else (
            bytes_digest(p, at + COUNT_AT) + bytes_digest(p + at + COUNT_END, n - at - COUNT_END))
    if not row.is_unordered or n < 4 or (p[0] != c"*" and p[0] != c"~"):
        return bytes_digest(p, n)
    while at < n and p[at] != c"\n":
        at += 1
    at += 1
    while at < n:
        reply_scan_reset(&scan)
        if next_reply(p + at, n - at, &scan) != FRAME_OK:
            return bytes_digest(p, n)
        sum += bytes_digest(p + at, scan.pos)
        at += scan.pos
    return sum
