# The types with which outbox.py is compiled.
cimport cython
from libc.stdint cimport int64_t

from dynomite_mp.protocol.log.packing cimport pack
from dynomite_mp.protocol.log.slices cimport Strings, Writes
from dynomite_mp.replication.log.environment cimport Environment
from dynomite_mp.replication.log.outboxes cimport Outboxes
from dynomite_mp.replication.log.stream cimport Pending, Stream


@cython.final
cdef class Outbox:
    cdef Environment _env
    cdef Stream _stream
    cdef Outboxes _outboxes
    cdef object _host, _shard, _records, _unconfirmed, _epoch, _boot
    cdef public list earlier
    cdef public Pending run
    cdef list _logged
    cdef int64_t _size_bytes, _writes
    cdef double _trimmed_ms

    cpdef bint answer(self, asker, command, token, protocol) except -1
    cpdef Py_ssize_t take(self, list askers, Strings commands, since) except -1
    cpdef list log(self)
    cpdef send_earlier(self)
    cpdef acknowledge(self)
    cdef _reply(self, Pending run)
    cdef int64_t _leader_time_us(self) except? -1
    cdef _uncertainty_us(self, timestamp)

    @cython.locals(earlier=Pending)
    cpdef confirm(self, Pending run)
    cpdef tick(self)
