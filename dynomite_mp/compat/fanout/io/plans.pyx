"""Sends a request to the replicas that its level asks for.

    plan              targets                       answer (outcomes)
    PLAN_ONE_READ     the owner in this rack        its reply; if it is unreachable, the next rack's
    PLAN_ONE_WRITE    the owner in every rack       this rack's reply; if it is unreachable, another rack's
    PLAN_*QUORUM      the owner in every rack       see compat.fanout.quorum
    any write         also one record for all other datacenters (RemoteSender)

Invariant: a target in another rack never makes a request of this rack wait. Over its budget, it counts as unreachable.
"""

from libc.stdint cimport uint16_t

from dynomite_mp.compat.fanout.io.missed_writes cimport HINT_MISSED, MissedWrites
from dynomite_mp.compat.fanout.io.outcomes cimport Outcomes
from dynomite_mp.compat.fanout.io.timestamps cimport Timestamps
from dynomite_mp.compat.fanout.io.state cimport State
from dynomite_mp.compat.fanout.quorum cimport reply_set_new
from dynomite_mp.ipc.message_codec cimport ACK_ANY, ACK_NONE, ACK_READ, ACK_WRITE
from dynomite_mp.membership.route cimport PLAN_EACH_SAFE_QUORUM, PLAN_ONE_READ, PLAN_ONE_WRITE
from dynomite_mp.protocol.command_lookup cimport ROUTING_RACK_OWNER, CommandRow
from dynomite_mp.workers.io.path.codes cimport E_NO_MEMORY
from dynomite_mp.workers.io.path.steps cimport DOWN, OUT_UNREACHABLE
from dynomite_mp.workers.io.path.targets cimport Targets, has_way
from dynomite_mp.workers.links.hooks cimport HOLD, REFUSED, TAKEN
from dynomite_mp.workers.links.request cimport Request, Tally, request_release


cdef class Plans:
    def __cinit__(self, Targets targets, State state, Timestamps timestamps, MissedWrites missed, Outcomes outcomes):
        self.path = targets.path
        self.owners = targets.owners
        self.answers = targets.answers
        self.targets = targets
        self.state = state
        self.timestamps = timestamps
        self.missed = missed
        self.outcomes = outcomes

    cdef int dispatch(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1:
        """Return TAKEN, REFUSED (it got an error) or HOLD (nothing happened)."""
        request.mode = <unsigned char>self.owners.table.plan(
            request.is_write, request.level, row.routing == ROUTING_RACK_OWNER)
        if request.mode == PLAN_ONE_READ:
            return self.read_next(request, row, p, n, request.parent == NULL)
        if not self.expect(request, p, n):
            return REFUSED
        return self.to_racks(request, 0, row, p, n, request.parent == NULL)

    cdef int read_next(self, Request* request, const CommandRow* row, const char* p, size_t n, bint is_first) except -1:
        """Ask the next rack's owner, this rack's first. If only replicas that are catching up remain, force them."""
        cdef int taken, rack
        while has_way(request, self.owners.table.racks):
            if request.racks_tried >= self.owners.table.racks:
                request.racks_tried, request.is_forced = 0, True
            rack = (self.owners.table.my_rack + request.racks_tried) % self.owners.table.racks
            self.owners.reads_elsewhere += rack != self.owners.table.my_rack
            taken = self.targets.to_node(request, rack, row, p, n, is_first)
            if taken == HOLD:
                return HOLD
            request.racks_tried += 1
            if taken == TAKEN:
                return TAKEN
        if ((self.state.reads_remote or self.owners.table.racks == 1) and self.owners.table.has_remote
                and self.state.fans_out and request.remote_pending == 0
                and not (request.is_forwarded or request.is_errand or request.is_failed_over)):
            request.remote_pending = 1
            if self.state.remote.send(request, row, p, n, self.path.now_ns, ACK_ANY) == 0:
                return TAKEN
            request.remote_pending = 0
        self.answers.fail(request, request.error_code)
        return REFUSED

    cdef bint expect(self, Request* request, const char* p, size_t n) except -1:
        """Prepare a request for an outcome from every rack. Return False if it has been answered with an error."""
        if request.mode != PLAN_ONE_WRITE and request.replies == NULL:
            request.replies = <Tally*>reply_set_new(self.owners.table.racks)
            if request.replies == NULL:
                self.answers.fail(request, E_NO_MEMORY)
                return False
        request.pending = <uint16_t>self.owners.table.racks
        request.own_rack = <uint16_t>self.owners.table.my_rack
        request.remote_pending = <uint16_t>self.owners.table.remote_dcs if request.mode == PLAN_EACH_SAFE_QUORUM else 0
        request.is_owed = request.is_write and self.state.fans_out
        if request.is_owed and request.timestamp == 0:
            self.timestamps.timestamp(request, p, n)
        return True

    cdef int to_racks(self, Request* request, int first, const CommandRow* row, const char* p, size_t n,
                      bint may_hold) except -1:
        """Send a request to the racks from the `first`-th after this one on, and to the other datacenters."""
        cdef int distance, taken, rack, ack
        cdef bint is_awaited = request.remote_pending != 0
        request.refs += 1                           # a target that fails at once may complete it
        try:
            for distance in range(first, self.owners.table.racks):
                rack = (self.owners.table.my_rack + distance) % self.owners.table.racks
                taken = self.targets.to_node(request, rack, row, p, n, distance == 0 and may_hold)
                if taken == HOLD:
                    return HOLD
                if taken == DOWN and self.owners.table.racks == 1 and not request.is_forwarded:
                    return self.answers.fail(request, request.error_code)   # so no replica gets it
                if taken == DOWN:
                    if request.is_owed:
                        self.missed.by_owner(request, rack, HINT_MISSED, p, n)
                    self.outcomes.outcome(request, rack, OUT_UNREACHABLE, NULL, 0, p, n)
            if self.owners.table.has_remote and self.state.fans_out and not request.is_forwarded and (
                    request.is_write or is_awaited):
                ack = ACK_NONE if not is_awaited else ACK_WRITE if request.is_write else ACK_READ
                if self.state.remote.send(request, row, p, n, self.path.now_ns, ack) < 0 and is_awaited:
                    self.outcomes.remote_verdict(request, False, NULL, 0)
            return TAKEN
        finally:
            request_release(request)
