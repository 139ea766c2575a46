# Declarations of datastore_conn.pyx: a connection to the datastore.
cimport cython
from libc.stdint cimport uint64_t

from dynomite_mp.protocol.frames cimport ReplyScan
from dynomite_mp.workers.links.target_conn cimport TargetConn


@cython.final
cdef class DatastoreConn(TargetConn):
    cdef readonly int group
    cdef readonly int index
    cdef ReplyScan scan
    cdef public bint has_databases  # the datastore has as many databases as the node offers
    cdef int database               # the database that is selected after all queued requests
    cdef list part_replies          # of memcached: the replies to the parts of the request whose reply is next
    cdef bytes refusal              # the first error among the parts of the request whose reply is next
    cdef list gates                 # SendGates, the oldest first
    cdef bint is_asking             # the callback of the first gate has been called
    cdef bint is_early              # a reply has come to a request that is not completely sent
    cdef uint64_t joined_tail       # position behind the last request that may be joined
    cdef ssize_t joined_bytes       # size of that request and those joined to it; 0: none so far

    cdef void join(self) noexcept
    cdef int release(self) except -1
    cdef bint breaks_off(self, const char* p, size_t n) except -1
    cdef int shut_gate(self, ask) except -1
    cdef bint gathers(self) noexcept
    cdef bint owes_line(self) noexcept
