"""The interface through which a part of the request path calls a later part. There is no other way to do so.

    owners -> answers -> store_forms -> targets -> log_path -> command_path

Each part holds references to the earlier parts in this order, and calls them directly. Some work belongs to a later
part, such as sending a read to the next rack. A part requests such work through `Steps`, and request_path implements
the calls.
"""

from dynomite_mp.protocol.command_lookup cimport CommandRow
from dynomite_mp.workers.io.path.worker_link cimport WorkerLink
from dynomite_mp.workers.links.request cimport Request


cdef class Steps:
    cdef int read_next(self, Request* request, const CommandRow* row, const char* p, size_t n, bint is_first) except -1:
        """Send a read to the next rack."""
        raise NotImplementedError

    cdef int from_worker(self, WorkerLink link, Request* request, const char* p, size_t n) except -1:
        """Handle a request that another io worker has read. Return TAKEN, REFUSED or HOLD."""
        raise NotImplementedError

    cdef int begin_anew(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1:
        """Dispatch again a request that was not executed anywhere. Return TAKEN, REFUSED or HOLD."""
        raise NotImplementedError

    cdef int forward(self, SourceConn source, const char* p, RequestScan* scan, const CommandRow* row,
                     uint32_t flags) except -1:
        """Route a complete request to the owners of its keys."""
        raise NotImplementedError
