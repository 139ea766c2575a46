"""Which replicas missed a write: each of them becomes one record on the ring to the replication process.

What it is: a replica that is down, over its budget, lost, silent, too late, or says that it did not ask its datastore
has missed the write, or may have; one whose datastore answered an error, while another replica's did not, has refused
it.

    missed --HINT, once per replica LANE_WATCH--> replication process
                reads of that replica go elsewhere
           <--LANE_EMPTY, when it has all of them

What it is not: it keeps no record and brings none; the replication process does.

Invariants: at most one record a replica and write; reads and writes that have one replica only leave none.
"""

from libc.stdint cimport uint64_t

from dynomite_mp.cluster.route cimport NO_OWNER
from dynomite_mp.ipc.message_codec cimport COPY_LARGE, COPY_REFUSED
from dynomite_mp.proto.command_lookup cimport command_row
from dynomite_mp.workers.io.path.codes cimport RACKS_WATCHED
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.unsure_keys cimport UnsureKeys
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.peer_out_conn cimport PeerOutConn
from dynomite_mp.workers.links.request cimport UNFIT_SIZE, Request
from dynomite_mp.workers.links.target_conn cimport TargetConn

cdef enum:
    UNAWARE_NS = 2000000000         # by then others have told it (workers.replication.cut_links)
    AWAITED_NS = 1000000000


cdef class MissedWrites:
    def __cinit__(self, DataPath path, Owners owners, UnsureKeys unsure):
        self.path = path
        self.owners = owners
        self.unsure = unsure
        self.behind = {}
        self.behind_since = {}
        self.missed_ns = {}

    cdef int by_target(self, Request* request, TargetConn conn, int kind, const char* p, size_t n) except -1:
        """The replica behind a connection; p[:n] is the request."""
        return self.hint(request, self.owners.address_of(conn), kind, p, n)

    cdef int by_owner(self, Request* request, int rack, int kind, const char* p, size_t n) except -1:
        cdef int node = self.owners.table.owner(rack, request.token)
        if node == NO_OWNER:
            return 0
        return self.hint(request, <bytes>self.owners.table.addresses[node], kind, p, n)

    cdef int hint(self, Request* request, bytes node, int kind, const char* p, size_t n) except -1:
        if kind == HINT_REFUSED and node is self.owners.table.addresses[self.owners.table.local_node]:
            # The own copy is mended from the others.
            self.unsure.copy_keys(request, p, n, COPY_LARGE if request.unfit == UNFIT_SIZE else COPY_REFUSED)
        elif kind != HINT_REFUSED or request.unfit == UNFIT_SIZE or not self.unsure.publishes_to(request, node, p, n):
            self.owners.remote.hint(request, command_row(request.command), kind, node, p, n)
            self.note_behind(node)
        self.path.slab.add(self.path.cells.refused_writes if kind == HINT_REFUSED else self.path.cells.missed_writes, 1)
        if not self.path.in_turn:
            self.path.want_turn()                   # its end rings the bell
        return 0

    cdef int note_behind(self, bytes node) except -1:
        """From now on this coordinator reads elsewhere, until the replica has what it missed. This node's own copy is
        not meant: it knows by itself when its datastore was away."""
        cdef bint is_known = node in self.behind
        if node == self.owners.table.addresses[self.owners.table.local_node]:
            return 0
        self.behind[node] = self.behind.get(node, 0) + 1
        self.missed_ns[node] = self.path.now_ns
        if not is_known:
            self.behind_since[node] = self.path.now_ns
            self.may_be_unaware()
            self.mark_behind(node, True)
            self.watch_lane(node, 1)
        return 0

    cdef void may_be_unaware(self) noexcept:
        """A replica has begun to miss writes, or has become silent while it owes the reply to one."""
        self.unaware_until_ns = self.path.now_ns + UNAWARE_NS

    cdef bint awaits_lane(self) noexcept:
        """Whether a request waits until its lead has what it missed: that would count on from less. Not for long."""
        self.awaited_ns = self.awaited_ns or self.path.now_ns
        if self.path.now_ns > self.awaited_ns + AWAITED_NS:
            return False
        self.may_be_unaware()
        return True

    cdef int watch_lane(self, bytes node, uint64_t number) except -1:
        if self.on_behind is not None:
            self.on_behind(node.decode(), number)
        return 0

    def mark_behind(self, bytes node, bint is_behind):
        cdef PeerOutConn peer
        for item in self.owners.peers:
            if item is not None:
                peer = <PeerOutConn>item
                if self.owners.address_of(peer) == node:
                    peer.is_behind = is_behind
                    peer.behind_ns = self.path.now_ns

    cdef int refused_for_now(self, Request* request, int rack, const char* p, size_t n) except -1:
        """Its datastore takes no writes, though it answers: it is told, and reads go elsewhere."""
        cdef PeerOutConn peer
        cdef int owner = self.owners.table.owner(rack, request.token)
        cdef bytes node
        cdef bint is_known
        if owner == NO_OWNER:
            return 0
        node = <bytes>self.owners.table.addresses[owner]
        is_known = node in self.behind
        self.by_owner(request, rack, HINT_MISSED, p, n)
        if owner == self.owners.table.local_node:
            self.unsure.leads.gives_up()
            if self.on_own_missed is not None:
                self.on_own_missed()
            return 0
        if is_known:
            return 0
        for item in self.owners.peers:
            if item is not None:
                peer = <PeerOutConn>item
                if peer.is_up and not peer.is_silent and self.owners.address_of(peer) == node:
                    peer.tell_behind()
        return 0

    def lane_empty(self, bytes node, uint64_t number):
        """The replica has all writes that it was known to have missed when that was their number."""
        cdef uint64_t now = self.behind.get(node, 0)
        if now > number:
            self.watch_lane(node, now)
        elif now:
            del self.behind[node], self.behind_since[node], self.missed_ns[node]
            self.mark_behind(node, False)
            self.lanes_are_slow = False
            self.awaited_ns = 0

    def ask_again(self):
        """Now and then, for questions that a replication process did not live to answer."""
        for node, number in self.behind.items():
            self.watch_lane(node, number)

    def set_on_behind(self, on_behind, on_own_missed=None):
        self.on_behind, self.on_own_missed = on_behind, on_own_missed

    cdef int one_good(self, Request* request, const char* p, size_t n) except -1:
        """A replica has taken the write: those that refused it before differ from it."""
        cdef int rack
        cdef uint64_t refused = request.refused_racks
        request.is_taken = True
        if refused == 0:
            return 0
        request.refused_racks = 0
        for rack in range(RACKS_WATCHED):
            if (refused >> rack) & 1:
                if request.missed_racks >> rack & 1:
                    self.refused_for_now(request, rack, p, n)
                else:
                    self.by_owner(request, rack, HINT_REFUSED, p, n)
        return 0

    cdef int one_refused(self, Request* request, int rack, bint is_for_now, const char* p, size_t n) except -1:
        """A replica's datastore answered an error; only when another one takes the write do they differ. `is_for_now`:
        it is full, read-only or the like, and gets the write when that is over."""
        if request.is_taken and is_for_now:
            return self.refused_for_now(request, rack, p, n)
        if request.is_taken:
            return self.by_owner(request, rack, HINT_REFUSED, p, n)
        if rack < RACKS_WATCHED:
            request.refused_racks |= <uint64_t>1 << rack
            request.missed_racks |= <uint64_t>is_for_now << rack
        return 0
