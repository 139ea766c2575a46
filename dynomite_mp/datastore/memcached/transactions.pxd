# The types with which transactions.py is compiled.
cimport cython
from libc.stdint cimport uint64_t

cdef object Exchange


@cython.final
cdef class Transactions:
    cdef public Py_ssize_t padded_bytes_most
    cdef public object flushes, delayed, ahead_s, writers
    cdef bytes _counter_key, _record_key, _record_key_in_line
    cdef list _add
    cdef uint64_t _count
    cdef object _record, _exclusive

    cdef bytes _put_record(self, record)


cdef _count_in(bytes reply)
