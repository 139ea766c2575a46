# The types with which local_copy.py is compiled.
cimport cython
from libc.stdint cimport int64_t

from dynomite_mp.protocol.log.packing cimport with_checksum
from dynomite_mp.protocol.log.slices cimport Strings
from dynomite_mp.replication.log.entry_log cimport EntryLog, may_write_any_key, overwrites_in

cdef object LEADER, AHEAD, LOST


@cython.final
cdef class LocalCopy:
    cdef dict __dict__              # the fields that only recovery uses
    cdef public EntryLog log
    cdef public object datastore, partial, missing, ballot, contents, cluster, clock_ms, expired_ms, _remains, ahead
    cdef public dict dirty, origins
    cdef public set unconfirmed
    cdef public list unlogged, carried
    cdef public int64_t commit
    cdef public bint has_moved_keys
    cdef Py_ssize_t _origins_most

    cpdef bytes record(self, term, int64_t seq, journal, origins, dirty=*, overwrites=*)
    cdef bytes _record(self, term, int64_t seq, journal, contents, dirty, origins, overwrites=*)

    @cython.locals(delta=dict)
    cpdef dict origins_with(self, deltas)


cdef _stored(dirty)
