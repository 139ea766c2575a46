# The types with which executor.py is compiled.
cimport cython


@cython.final
cdef class Step:
    cdef public object command, words, kind
