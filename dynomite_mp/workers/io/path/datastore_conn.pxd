# The face of datastore_conn.pyx: a connection to the datastore.
cimport cython
from libc.stdint cimport uint64_t

from dynomite_mp.proto.frames cimport ReplyScan
from dynomite_mp.workers.links.target_conn cimport TargetConn


@cython.final
cdef class DatastoreConn(TargetConn):
    cdef readonly int group
    cdef readonly int index
    cdef ReplyScan scan
    cdef public bint has_databases  # as many as the node offers
    cdef int database               # that is selected behind what is queued
    cdef bytes refusal              # the first among the parts before the request whose reply is next
    cdef list gates                 # (position of a slot, bytes_out at its begin, whom to ask), the oldest first
    cdef bint is_asking             # about the first of them
    cdef bint is_early              # a reply has come to a request of which a part has not left yet
    cdef uint64_t joined_tail       # position behind the last request that may be joined
    cdef ssize_t joined_bytes       # of it and those that it is joined to; 0: there has been none

    cdef void join(self) noexcept
    cdef int release(self) except -1
    cdef bint breaks_off(self, const char* p, size_t n) except -1
    cdef int shut_gate(self, ask) except -1
    cdef bint gathers(self) noexcept
    cdef bint owes_line(self) noexcept
