"""Turns a write that a replica has missed under fan-out into a hint, on the ring buffer to the replication process.

A replica misses a write if it is down, unresponsive, over its budget or too late, or if its datastore refuses the write
for now while another one takes it. It is then behind: this node reads elsewhere until the replica has its hints.

With a primary, later writes for a replica that is behind become hints too, so that they keep their order. Under load
such a replica would stay behind for ever. So once it has nearly all hints, writes pause until it has the rest.
"""

from libc.stdint cimport uint64_t

from dynomite_mp.compat.fanout.io.state cimport State
from dynomite_mp.membership.route cimport NO_OWNER
from dynomite_mp.protocol.command_lookup cimport command_row
from dynomite_mp.workers.io.path.codes cimport MS, RACKS_WATCHED
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.peer_out_conn cimport PeerOutConn
from dynomite_mp.workers.links.request cimport Request
from dynomite_mp.workers.links.target_conn cimport TargetConn

cdef enum:
    NEARLY_ALL = 5000               # hints that a replica may still be missing when writes pause for it
    PAUSE_MS = 200


cdef class MissedWrites:
    def __cinit__(self, DataPath path, Owners owners, State state):
        self.path = path
        self.owners = owners
        self.state = state
        self.behind = {}

    cdef int by_target(self, Request* request, TargetConn conn, int kind, const char* p, size_t n) except -1:
        """Store a hint for the replica behind a connection. p[:n] is the write."""
        return self.hint(request, self.owners.address_of(conn), kind, p, n)

    cdef int by_owner(self, Request* request, int rack, int kind, const char* p, size_t n) except -1:
        cdef int node = self.owners.table.owner(rack, request.token)
        return 0 if node == NO_OWNER else self.hint(request, <bytes>self.owners.table.addresses[node], kind, p, n)

    cdef int hint(self, Request* request, bytes node, int kind, const char* p, size_t n) except -1:
        self.state.remote.hint(request, command_row(request.command), kind, node, p, n)
        self.path.slab.add(self.path.cells.missed_writes, 1)
        if node in self.behind:
            self.behind[node] += 1
        elif node != self.owners.table.addresses[self.owners.table.local_node]:
            self.watch(node)
        if not self.path.in_turn:
            self.path.want_turn()                   # the end of a turn rings the doorbell
        return 0

    cdef int note_reply(self, Request* request, int rack, bint is_error, bint is_for_now,
                        const char* p, size_t n) except -1:
        """A replica that refuses a write for now, because it is full or read-only, misses it if another takes it."""
        if is_for_now and rack < RACKS_WATCHED:
            request.refusing_racks |= <uint64_t>1 << rack
        elif is_error and request.is_taken:
            self.path.slab.add(self.path.cells.refused_writes, 1)
        request.is_taken |= not is_error
        for rack in range(RACKS_WATCHED if request.is_taken and request.refusing_racks else 0):
            if request.refusing_racks >> rack & 1:
                request.refusing_racks &= ~(<uint64_t>1 << rack)
                self.by_owner(request, rack, HINT_MISSED, p, n)
        return 0

    cpdef watch(self, bytes node):
        """Count a replica as behind until the replication process says that it has its hints."""
        self.behind[node] = self.behind.get(node, 0) + 1
        self.mark(node, True)
        self.on_behind(node.decode(), self.behind[node])

    cdef int mark(self, bytes node, bint is_behind) except -1:
        for peer in self.owners.peers:
            if peer is not None and self.owners.address_of(peer) == node:
                (<PeerOutConn>peer).is_behind = is_behind
        return 0

    def delivered(self, bytes node, uint64_t number):
        """Note that a replica has the first `number` hints since it fell behind."""
        cdef uint64_t count = self.behind.get(node, 0)
        if count > number:
            if self.state.has_primary and count - number < NEARLY_ALL:
                self.paused_until_ns = self.path.read_clock() + PAUSE_MS * MS
            self.on_behind(node.decode(), count)
        elif count:
            del self.behind[node]
            self.mark(node, False)
            self.paused_until_ns = 0
            self.path.want_turn()

    def ask_again(self):
        """Repeat the questions, in case the replication process has been restarted."""
        for node, number in self.behind.items():
            self.on_behind(node.decode(), number)

    def forget(self):
        """Forget all replicas that are behind, because fan-out has ended."""
        for node, number in list(self.behind.items()):
            self.delivered(node, number)
