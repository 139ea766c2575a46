# The types with which leader.py is compiled.
cimport cython
from libc.stdint cimport int64_t

from dynomite_mp.protocol.log.packing cimport pack
from dynomite_mp.protocol.log.records cimport Asked, Request
from dynomite_mp.replication.log.batch cimport Answer, Batch, Unanswered
from dynomite_mp.replication.log.batches cimport Batches
from dynomite_mp.replication.log.environment cimport Environment
from dynomite_mp.replication.log.local_copy cimport LocalCopy
from dynomite_mp.replication.log.outboxes cimport OutboxHistory
from dynomite_mp.replication.log.progress cimport Progress

cdef int AT_ANY, AT_EVERY_DATACENTER, AWAIT, REMOTE, FORGET_MS
cdef object Append, Replies


cdef class Leader:
    cdef public Environment _env
    cdef public LocalCopy _copy
    cdef public Batches _batches
    cdef OutboxHistory _outboxes
    cdef public object _source, _shard, _name, _uncommitted, term, exchange, admission
    cdef public dict _followers, _received, _overtaking
    cdef public tuple in_sync
    cdef list _waiting
    cdef public int64_t _first
    cdef int64_t _majority, _round, _confirmed, _answered, _early
    cdef public double step_ms
    cdef double _forget_ms, _beat_ms, _quorum_ms, _commit_ms
    cdef public bint is_elected, has_quorum, is_leaving, is_unclean, may_repeat, awaits_successor

    cpdef next_job(self)

    @cython.locals(progress=Progress)
    cdef _append(self, Batch batch)

    @cython.locals(request=Request)
    cpdef on_requests(self, sender, message)
    cdef _release(self)

    @cython.locals(progress=Progress)
    cpdef on_ack(self, member, ack)
    cdef _catch_up(self, member, Progress progress)
    cdef _send(self, member, Progress progress, packed)

    @cython.locals(progress=Progress)
    cdef int64_t _keep_from(self) except? -1

    @cython.locals(progress=Progress, held=int64_t)
    cdef _advance(self)
    cdef _commit(self, int64_t seq)
    cdef bint _is_degraded(self) except -1

    @cython.locals(first=Unanswered, level=int)
    cdef _answer(self)

    @cython.locals(progress=Progress)
    cdef list _behind(self, int64_t seq)

    @cython.locals(answer=Answer)
    cdef _reply(self, Unanswered unanswered, bint is_early)
