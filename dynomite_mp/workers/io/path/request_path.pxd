# Declarations of request_path.pyx: the orchestrator of an io worker.
from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t

from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.protocol.dnode.header cimport Extension
from dynomite_mp.protocol.command_lookup cimport CommandRow
from dynomite_mp.protocol.frames cimport RequestScan
from dynomite_mp.workers.io.path.budgets cimport Budgets
from dynomite_mp.workers.io.path.client_conn cimport ClientConn
from dynomite_mp.workers.io.path.answers cimport Answers
from dynomite_mp.workers.io.path.command_path cimport CommandPath
from dynomite_mp.workers.io.path.targets cimport Targets
from dynomite_mp.workers.io.path.log_path cimport LogPath
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.peer_questions cimport PeerQuestions
from dynomite_mp.workers.io.path.placing cimport Place, Placing
from dynomite_mp.workers.io.path.worker_link cimport WorkerLink
from dynomite_mp.workers.io.path.other_workers cimport OtherWorkers
from dynomite_mp.workers.io.path.source_conn cimport SourceConn
from dynomite_mp.workers.io.path.steps cimport Steps
from dynomite_mp.workers.io.path.store_forms cimport StoreForms
from dynomite_mp.workers.io.path.write_order cimport WriteOrder
from dynomite_mp.workers.links.conn cimport Conn
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport Request, Slot


cdef class RequestPath(DataPath)


cdef class PathSteps(Steps):
    cdef RequestPath path


cdef class RequestPath(DataPath):
    cdef readonly Owners owners
    cdef readonly Answers answers
    cdef readonly Targets targets
    cdef readonly LogPath log
    cdef readonly OtherWorkers other_workers
    cdef readonly Placing placing
    cdef readonly Budgets budgets
    cdef readonly StoreForms forms
    cdef readonly CommandPath command_path
    cdef PathSteps steps
    cdef WriteOrder order
    cdef readonly PeerQuestions questions
    cdef Buf inline_array
    cdef object on_gossip_text
    cdef readonly int peer_clients  # inbound peer connections open now

    cdef int make_parts(self, uint32_t worker_index, uint32_t worker_count, uint32_t datastore_connections) except -1
    cdef void stop_waiting(self, Conn source) noexcept
    cdef int target_reply(self, Conn target, Slot* slot, const char* p, size_t n, bint is_error) except -1
    cdef int target_expired(self, Conn target, Slot* slot, const char* p, size_t n) except -1
    cdef int target_lost(self, Conn target, Slot* slot, const char* p, size_t n) except -1
    cdef void target_sent(self, Conn target, uint64_t waited_ns) noexcept
    cdef int heard_clock(self, Conn conn, uint64_t clock) except -1
    cdef size_t describe_reply(self, Request* request, char* data) noexcept
    cdef size_t describe_run(self, uint64_t run, char* data) noexcept
    cdef size_t describe_replies(self, uint8_t marks, uint8_t group, uint64_t run, char* data) noexcept
    cdef size_t describe_write(self, Request* request, const char** data) noexcept
    cdef int target_changed(self, Conn target) except -1
    cdef CommandRow* lookup(self, const char* p, RequestScan* scan) noexcept
    cdef int handle(self, Conn conn, const char* p, RequestScan* scan) except -1
    cdef int handle_peer(self, Conn conn, const char* p, RequestScan* scan, bint is_forward,
                         const Extension* extension) except -1
    cdef int forward(self, SourceConn source, const char* p, RequestScan* scan, const CommandRow* row,
                     uint32_t flags) except -1
    cdef Request* admit(self, SourceConn source, const CommandRow* row, size_t size) noexcept
    cdef int send_on(self, Request* request, const CommandRow* row, const Place* place,
                     const char* p, size_t n) except -1
    cdef int split(self, Request* whole, const char* p, RequestScan* scan, const CommandRow* row,
                   uint32_t flags) except -1
    cdef int handle_inline(self, ClientConn client, const char* p, RequestScan* scan) except -1
    cdef int protocol_error(self, Conn conn, uint16_t code) except -1
    cdef void peer_opened(self, Conn conn, int change) noexcept
    cdef int peer_log(self, Conn conn, bytes frame, bint wants_reply) except -1
    cdef int peer_gossip(self, Conn conn, const char* p, size_t n) except -1
    cdef void target_mismatch(self, Conn target) noexcept
    cdef void count_request(self, const CommandRow* row, size_t n) noexcept
    cdef bint awaits_events(self) noexcept
    cdef int before_flush(self) except -1
    cdef int after_flush_turn(self) except -1
    cdef int from_worker(self, WorkerLink link, Request* request, const char* p, size_t n) except -1
