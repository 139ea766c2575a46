# The face of errands.pyx: what another datacenter carries out for this one.
cimport cython
from libc.stdint cimport uint64_t

from dynomite_mp.proto.command_lookup cimport CommandRow
from dynomite_mp.workers.io.path.answers cimport Answers
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.staleness cimport Staleness
from dynomite_mp.workers.io.path.steps cimport Steps
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.peer_out_conn cimport PeerOutConn
from dynomite_mp.workers.links.request cimport Request

cdef enum:
    NO_ERRAND = 1


@cython.final
cdef class Errands:
    cdef DataPath path
    cdef Steps steps
    cdef Owners owners
    cdef Answers answers
    cdef Staleness staleness
    cdef dict sent                  # their bytes, by the id that the reply names; the oldest first
    cdef set stood_in_for           # nodes of this rack whose keys were written elsewhere
    cdef set out_of_sight           # addresses of nodes of this rack that were lost, and may be there
    cdef uint64_t back_ns           # when one of them came into sight again
    cdef bint is_in_vain            # a read has waited until other datacenters were in sight, and they were not

    cdef bint may_go(self, const Request* request) noexcept
    cdef bint may_repeat(self, const Request* request) noexcept
    cdef bint is_wanted(self, const Request* request, bint is_connecting) noexcept
    cdef bint goes(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1
    cdef bint may_wait(self, Request* request) noexcept
    cdef bint send(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1
    cdef int peer_changed(self, PeerOutConn peer) except -1
    cdef void node_ended(self, bytes address) noexcept
    cdef int replied(self, Request* request, uint64_t number, bint is_good, bytes reply) except -1
