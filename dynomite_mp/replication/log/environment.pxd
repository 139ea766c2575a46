# The types with which environment.py is compiled.
cimport cython
from libc.stdint cimport int64_t

from dynomite_mp.replication.log.peers cimport Peers


@cython.final
cdef class Environment:
    cdef public object remote, datacenter, host, limits, commands, irreplaceable, is_unlisted, outboxes, bulk, boot
    cdef public Peers peers
    cdef public str me
    cdef public Py_ssize_t transaction_bytes
    cdef public double heartbeat_ms, now_ms, busy_until_ms, datastore_busy_until_ms
    cdef public int64_t clock_jumps, stepped_back_from_ms
    cdef public dict applied_us, outgoing
    cdef public list own
    cdef public bint has_update
    cdef object _monotonic_us, _wall_us
    cdef int64_t _read_us, _offset_us, _skew_us

    cpdef int64_t monotonic_us(self) except? -1
    cpdef int64_t wall_us(self) except? -1
    cpdef int64_t wall_ms(self) except? -1
    cpdef read_clock(self)
    cpdef note_large(self, size_bytes)
    cpdef note_many(self, commands)
    cpdef send(self, str member, shard, message)
