# The types with which executor.py is compiled.
cimport cython

from dynomite_mp.datastore.memcached.transactions cimport Transactions
from dynomite_mp.datastore.memcached.writes cimport flags_in, keys_in
from dynomite_mp.datastore.work cimport Executed, Work

cdef object absolute_request, relative_request, text_of, words_in
cdef frozenset WRITES, PROBED, INCREMENTS, LOG_ITEM, HAVE_IDS


@cython.final
cdef class Step:
    cdef public bytes command
    cdef public list words
    cdef public object kind, store
    cdef public bint hides_creation, may_copy, is_probed, repeats_append


@cython.final
cdef class MemcacheExecutor:
    cdef Transactions _transactions
    cdef object _keyspace, _ids

    cdef _add_commands(self, Step step, list commands, now_ms)


cdef bint _is_add(list words) except -1


@cython.locals(flag=bytes)
cdef bint _has_flag(list words, bytes letter) except -1
cdef bint _hides_creation(list words) except -1


@cython.locals(name=bytes)
cdef tuple _writes_of(Step step, bytes reply, bytes probed, now_ms, bint is_new)


@cython.locals(line=bytes, flag=bytes)
cdef list _increment(Step step, kind, effect, item)
