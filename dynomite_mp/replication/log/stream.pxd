# The types with which stream.py is compiled.
cimport cython
from libc.stdint cimport int64_t

from dynomite_mp.protocol.log.records cimport Request
from dynomite_mp.replication.log.environment cimport Environment

cdef Py_ssize_t REQUESTS_AT_ONCE
cdef object Requests


@cython.final
cdef class Pending:
    cdef public int kind, level, interruptions
    cdef public object protocol, payload, since, seen, timestamp, number, then
    cdef public list askers
    cdef public int64_t size_bytes, barrier
    cdef public double deadline_ms

    cpdef Request request(self)


@cython.final
cdef class Stream:
    cdef Environment _env
    cdef object _shard, _done, _previous, _held, _through, _stuck
    cdef public object origin, unsent, term, last_number
    cdef public dict sent
    cdef public str leader
    cdef public bint is_due
    cdef bint _is_inquiring
    cdef double _resend_ms, _inquire_ms, _patience_ms, _first_patience_ms

    cdef double _inquiry_ms(self) except? -1
    cpdef take(self, Pending pending)
    cpdef send(self, list fresh)
    cpdef on_replies(self, message)
    cpdef tick(self)
    cdef _note_progress(self)
