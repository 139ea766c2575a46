# The types with which coordinator.py is compiled.
cimport cython

from dynomite_mp.protocol.log.slices cimport Strings, as_strings
from dynomite_mp.protocol.log.unpacking cimport strings_in
from dynomite_mp.replication.log.environment cimport Environment
from dynomite_mp.replication.log.outbox cimport Outbox
from dynomite_mp.replication.log.outboxes cimport Outboxes
from dynomite_mp.replication.log.stream cimport Pending, Stream

cdef int AT_ANY, AT_EVERY_DATACENTER, BLIND, READ, WRITE, RUN_MOST


@cython.final
cdef class Coordinator:
    cdef Environment _env
    cdef Outboxes _outboxes
    cdef public Stream _stream
    cdef public Outbox outbox
    cdef Pending _open
    cdef public object shard, forwarding, last_written, in_sync, given_up
    cdef object _host, _after, _statuses, _commands, _status, _since, _term, _leaderless_ms, _unmerged_at
    cdef object _last_leader
    cdef bint _is_remote, _is_sole_elsewhere, _is_filling, _has_empty_leader, _misses_keys

    cpdef bint can_send(self) except -1
    cdef bint _is_held(self) except -1
    cpdef submit_all(self, list askers, Strings commands, bint is_write, int level, protocol)

    @cython.locals(start=Py_ssize_t, end=Py_ssize_t, joined_end=Py_ssize_t, may_join=cython.bint, pending=Pending)
    cdef _queue(self, list askers, Strings commands, int kind, int level, protocol)
    cdef Py_ssize_t _take_blind(self, list askers, Strings commands) except -1

    @cython.locals(may_fail_back=cython.bint, pending=Pending)
    cpdef flush(self)
    cdef _reply_all(self, Pending pending, reply)

    @cython.locals(stream=Stream)
    cpdef on_replies(self, sender, message)
    cpdef _done(self, Pending pending, reply)
    cdef _set_in_sync(self, members)

    @cython.locals(pending=Pending)
    cpdef tick(self)


cdef bint _can_commit(leader, int level) except -1
