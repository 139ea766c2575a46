# Declarations of command_path.pyx: connects the request path to the dispatcher.

cimport cython
from libc.stdint cimport uint64_t

from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.protocol.command_lookup cimport CommandRow
from dynomite_mp.protocol.frames cimport RequestScan
from dynomite_mp.protocol.protocol cimport Protocol
from dynomite_mp.workers.io.path.client_conn cimport ClientConn
from dynomite_mp.workers.io.path.answers cimport Answers
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.source_conn cimport SourceConn
from dynomite_mp.workers.io.path.steps cimport Steps
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport Request


@cython.final
cdef class CommandPath:
    cdef DataPath path
    cdef const Protocol* protocol
    cdef Steps steps
    cdef Owners owners
    cdef Answers answers
    cdef Buf addressed
    cdef set askers                 # the Askers whose requests are in flight
    cdef list prompt_askers         # while a prompt task runs up to its first wait
    cdef dict deferred              # by client: the OwedReplys whose tasks have not started, in order
    cdef uint64_t busy_turn         # up to this turn tasks may wait for the event loop
    cdef public object log          # workers.io.log.service.LogService, in the io worker that has it
    cdef public object dispatcher
    cdef readonly dict plain_scripts
    cdef public bint has_older_nodes
    cdef public bint attends_all

    cdef int handle(self, ClientConn client, const char* p, RequestScan* scan, const CommandRow* row) except -1
    cdef int handle_unknown(self, ClientConn client, const char* p, RequestScan* scan) except -1
    cdef bint is_told(self, ClientConn client) except -1
    cdef object plain_script(self, ClientConn client, const char* p, const RequestScan* scan, const CommandRow* row)
    cdef int route(self, ClientConn client, const char* p, RequestScan* scan, const CommandRow* row) except -1
    cdef int take_verdict(self, ClientConn client, verdict, size_t size) except -1
    cdef int send_instead(self, ClientConn client, verdict) except -1
    cdef int divert_reply(self, ClientConn client, then) except -1
    cdef OwedReply owe(self, ClientConn client, size_t size)
    cdef int start_deferred(self) except -1
    cdef int start_promptly(self, task, give) except -1
    cdef int answer(self, ClientConn client, bytes reply) except -1
    cdef int send_bytes(self, SourceConn source, bytes request, int database) except -1
    cdef int send(self, SourceConn source, const char* p, RequestScan* scan, const CommandRow* row,
                  int database) except -1
    cpdef int follow(self, ClientConn client) except -1
    cpdef object session_of(self, ClientConn client)
    cdef object asked_by(self, const Request* request)
    cpdef bint is_store_slow(self) except -1
    cpdef int make_way(self) except -1


@cython.final
cdef class Asker(SourceConn):
    cdef CommandPath command_path
    cdef bytes request
    cdef int database
    cdef object future
    cdef readonly object asking              # the session for which it asks


@cython.final
cdef class OwedReply:
    cdef CommandPath command_path
    cdef ClientConn client
    cdef Request* request
    cdef object awaited             # the future of a reply that the task needs, or None
    cdef object task                # while it is deferred
    cdef uint64_t position          # in the client's queue
    cdef uint64_t checked           # the requests before this position hold it up no longer
