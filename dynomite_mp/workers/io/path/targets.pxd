# Declarations of targets.pyx: sends requests to their targets, and handles what comes back.
cimport cython
from libc.stdint cimport uint16_t, uint64_t

from dynomite_mp.protocol.command_lookup cimport CommandRow
from dynomite_mp.protocol.protocol cimport Protocol
from dynomite_mp.workers.io.path.answers cimport Answers
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.steps cimport Steps
from dynomite_mp.workers.io.path.store_forms cimport StoreForms
from dynomite_mp.workers.io.path.value_fit cimport ValueFit
from dynomite_mp.workers.io.path.write_order cimport WriteOrder
from dynomite_mp.workers.links.conn cimport Conn
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport Request, Slot
from dynomite_mp.workers.links.target_conn cimport TargetConn


@cython.final
cdef class Targets:
    cdef DataPath path
    cdef const Protocol* protocol
    cdef Steps steps
    cdef WriteOrder order
    cdef Owners owners
    cdef Answers answers
    cdef ValueFit values
    cdef StoreForms forms
    cdef object connect_on_demand   # preconnect: false, and no request has come yet

    cdef int dispatch(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1
    cdef int to_all_nodes(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1
    cdef int outcome(self, Request* request, int rack, int what, const char* reply, size_t reply_len,
                     const char* p, size_t n) except -1
    cdef int to_node(self, Request* request, int rack, const CommandRow* row,
                     const char* p, size_t n, bint may_hold) except -1
    cdef int unreachable(self, Request* request, TargetConn conn, uint16_t code) except -1
    cdef int to_datastore(self, Request* request, int rack, const CommandRow* row,
                          const char* p, size_t n, bint may_hold) except -1
    cdef int refuse_large(self, Request* request, int rack) except -1
    cdef bint state_allows(self, Request* request) noexcept
    cdef int to_peer(self, Request* request, int node, int rack, const CommandRow* row,
                     const char* p, size_t n, bint may_hold) except -1
    cdef int target_reply(self, Conn target, Slot* slot, const char* p, size_t n, bint is_error) except -1
    cdef int planned_reply(self, Conn target, Slot* slot, const char* p, size_t n) except -1
    cdef int target_expired(self, Conn target, Slot* slot, const char* p, size_t n) except -1
    cdef int target_lost(self, Conn target, Slot* slot, const char* p, size_t n) except -1
    cdef int target_silent(self, TargetConn conn) except -1
    cdef int target_changed(self, Conn target) except -1
    cdef void target_sent(self, Conn target, uint64_t waited_ns) noexcept
    cdef void count_reply(self, TargetConn conn, Slot* slot, size_t n, bint is_error) noexcept


cdef Request* detached(const Request* like) except NULL


cdef inline bint has_way(const Request* request, int racks) noexcept:
    # Whether a read can still go to a rack: one that was not asked, or one that declined it.
    return request.racks_tried < racks or (request.put_off and not request.is_forced)
