# The types with which outboxes.py is compiled.
cimport cython
from libc.stdint cimport int64_t

from dynomite_mp.replication.log.outbox_tokens cimport OutboxTokens


@cython.final
cdef class Outboxes:
    cdef public OutboxTokens tokens
    cdef public int64_t serial
    cdef public list shards


@cython.final
cdef class OutboxHistory:
    cdef object _env, _shard, _since
    cdef public int64_t keep_from
