# Declarations of answers.pyx: completes requests, and holds sources whose next request must wait.
cimport cython
from libc.stdint cimport uint16_t, uint32_t

from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.protocol.protocol cimport Protocol
from dynomite_mp.workers.io.path.source_conn cimport SourceConn
from dynomite_mp.workers.io.path.write_order cimport WriteOrder
from dynomite_mp.workers.links.conn cimport Conn
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport Request


@cython.final
cdef class Answers:
    cdef DataPath path
    cdef const Protocol* protocol
    cdef WriteOrder order
    cdef Buf scratch                # a reply being made here
    cdef Buf merged                 # the reply of a split request
    cdef int gate                   # see set_gate
    cdef list held                  # SourceConn whose next request waits, oldest first
    cdef bint rerunning
    cdef list worker_links          # WorkerLink by io worker index, None for this one

    cdef int complete(self, Request* request, const char* p, size_t n) except -1
    cdef int fail(self, Request* request, uint16_t code) except -1
    cdef int part_complete(self, Request* part, const char* p, size_t n) except -1
    cdef void refuse_begin(self) noexcept
    cdef int refuse(self, SourceConn source, uint16_t code) except -1
    cdef int answer_scratch(self, SourceConn source) except -1
    cdef int answer(self, SourceConn source, const char* p, size_t n) except -1
    cdef int hold(self, SourceConn source, uint32_t bucket, bint is_order) except -1
    cdef int stop_at_gate(self, SourceConn source) except -1
    cdef int rerun_held(self) except -1
    cdef void stop_waiting(self, Conn conn) noexcept
