# The types with which follower.py is compiled.
cimport cython
from libc.stdint cimport int64_t

from dynomite_mp.protocol.log.unpacking cimport sliced_entry
from dynomite_mp.replication.log.environment cimport Environment
from dynomite_mp.replication.log.local_copy cimport LocalCopy

cdef int64_t APPLY_BYTES, TRIM_MS
cdef object Ack, Entry, AT_ONE, UNLIMITED


@cython.final
cdef class Follower:
    cdef dict __dict__              # the fields that only recovery uses
    cdef public Environment _env
    cdef public LocalCopy _copy
    cdef public object _copier, _source, _name, _hand_over, _unapplied, epoch
    cdef public str leader
    cdef public bint is_matched
    cdef bint _has_kept_origins
    cdef int64_t _received, _round, _commit, _keep_from, _acked_clean, _acked_last, _acked_round
    cdef double _asked_ms, _resumed_ms, _trimmed_ms

    cdef _send(self, message)
    cpdef on_append(self, append)

    @cython.locals(clean=int64_t)
    cpdef next_job(self)
    cdef bint _is_recovering(self) except -1
    cdef list _take_unapplied(self, int64_t most)
    cdef _note_applied(self, list entries)
    cdef _note_commit(self)
