# The types with which transactions.py is compiled.
cimport cython
from libc.stdint cimport uint32_t

from dynomite_mp.datastore.redis.steps cimport Steps, as_steps, elements_in, in_turn
from dynomite_mp.protocol.log.slices cimport Strings, as_strings

cdef Py_ssize_t MANY_COMMANDS, NOTE_BYTES_LEAST
cdef object Exchange, NULLS, request_of


@cython.final
cdef class Transactions:
    cdef object _own_clock, _fence, _databases, _record, _counts
    cdef bytes _watch, _end
    cdef public bytes key
    cdef int _protocol
    cdef uint32_t _tried
    cdef bint _has_record
    cdef public bint is_redis_6, evicts, is_full, may_journal, has_successor, evicts_record
    cdef public bint rewrites_fields
    cdef public int full_checks

    cdef Strings _results(self, bytes reply, record, list selects, missing)
    cdef bytes _storing(self, record, bytes option=*)


cdef bint _has_failed(bytes reply) except -1
cdef list _without(list replies, list places)
