# The types with which applier.py is compiled.
cimport cython

from dynomite_mp.datastore.redis.expectations cimport add_entry, are_expected
from dynomite_mp.datastore.redis.steps cimport steps_of
from dynomite_mp.datastore.redis.transactions cimport Transactions
from dynomite_mp.datastore.work cimport Applied
from dynomite_mp.protocol.log.slices cimport Strings, Writes, as_strings, as_writes

cdef Py_ssize_t PAUSE_EVERY


@cython.final
cdef class Applier:
    cdef Transactions _transactions
    cdef object _rights
    cdef Py_ssize_t _unfinished, _unfinished_bytes
    cdef dict _refused, _is_missing
