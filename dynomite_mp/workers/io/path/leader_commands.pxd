# The face of leader_commands.pyx: what must not happen twice runs at one place, and its effect is sent to the others.
cimport cython
from libc.stdint cimport uint64_t

from dynomite_mp.proto.buffer cimport Buf
from dynomite_mp.proto.command_lookup cimport CommandRow
from dynomite_mp.proto.protocol cimport Protocol
from dynomite_mp.workers.io.path.answers cimport Answers
from dynomite_mp.workers.io.path.errands cimport Errands
from dynomite_mp.workers.io.path.fanout cimport Fanout
from dynomite_mp.workers.io.path.leads cimport Leads
from dynomite_mp.workers.io.path.missed_writes cimport MissedWrites
from dynomite_mp.workers.io.path.outcomes cimport Outcomes
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.shipping cimport Shipping
from dynomite_mp.workers.io.path.staleness cimport Staleness
from dynomite_mp.workers.io.path.stamps cimport Stamps
from dynomite_mp.workers.io.path.unsure_keys cimport UnsureKeys
from dynomite_mp.workers.io.path.write_spread cimport WriteSpread
from dynomite_mp.workers.links.conn cimport Conn
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport Request, Slot
from dynomite_mp.workers.links.target_conn cimport TargetConn


@cython.final
cdef class LaterRequest:
    cdef Request* request           # a counted hold
    cdef bytes data
    cdef tuple buckets              # of write_spread, of one that waits for overwrites


@cython.final
cdef class LeaderCommands:
    cdef DataPath path
    cdef const Protocol* protocol
    cdef Owners owners
    cdef Answers answers
    cdef Stamps stamps
    cdef Leads leads
    cdef UnsureKeys unsure
    cdef MissedWrites missed
    cdef Staleness staleness
    cdef Errands errands
    cdef WriteSpread spread
    cdef Outcomes outcomes
    cdef Fanout fanout
    cdef Shipping shipping
    cdef list later                 # LaterRequest: whoever was asked has declined
    cdef list spreading             # LaterRequest: for these, overwrites of their keys have to reach the other racks
    cdef uint64_t retried_ns
    cdef Buf rewritten
    cdef Buf probes

    cdef int to_lead(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1
    cdef int ask_when_spread(self, Request* request, const char* p, size_t n) except -1
    cdef int ask_spread(self) except -1
    cdef bint has_answers_since(self, Request* request) except -1
    cdef LaterRequest waiting(self, Request* request, const char* p, size_t n)
    cdef int ask_next(self, Request* request, const CommandRow* row, const char* p, size_t n,
                      bint may_hold) except -1
    cdef int ask_later(self, Request* request, const char* p, size_t n) except -1
    cdef int retry_later(self) except -1
    cdef bint may_execute(self, const Request* request) except -1
    cdef int execute_for(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1
    cdef int relay(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1
    cdef int execute(self, Request* request, const CommandRow* row, const char* p, size_t n,
                     bint may_hold) except -1
    cdef int send_probes(self, Request* request, const char* p, size_t n, int count) except -1
    cdef int lead_outcome(self, Request* request, int rack, int what, const char* reply, size_t reply_len,
                          const char* p, size_t n) except -1
    cdef int target_later(self, Conn target, Slot* slot, bytes data, const char* p, size_t n) except -1
    cdef int first_of_term(self, Request* request, const char* p, size_t n) except -1
    cdef int lost_lead(self, Request* request, int lost, const char* p, size_t n) except -1
    cdef int read_again(self, Request* request, int lost, bytes copy) except -1
    cdef int repeat(self, Request* request, int lost, const CommandRow* row, const char* p, size_t n) except -1
    cdef int executed(self, Request* request, int what, const char* reply, size_t reply_len,
                      const char* p, size_t n) except -1
    cdef bint is_refused_for_now(self, int what, const char* reply, size_t n) noexcept
    cdef int refused(self, Request* request, const char* reply, size_t reply_len,
                     const char* p, size_t n) except -1
    cdef bint is_late(self, Request* request) noexcept
    cdef int probed(self, Request* probe, int what, const char* reply, size_t reply_len) except -1
    cdef int settle_journal(self) except -1
    cdef int target_silent(self, TargetConn conn) except -1
    cdef int close_leads(self, TargetConn store) except -1
    cdef int ship(self, Request* request, const char* p, size_t n, const char* reply, size_t reply_len) except -1
    cdef bint is_withheld(self, Request* request, const char* p, size_t n) except -1
