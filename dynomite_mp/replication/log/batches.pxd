# The types with which batches.py is compiled.
cimport cython

from dynomite_mp.datastore.work cimport Executed, Work
from dynomite_mp.protocol.log.records cimport Asked, Request
from dynomite_mp.protocol.log.slices cimport as_writes
from dynomite_mp.replication.log.batch cimport Answer, Batch
from dynomite_mp.replication.log.environment cimport Environment
from dynomite_mp.replication.log.late_writes cimport LaterWrites
from dynomite_mp.replication.log.local_copy cimport LocalCopy
from dynomite_mp.replication.log.overwrites cimport Acknowledgement, Overwrites

cdef int AT_ANY, AT_MAJORITY, BLIND, MERGE, OVERWRITE, MANY_COMMANDS, REPLY_BYTES_KEPT
cdef double SLOW_SHARE
cdef object AT_ONE, AT_QUORUM, BLIND_REPLY, Entry, Transaction


@cython.final
cdef class Batches:
    cdef dict __dict__              # the fields that only recovery uses
    cdef Environment _env
    cdef LocalCopy _copy
    cdef Overwrites _overwrites
    cdef LaterWrites _later
    cdef object _exchange, _term, _executor, _clock_ms
    cdef dict _needs_log
    cdef public object waiting
    cdef public Batch running

    @cython.locals(asked=Asked, work=Work, is_new=bint)
    cdef Asked _take_requests(self, Batch batch, Asked first)
    cdef Work _prepare(self, Request request, now_ms)

    @cython.locals(asked=Asked)
    cdef Asked _pop(self)
    cdef bint _is_recent(self, origin, Request blind) except -1
    cdef bint _is_elsewhere(self, command) except -1
    cdef _add_command(self, Batch batch, Work work, origin, Request request)

    @cython.locals(work=Work)
    cdef bint _add_blind(self, Batch batch, origin, Request request) except -1

    @cython.locals(asked=Asked, work=Work)
    cdef bint _take_results(self, Batch batch, list operations) except -1
    cdef _set_entry(self, Batch batch, list operations, Executed executed, origins)


@cython.locals(work=Work)
cdef bint _has_write_without_keys(list works) except -1
cdef int _level_of(Request request, bint needs_majority) except -1
cdef Acknowledgement _acknowledgement(origin, Request blind)
