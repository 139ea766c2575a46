# The records that are made for every request. See records.pyx.
cimport cython


@cython.final
@cython.no_gc
cdef class Request:
    cdef readonly object number, protocol, payload, since, timestamp
    cdef readonly int kind, level

    cdef tuple fields(self)


@cython.final
@cython.no_gc
cdef class Asked:
    cdef readonly object sender, origin
    cdef readonly Request request
