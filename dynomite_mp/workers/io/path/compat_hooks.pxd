# Declarations of compat_hooks.pyx: all that the request path asks of compat/.
from libc.stdint cimport uint16_t, uint32_t, uint64_t

from dynomite_mp.protocol.command_lookup cimport CommandRow
from dynomite_mp.protocol.dnode.header cimport Extension
from dynomite_mp.protocol.frames cimport RequestScan
from dynomite_mp.workers.io.path.source_conn cimport SourceConn
from dynomite_mp.workers.links.conn cimport Conn
from dynomite_mp.workers.links.request cimport Request
from dynomite_mp.workers.links.target_conn cimport TargetConn


cdef class CompatHooks:
    cdef const Extension* incoming  # during from_peer: the extension that new requests adopt, or NULL

    cdef int dispatch(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1
    cdef int read_next(self, Request* request, const CommandRow* row, const char* p, size_t n, bint is_first) except -1
    cdef int outcome(self, Request* request, int rack, int what, const char* reply, size_t reply_len,
                     const char* p, size_t n) except -1
    cdef int to_other_datacenters(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1
    cdef bint orders_writes(self) noexcept
    cdef bint executes(self, uint32_t token) except -1
    cdef bint repeats_requests(self) noexcept
    cdef int admit_write(self, uint32_t flags) noexcept
    cdef const char* rewrite(self, const char* p, RequestScan* scan, const CommandRow* row, uint32_t flags,
                             RequestScan* rewritten) except? NULL
    cdef void timestamp(self, Request* request, const char* p, size_t n) noexcept
    cdef bint is_superseded(self, Request* request, const char* p, size_t n) except -1
    cdef int write_answered(self, Request* request, TargetConn conn, int rack, int what, int fate,
                            const char* p, size_t n) except -1
    cdef int write_unanswered(self, Request* request, TargetConn conn, const char* p, size_t n) except -1
    cdef int write_lost(self, Request* request, TargetConn conn, bint is_unsent, const char* p, size_t n) except -1
    cdef bint must_avoid_stale(self, const Request* request) noexcept
    cdef object stale_peers(self)
    cdef int from_peer(self, SourceConn peer, const char* p, RequestScan* scan, const CommandRow* row, uint32_t flags,
                       const Extension* extension) except -1
    cdef int adopt(self, Request* request) except -1
    cdef bytes with_types(self, uint16_t command, bytes request, bytes reply)
    cdef int heard_clock(self, Conn conn, uint64_t clock) except -1
    cdef uint64_t clock_reading(self) noexcept
    cdef size_t describe_write(self, Request* request, const char** data) noexcept
    cdef void end_turn(self) noexcept
    cdef bint tick(self) except -1
