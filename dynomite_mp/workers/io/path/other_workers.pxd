# Declarations of other_workers.pyx: passes requests between io workers.
cimport cython
from dynomite_mp.workers.io.path.answers cimport Answers
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.placing cimport Place
from dynomite_mp.workers.io.path.worker_link cimport WorkerLink
from dynomite_mp.workers.io.path.steps cimport Steps
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport Request


@cython.final
cdef class OtherWorkers:
    cdef DataPath path
    cdef Steps steps
    cdef Owners owners
    cdef Answers answers
    cdef bint is_open

    cdef int send(self, Request* request, const Place* place, const char* p, size_t n) except -1
    cdef int serve(self) except -1
    cdef int expire(self) except -1
    cdef int read_here(self) except -1
    cdef void ring_doorbells(self) noexcept
