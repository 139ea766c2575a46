# Declarations of steps.pyx: how a part of the request path calls a later part.
from libc.stdint cimport uint32_t

from dynomite_mp.protocol.command_lookup cimport CommandRow
from dynomite_mp.protocol.frames cimport RequestScan
from dynomite_mp.workers.io.path.worker_link cimport WorkerLink
from dynomite_mp.workers.io.path.source_conn cimport SourceConn
from dynomite_mp.workers.links.request cimport Request


cdef enum:
    # Results of handing a request on, in addition to TAKEN, HOLD and REFUSED
    DOWN = 3                        # the target cannot be reached; request.error_code

    # The outcome of a request at one target
    OUT_GOOD = 0                    # it answered
    OUT_ERROR = 1                   # its datastore answered an error
    OUT_UNREACHABLE = 2             # it did not answer, will not, or could not reach its datastore
    OUT_UNSENT = 3                  # the same, and certainly not executed; only of PLAN_TO_PRIMARY


cdef class Steps:
    cdef int read_next(self, Request* request, const CommandRow* row, const char* p, size_t n, bint is_first) except -1
    cdef int from_worker(self, WorkerLink link, Request* request, const char* p, size_t n) except -1
    cdef int begin_anew(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1
    cdef int forward(self, SourceConn source, const char* p, RequestScan* scan, const CommandRow* row,
                     uint32_t flags) except -1
