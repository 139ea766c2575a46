# The types with which peers.py is compiled.
cimport cython


@cython.final
cdef class Peers:
    cdef dict __dict__              # the fields that only heartbeats use
    cdef str _me
    cdef public dict all, routes, suspects
    cdef public set probers

    cpdef bint is_current(self, str member) except -1
