# The types with which segments.py is compiled.
cimport cython
from libc.stdint cimport int64_t


@cython.final
cdef class Segment:
    cdef public object first, path, ends, damaged
    cdef public int64_t size_bytes

    cpdef index(self)


@cython.final
cdef class SpareSpace:
    cdef object _path, _first
    cdef public bint is_reserved


@cython.final
cdef class SegmentFiles:
    cdef object _directory, _note, _has_noted, _name, _fd, _readable_from
    cdef public object last, was_damaged, before_read
    cdef list _segments
    cdef SpareSpace _spare

    @cython.locals(newest=Segment)
    cdef _append(self, records)
