"""What another datacenter carries out for this one: requests for keys whose owner here cannot be asked, where this
datacenter has one rack, so that nobody else has them.

    client -> send --ACK_ANY--> replication process --FORWARD, EXTENSION_ERRAND--> a node there, as if its client asked
           replied <------------------------- its reply --------------------------+
    a write comes back by the queue of that datacenter, to the owner, as soon as it is there again

What it is not: an errand goes no further. If nobody there takes it, the request begins anew here, as if there were no
other datacenter: an old value is better than none. Only who has just come back waits a moment for the others, as they
come into sight one after another.
"""

from libc.stdint cimport uint64_t

from dynomite_mp.cluster.route cimport LEVEL_EACH_SAFE_QUORUM, NO_OWNER, PLAN_ONE_READ, PLAN_ONE_WRITE
from dynomite_mp.ipc.message_codec cimport ACK_ANY
from dynomite_mp.proto.command_lookup cimport CONFLICT_OVERWRITE, CommandRow, command_row
from dynomite_mp.proto.verdicts cimport FATE_AWAY, FATE_UNDONE
from dynomite_mp.workers.io.path.codes cimport E_DATASTORE_DOWN, E_PEER_TIMEOUT, E_UNKNOWN, STATE_NORMAL, STATE_STANDBY
from dynomite_mp.workers.io.path.answers cimport Answers
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.staleness cimport Staleness
from dynomite_mp.workers.io.path.steps cimport Steps
from dynomite_mp.workers.links.hooks cimport GROUP_TYPED, HOLD, DataPath
from dynomite_mp.workers.links.peer_out_conn cimport PeerOutConn
from dynomite_mp.workers.links.request cimport ERRAND_BACK, REQUEST_WAITING, Request
from dynomite_mp.workers.links.target_conn cimport TargetConn


cdef enum:
    SIGHT_NS = 2000000000           # so long may a read wait until another datacenter is in sight


cdef class Errands:
    def __cinit__(self, DataPath path, Steps steps, Owners owners, Answers answers, Staleness staleness):
        self.path = path
        self.steps = steps
        self.owners = owners
        self.answers = answers
        self.staleness = staleness
        self.sent = {}
        self.stood_in_for = set()
        self.out_of_sight = set()

    cdef bint may_go(self, const Request* request) noexcept:
        """Whether a request may be one; not if each datacenter has to agree."""
        return (self.owners.table.racks == 1 and self.owners.table.has_remote and self.owners.remote is not None
                and request.level != LEVEL_EACH_SAFE_QUORUM
                and not (request.is_errand or request.is_forwarded or request.is_foreign or request.is_local_only))

    cdef bint may_repeat(self, const Request* request) noexcept:
        """Whether it does no harm to do it here and there."""
        return request.mode <= PLAN_ONE_WRITE and (not request.is_write or request.conflict == CONFLICT_OVERWRITE)

    cdef bint is_wanted(self, const Request* request, bint is_connecting) noexcept:
        """Whether the key's owner here cannot be asked, or lacks what was written while it was away."""
        cdef int node = self.owners.table.owner(self.owners.table.my_rack, request.token)
        cdef TargetConn conn
        cdef bint needs_all = not request.is_write or request.conflict != CONFLICT_OVERWRITE
        if node == NO_OWNER:
            return False
        if node != self.owners.table.local_node:
            conn = self.owners.peer(node, request.token)
            return conn is None or conn.is_silent or (needs_all and (<PeerOutConn>conn).is_behind)
        if self.owners.node_state != STATE_NORMAL and (needs_all or self.owners.node_state == STATE_STANDBY):
            return True
        if self.staleness.is_store_closed or (needs_all and self.staleness.is_catching_up):
            return True
        conn = <TargetConn>self.owners.datastores[request.group * self.owners.datastore_count]
        return (conn is None and not is_connecting) or (conn is not None and conn.is_silent)

    cdef bint goes(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1:
        """Whether a read that has waited is on its way now."""
        return self.may_go(request) and self.is_wanted(request, False) and self.send(request, row, p, n)

    cdef bint may_wait(self, Request* request) noexcept:
        """Whether a read that nobody there has taken is asked once more."""
        if request.is_write or self.is_in_vain or not self.staleness.is_catching_up:
            return False
        self.is_in_vain = self.path.now_ns > max(request.started_ns, self.back_ns) + min(
            <uint64_t>SIGHT_NS, self.path.timeout_ns)
        return not self.is_in_vain

    cdef bint send(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1:
        """False: it stays here."""
        cdef uint64_t number = self.owners.remote.next_id()
        if self.owners.remote.send(request, row, p, n, self.path.now_ns, ACK_ANY) < 0:
            return False
        while self.sent and self.owners.remote.find(next(iter(self.sent))) == NULL:
            del self.sent[next(iter(self.sent))]    # its client has gone
        self.sent[number] = p[:n]
        if request.is_write:
            self.stood_in_for.add(self.owners.table.owner(self.owners.table.my_rack, request.token))
        request.mode = PLAN_ONE_READ                # one reply makes the answer
        request.remote_pending = 1
        request.error_code = E_UNKNOWN if request.is_write else E_PEER_TIMEOUT
        self.path.start_ticking()
        if not self.path.in_turn:
            self.path.want_turn()                   # its end rings the bell
        return True

    cdef int peer_changed(self, PeerOutConn peer) except -1:
        """A node of this rack that is in sight again may only have been cut off, and not know what it lacks; or this
        one was."""
        if self.owners.table.racks > 1 or not self.owners.table.has_remote:
            return 0
        if not peer.is_up:
            self.out_of_sight.add(self.owners.address_of(peer))
            return 0
        if peer.node in self.stood_in_for:
            self.stood_in_for.discard(peer.node)
            peer.tell_behind()
        if self.owners.address_of(peer) in self.out_of_sight:
            self.out_of_sight.discard(self.owners.address_of(peer))
            self.is_in_vain = False
            self.back_ns = self.path.now_ns
            self.steps.told_behind()
        return 0

    cdef void node_ended(self, bytes address) noexcept:
        """It was not cut off."""
        self.out_of_sight.discard(address)

    cdef int replied(self, Request* request, uint64_t number, bint is_good, bytes reply) except -1:
        """The answer to an errand; NO_ERRAND: it was none."""
        cdef bytes data = self.sent.pop(number, None)
        cdef int fate = self.path.protocol.fate_of(reply, len(reply)) if is_good else 0
        if data is None:
            return NO_ERRAND
        request.remote_pending = 0
        if is_good and not (fate & FATE_AWAY and fate & FATE_UNDONE):
            self.is_in_vain = False
            if request.group == GROUP_TYPED:
                reply = self.path.protocol.reshape(request.command, data, reply)
            return self.answers.complete(request, reply, len(reply))
        if request.state == REQUEST_WAITING and self.may_wait(request):
            self.steps.ask_later(request, data, len(data))
            return 0
        request.is_errand = ERRAND_BACK
        self.staleness.forget_racks(request)
        request.leads_tried = 0
        request.is_declined = False
        if self.steps.begin_anew(request, command_row(request.command), data, len(data)) == HOLD:
            self.answers.fail(request, E_DATASTORE_DOWN)
        return 0
