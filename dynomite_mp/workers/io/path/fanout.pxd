# The face of fanout.pyx: from a request to its targets, and what comes back from them.
cimport cython
from libc.stdint cimport uint16_t, uint64_t

from dynomite_mp.cluster.replicas.past_numbers cimport PastNumbers
from dynomite_mp.proto.command_lookup cimport EFFECT_NONE, CommandRow
from dynomite_mp.proto.protocol cimport Protocol
from dynomite_mp.workers.io.path.admission cimport Admission
from dynomite_mp.workers.io.path.answers cimport Answers
from dynomite_mp.workers.io.path.errands cimport Errands
from dynomite_mp.workers.io.path.leads cimport Leads
from dynomite_mp.workers.io.path.missed_writes cimport MissedWrites
from dynomite_mp.workers.io.path.outcomes cimport Outcomes
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.staleness cimport Staleness
from dynomite_mp.workers.io.path.stamps cimport Stamps
from dynomite_mp.workers.io.path.steps cimport Steps
from dynomite_mp.workers.io.path.store_forms cimport StoreForms
from dynomite_mp.workers.io.path.value_fit cimport ValueFit
from dynomite_mp.workers.io.path.write_order cimport WriteOrder
from dynomite_mp.workers.io.path.write_spread cimport WriteSpread
from dynomite_mp.workers.links.conn cimport Conn
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport Request, Slot
from dynomite_mp.workers.links.target_conn cimport TargetConn


@cython.final
cdef class Fanout:
    cdef DataPath path
    cdef const Protocol* protocol
    cdef Steps steps
    cdef WriteOrder order
    cdef Owners owners
    cdef Answers answers
    cdef Stamps stamps
    cdef Leads leads
    cdef Admission admission
    cdef MissedWrites missed
    cdef Staleness staleness
    cdef Errands errands
    cdef WriteSpread spread
    cdef Outcomes outcomes
    cdef PastNumbers numbers
    cdef ValueFit values
    cdef StoreForms forms
    cdef bint holds_keys            # writes of some key wait (key_holds)
    cdef object connect_on_demand   # preconnect: false, and no request has come yet
    cdef bint reads_remote          # a read that no rack of this datacenter can answer goes to another

    cdef void expect(self, Request* request) noexcept
    cdef size_t describe_unstamped(self, Request* request, char* data) noexcept
    cdef int skip(self, Request* request, int rack, TargetConn conn, const CommandRow* row,
                  const char* p, size_t n) except -1
    cdef int skipped_as(self, Request* request, int rack, bint is_number) except -1
    cdef int skipped(self, Request* request, int rack, bint is_known) except -1
    cdef int says_again(self, Request* request, int rack) except -1
    cdef int stand_in_came(self, Slot* slot, const char* p, size_t n) except -1
    cdef int dispatch(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1
    cdef int read_next(self, Request* request, const CommandRow* row, const char* p, size_t n, bint is_first) except -1
    cdef int to_all_nodes(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1
    cdef int copy_to_racks(self, Request* request, const CommandRow* row, const char* p, size_t n, int primary,
                           bint may_hold) except -1
    cdef int to_each_rack(self, Request* request, const CommandRow* row, const char* p, size_t n,
                          bint may_hold) except -1
    cdef int send_again(self, Request* request, const char* p, size_t n) except -1
    cdef int to_node(self, Request* request, int rack, const CommandRow* row,
                     const char* p, size_t n, bint may_hold) except -1
    cdef bint is_usable(self, Request* request, TargetConn conn, uint16_t code) except -1
    cdef int to_datastore(self, Request* request, int rack, const CommandRow* row,
                          const char* p, size_t n, bint may_hold) except -1
    cdef int refuse_large(self, Request* request, int rack, const char* p, size_t n) except -1
    cdef bint state_allows(self, Request* request) noexcept
    cdef int to_peer(self, Request* request, int node, int rack, const CommandRow* row,
                     const char* p, size_t n, bint may_hold) except -1
    cdef int target_reply(self, Conn target, Slot* slot, const char* p, size_t n, bint is_error) except -1
    cdef int planned_reply(self, Conn target, Slot* slot, const char* p, size_t n) except -1
    cdef int note_reply(self, Request* request, TargetConn conn, Slot* slot, int what,
                        const char* reply, size_t reply_len) except -1
    cdef int target_expired(self, Conn target, Slot* slot, const char* p, size_t n) except -1
    cdef int target_lost(self, Conn target, Slot* slot, const char* p, size_t n) except -1
    cdef int target_silent(self, TargetConn conn) except -1
    cdef bint may_repeat(self, Request* request) noexcept
    cdef int target_changed(self, Conn target) except -1
    cdef void target_sent(self, Conn target, uint64_t waited_ns) noexcept
    cdef void count_reply(self, TargetConn conn, Slot* slot, size_t n, bint is_error) noexcept


cdef inline bint reads_ids(const CommandRow* row) noexcept:
    # It goes to the lead as a write does, for that datastore's cas ids, and changes nothing.
    return row.has_ids and row.effect == EFFECT_NONE
