# The face of value_writes.pyx: which writes a published value has.
from libc.stdint cimport uint32_t, uint64_t

from dynomite_mp.cluster.replicas.write_table cimport WriteTable
from dynomite_mp.proto.buffer cimport Buf, buf_len
from dynomite_mp.proto.protocol cimport Protocol
from dynomite_mp.workers.links.request cimport Request

cdef enum:
    TOLD_MOST = 64                  # writes of a key
    TOLD_BYTES = 32                 # each
    TOLD_ROOM = 8 + TOLD_MOST * TOLD_BYTES          # the last one makes room for the overwrites
    TOLD_FIELD = 4 + TOLD_ROOM      # of the extension (proto.dnode.header)


cdef inline bint has_told(const Request* request) noexcept nogil:
    return request.probed != NULL and buf_len(&request.probed.told) >= 8

cdef int keep_told(Request* request, const char* p, size_t n) except -1
cdef size_t value_len(const Protocol* protocol, int conflict, const char* p, size_t n) noexcept nogil
cdef size_t tell_writes(WriteTable table, uint64_t hash, uint64_t until, char* out) noexcept nogil
cdef bint knows_others(WriteTable table, uint64_t hash, const Buf* told, uint32_t dc_mark,
                       uint64_t arrived) noexcept nogil
cdef bint is_given(WriteTable table, uint64_t hash) noexcept nogil
cdef void learn_writes(WriteTable table, uint64_t hash, const Buf* told) noexcept nogil
