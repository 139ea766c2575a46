# Declarations of plans.pyx: sends a request to the replicas that its level asks for.
cimport cython

from dynomite_mp.compat.fanout.io.missed_writes cimport MissedWrites
from dynomite_mp.compat.fanout.io.outcomes cimport Outcomes
from dynomite_mp.compat.fanout.io.timestamps cimport Timestamps
from dynomite_mp.compat.fanout.io.state cimport State
from dynomite_mp.protocol.command_lookup cimport CommandRow
from dynomite_mp.workers.io.path.answers cimport Answers
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.targets cimport Targets
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport Request


@cython.final
cdef class Plans:
    cdef DataPath path
    cdef Owners owners
    cdef Answers answers
    cdef Targets targets
    cdef State state
    cdef Timestamps timestamps
    cdef MissedWrites missed
    cdef Outcomes outcomes

    cdef int dispatch(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1
    cdef int read_next(self, Request* request, const CommandRow* row, const char* p, size_t n, bint is_first) except -1
    cdef bint expect(self, Request* request, const char* p, size_t n) except -1
    cdef int to_racks(self, Request* request, int first, const CommandRow* row, const char* p, size_t n,
                      bint may_hold) except -1
