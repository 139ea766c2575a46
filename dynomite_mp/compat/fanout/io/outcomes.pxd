# Declarations of outcomes.pyx: one outcome per rack, one answer per request.
cimport cython
from dynomite_mp.protocol.protocol cimport Protocol
from dynomite_mp.workers.io.path.answers cimport Answers
from dynomite_mp.workers.io.path.targets cimport Targets
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport Request


@cython.final
cdef class Outcomes:
    cdef DataPath path
    cdef const Protocol* protocol
    cdef Targets targets
    cdef Answers answers

    cdef int outcome(self, Request* request, int rack, int what, const char* reply, size_t reply_len,
                     const char* p, size_t n) except -1
    cdef int one_write_outcome(self, Request* request, int rack, int what, const char* reply, size_t n) except -1
    cdef int every_outcome(self, Request* request, int rack, int what, const char* reply, size_t n) except -1
    cdef int keep_reserve(self, Request* request, const char* reply, size_t n) except -1
    cdef int use_reserve(self, Request* request) except -1
    cdef int quorum_outcome(self, Request* request, int rack, int what, const char* reply, size_t n,
                            const char* p, size_t size) except -1
    cdef int ask_missed(self, Request* request, const char* p, size_t n) except -1
    cdef int decide(self, Request* request, int verdict) except -1
    cdef int remote_verdict(self, Request* request, bint is_good, const char* reply, size_t n) except -1
    cdef int quorum_error(self, Request* request, int verdict) except -1
