# Declarations of primary.pyx: one order for a key's requests during a rolling upgrade.
cimport cython
from libc.stdint cimport uint32_t

from dynomite_mp.compat.fanout.io.plans cimport Plans
from dynomite_mp.compat.fanout.io.predecessors cimport Predecessors
from dynomite_mp.compat.fanout.io.state cimport State
from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.protocol.command_lookup cimport CommandRow
from dynomite_mp.protocol.frames cimport RequestScan
from dynomite_mp.protocol.protocol cimport Protocol
from dynomite_mp.workers.io.path.answers cimport Answers
from dynomite_mp.workers.io.path.targets cimport Targets
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.steps cimport Steps
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport Request


@cython.final
cdef class Primary:
    cdef DataPath path
    cdef const Protocol* protocol
    cdef Steps steps
    cdef Owners owners
    cdef State state
    cdef Answers answers
    cdef Plans plans
    cdef Targets targets
    cdef Buf written
    cdef readonly Predecessors predecessors
    cdef readonly dict ranks        # by address; a node that is missing is never the primary

    cdef int rack_of(self, uint32_t token) except -2
    cdef bint is_here(self, uint32_t token) except -1
    cdef bint may_lead(self, const char* p, RequestScan* scan, const CommandRow* row) except -1
    cdef int dispatch(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1
    cdef int outcome(self, Request* request, int what, const char* reply, size_t reply_len,
                     const char* p, size_t n) except -1
    cdef bytes effect_of(self, Request* request, const char* p, size_t n, const char* reply, size_t reply_len)
    cdef int replicate(self, Request* request, const char* p, size_t n, const char* reply, size_t reply_len) except -1
    cdef int tick(self) except -1
