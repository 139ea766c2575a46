# The types with which host.py is compiled.
cimport cython
from libc.stdint cimport int64_t

from dynomite_mp.replication.log.node cimport LogNode
from dynomite_mp.workers.io.path.log_path cimport LogPath

cdef object Exchange, monotonic_ns, time_ns


cdef class LogHost:
    cdef public LogNode node
    cdef public LogPath _log_path
    cdef public object _context, _count, tell_written, reply, reply_all
    cdef public dict _links, _peers, wanted_keys
    cdef public set _awaited
    cdef public bint _is_closed
    cdef int64_t _shift_us
    cdef double _tick_s

    @cython.locals(now_ns=int64_t)
    cpdef int64_t monotonic_us(self) except? -1

    @cython.locals(now_ns=int64_t)
    cpdef int64_t wall_us(self) except? -1
