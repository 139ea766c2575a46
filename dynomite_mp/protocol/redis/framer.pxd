# Only Python code uses the framers; see framer.pyx.
from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.protocol.frames cimport ReplyScan, RequestScan


cdef class RequestFramer:
    cdef Buf buf
    cdef RequestScan scan
    cdef readonly object error
    cdef readonly size_t consumed


cdef class ReplyFramer:
    cdef Buf buf
    cdef ReplyScan scan
    cdef readonly object error
    cdef readonly size_t consumed


# All arguments of a complete request in array form, as bytes.
cdef list array_args(const char* p, const RequestScan* s)
