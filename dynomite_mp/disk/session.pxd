# One connection to the store. See session.pyx.
cimport cython

from dynomite_mp.disk.records cimport Records
from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.protocol.frames cimport RequestScan


@cython.final
cdef class Session:
    cdef Records records
    cdef object others
    cdef Buf asked
    cdef Buf answers
    cdef RequestScan scan       # of the first request in `asked`
    cdef list gaps              # offsets in `answers` of replies that are still missing
    cdef readonly int fd
    cdef public int database
    cdef public int protocol
    cdef public bint is_queueing
    cdef public bint is_ending
    cdef public bint has_pending_script
    cdef readonly bint has_more
    cdef readonly size_t served

    cdef bint look_ahead(self, int most) except -1
    cdef int execute(self, const char* p, RequestScan* scan) except -1
