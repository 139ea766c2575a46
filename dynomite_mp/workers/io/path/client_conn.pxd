# Declarations of client_conn.pyx: a client's connection.
cimport cython
from libc.stdint cimport uint64_t

from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.protocol.frames cimport RequestScan
from dynomite_mp.workers.io.path.source_conn cimport SourceConn


@cython.final
cdef class ClientConn(SourceConn):
    cdef RequestScan scan
    cdef bint is_attended           # the dispatcher sees each of its requests
    cdef bint is_anonymous          # it has to log in, and has not
    cdef int database
    cdef uint64_t overlap_tail      # the queue position after the last request that others need not wait for
    cdef bint is_lingering          # write side shut down, input is thrown away
    cdef bint is_muted              # an error was withheld, so no later reply may be sent
    cdef uint64_t linger_until_ns
    cdef Buf notes                  # one per unanswered request, if the protocol rewrites replies
    cdef uint64_t opened_ns
    cdef uint64_t fed_ns
    cdef readonly int last_command  # its id in the command table; 0: none yet
    cdef readonly object session    # None until a command needs one

    cdef bint is_over_limit(self, bint is_whole) except -1
    cdef int handle_in_manner(self) except -1
