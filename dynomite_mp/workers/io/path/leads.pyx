"""Which node leads a key, as far as this one can see: the commands that must not happen twice run there.

What it is: cluster.leader says which rack is the best; here stands which of the nodes are in sight, have said that they
lead, or were lost. A node leads while most racks see it, and stops once it may have been out of their sight.

    the others come back into sight, a stop of this process or its datastore --> stalled_ns: it leads when they agree
    a leading node is lost --> a new term: the first effects of another lead say what it had before

What it is not: it executes nothing (leader_commands), and does not ask the others whether this node may lead (the
replication process does).
"""

from libc.stdint cimport uint32_t, uint64_t

from dynomite_mp.cluster.leader cimport NO_LEAD
from dynomite_mp.cluster.route cimport NO_OWNER
from dynomite_mp.workers.io.path.codes cimport STATE_NORMAL
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.peer_out_conn cimport PeerOutConn
from dynomite_mp.workers.links.request cimport slots_len
from dynomite_mp.workers.links.target_conn cimport TargetConn

from dynomite_mp.enums import Lead

cdef enum:
    LOSS_NS = 5000000000            # connections to one node end one after another within that
    GIVE_UP_NS = 300000000          # so long others may lead, and have writes for this node then
    TELL_EVERY_NS = 20000000        # of doubts

cdef uint64_t ASKS = Lead.ASKS


cdef class Leads:
    def __cinit__(self, DataPath path, Owners owners):
        self.path = path
        self.owners = owners
        self.doubted = set()
        self.apart = set()

    cdef void stops_leading(self, TargetConn conn) noexcept:
        """A node is gone or silent: others lead its keys, and do not know what it had told to whom."""
        cdef PeerOutConn peer = <PeerOutConn>conn
        cdef int rack = self.owners.table.rack_of(peer.node)
        cdef bint has_led = peer.is_leading and rack != self.owners.table.my_rack  # else it has no key of this node
        peer.is_leading = False
        if has_led:
            if self.path.now_ns - self.term_began_ns > TERM_NS:
                self.lost_racks = 0
            self.lost_racks |= <uint64_t>1 << (rack & 63)
            self.term += 1
            self.term_began_ns = self.path.now_ns
        self.apart.add(self.owners.address_of(conn))
        self.was_alone = self.was_alone or not self.sees_most()
        if not self.was_alone:
            if self.path.now_ns - self.lost_ns > LOSS_NS:
                self.loss_began_ns = self.path.now_ns
            self.lost_ns = self.path.now_ns
        if has_led and self.owners.table.leads.racks > 2:
            self.doubted.add(self.owners.address_of(conn))

    cdef bint all_can_lead(self, uint32_t token, bint is_any_write) except -1:
        """Whether every owner of the key that can be seen knows what a lead is, and the effects that it sends;
        `is_any_write`: also of writes that it could execute by itself."""
        cdef int rack, node
        cdef PeerOutConn conn
        if self.has_far_c_nodes:
            return False
        for rack in range(self.owners.table.racks):
            node = self.owners.table.owner(rack, token)
            if node != self.owners.table.local_node and node != NO_OWNER:
                conn = self.owners.peer(node, token)
                if conn is not None and (not conn.is_ours or conn.cipher is not None
                                         or (is_any_write and not conn.orders_writes)):
                    return False
        return True

    cdef uint32_t lead_key(self, uint32_t token) noexcept:
        """What all nodes choose a token's lead by."""
        return token if self.has_token_leads else self.owners.table.domain(token)

    cdef uint64_t not_leading(self, uint32_t token) noexcept:
        """Racks whose owner of a token has not said that it leads, or is silent."""
        cdef int rack, node
        cdef PeerOutConn conn
        cdef uint64_t found = 0
        for rack in range(self.owners.table.leads.racks):
            node = self.owners.table.owner(rack, token)
            if node == self.owners.table.local_node or node == NO_OWNER:
                continue
            conn = self.owners.peer(node, token)
            if conn is None or conn.is_silent or not conn.is_leading:
                found |= <uint64_t>1 << rack
        return found

    cdef int watch_leads(self) except -1:
        """At every tick. What a lead owes may wait for other nodes, so that says nothing of it; its other connection
        does, on which it is asked when nothing else is."""
        cdef PeerOutConn conn, other
        cdef int at
        if self.doubted and self.on_doubt is not None and self.path.now_ns - self.doubts_told_ns > TELL_EVERY_NS:
            self.doubts_told_ns = self.path.now_ns
            for address in self.doubted:
                self.on_doubt(address.decode())
        for at in range(len(self.owners.lead_peers)):
            if self.owners.lead_peers[at] is None:
                continue
            conn = <PeerOutConn>self.owners.lead_peers[at]
            conn.expire(self.owners.peer_timeout_ns)
            other = <PeerOutConn>self.owners.peers[at]
            if other is not None and slots_len(&other.slots) == 0 and conn.has_paused(self.owners.peer_silence_ns // 5):
                other.probe_now_and_then()
        return 0

    cdef bint sees_most(self) noexcept:
        """Whether the racks in sight, this one among them, are most of the datacenter's; of two halves neither is. Of a
        rack all nodes have to be in sight that own keys of this one: each is the other side for these."""
        cdef int rack
        cdef int count = 1
        for rack in range(self.owners.table.leads.racks):
            count += rack != self.owners.table.my_rack and self.sees_rack(rack)
        return 2 * count > self.owners.table.leads.racks

    cdef bint sees_rack(self, int rack) noexcept:
        cdef int node
        for node in self.owners.table.sharing[rack]:
            if node != self.owners.table.local_node and not self.is_in_sight(node):
                return False
        return len(self.owners.table.sharing[rack]) > 0

    cdef bint sees_owners(self, uint32_t token) noexcept:
        cdef int rack, node
        for rack in range(self.owners.table.racks):
            node = self.owners.table.owner(rack, token)
            if node != NO_OWNER and node != self.owners.table.local_node and not self.is_in_sight(node):
                return False
        return True

    cdef bint is_in_sight(self, int node) noexcept:
        """A node of which any connection is silent is not: others may have had nothing to say."""
        cdef int at
        cdef bint found = False
        for at in range(node * self.owners.peer_count, (node + 1) * self.owners.peer_count):
            if self.owners.peers[at] is not None:
                if (<PeerOutConn>self.owners.peers[at]).is_silent:
                    return False
                found = True
        return found

    cdef bint was_cut_off(self) noexcept:
        """Whether the others have just come back into sight: what they wrote meanwhile is missing here, so this node
        leads when they agree."""
        return self.was_alone and self.sees_most() and self.meets_others()

    cdef void was_behind(self, uint64_t since_ns) noexcept:
        """It may not have seen that, as nothing was in flight; or it has seen most, and others were cut off."""
        if self.loss_began_ns == 0 or since_ns + 2 * self.owners.peer_silence_ns < self.loss_began_ns:
            self.path.stalled_ns = self.path.now_ns

    cdef void gives_up(self) noexcept:
        """The own datastore takes no writes now: others are to lead, until this node has what it missed."""
        if self.leads_now():
            self.gave_up_ns = self.path.stalled_ns = self.path.now_ns

    cdef bint meets_others(self) noexcept:
        """False when none of them can have led meanwhile."""
        if not self.was_alone:
            return False
        self.was_alone = False
        for nodes in self.owners.table.sharing:
            for node in nodes:
                if self.owners.table.addresses[node] in self.apart:
                    self.apart.clear()
                    self.path.stalled_ns = self.path.now_ns
                    return True
        return False

    cdef bint leads_now(self) noexcept:
        return (self.is_leading and self.owners.node_state == STATE_NORMAL and not self.was_cut_off()
                and self.path.stalled_ns < self.leading_since_ns)

    cdef bint may_lead(self, uint32_t token) except -1:
        """Whether this node is the best one that leads now."""
        cdef int rack = self.owners.table.my_rack
        cdef int other, node
        cdef uint32_t key = self.lead_key(token)
        cdef PeerOutConn conn
        if self.owners.table.racks == 1:
            return True
        if not self.leads_now():
            return False
        for other in range(self.owners.table.leads.racks):
            if other == rack or not self.owners.table.leads.is_better(key, other, rack):
                continue
            node = self.owners.table.owner(other, token)
            if node == NO_OWNER:
                continue
            if self.doubted and not self.was_alone and self.owners.table.addresses[node] in self.doubted:
                return False
            conn = self.owners.peer(node, token)
            if conn is None or conn.is_silent or not conn.is_leading:
                continue
            conn.probe_now_and_then()               # should it have stopped, its silence will show it
            return False
        return True

    cdef bint may_publish(self, uint32_t token) except -1:
        """Whether this node leads a key now, and all its owners take the value that it publishes."""
        return self.may_lead(token) and self.all_can_lead(token, True)

    cdef bint is_led_anew(self, uint32_t token) noexcept:
        """Whether another node led a token a moment ago. If more than one rack is left, what that told last may have
        reached only some of them."""
        cdef uint32_t key = self.lead_key(token)
        cdef int rack
        cdef bint has_led = False
        cdef bint has_others = False
        for rack in range(self.owners.table.leads.racks):
            if rack == self.owners.table.my_rack:
                continue
            if self.lost_racks >> rack & 1:
                has_led = has_led or self.owners.table.leads.is_better(key, rack, self.owners.table.my_rack)
            else:
                has_others = True
        return has_led and has_others

    cdef int next_lead(self, uint32_t token, int lost) except -2:
        """The rack whose owner stands in for that of a lost one, NO_LEAD when there is none."""
        cdef uint64_t without = <uint64_t>1 << lost
        cdef int rack, node
        while True:
            rack = self.owners.table.leads.best(self.lead_key(token), without)
            if rack == NO_LEAD:
                return rack
            node = self.owners.table.owner(rack, token)
            if node == self.owners.table.local_node or (
                    node != NO_OWNER and self.owners.peer(node, token) is not None):
                return rack
            without |= <uint64_t>1 << rack

    cdef bint comes_back(self, TargetConn conn) except -1:
        """Whether a node comes into sight that may have led, and written, while this one saw too few others."""
        cdef bytes address
        if not self.was_alone or not conn.is_up:
            return False
        address = self.owners.address_of(conn)
        return address in self.apart and self.shares_keys(address)

    cdef int peer_changed(self, TargetConn conn) except -1:
        """A connection to another node is up, or lost."""
        cdef PeerOutConn peer
        if not self.was_alone and conn.is_up:
            self.apart.discard(self.owners.address_of(conn))
        self.has_token_leads = False
        for item in self.owners.peers:
            if item is not None:
                peer = <PeerOutConn>item
                self.has_token_leads = self.has_token_leads or (peer.is_ours and not peer.orders_writes)
        return 0

    def set_leading(self, bytes address, uint64_t is_leading):
        """A node begins to lead, or stops; False when it is another one to which no connection is up, or this
        one has stood still since can_lead() gave `is_leading`: others may lead by now."""
        cdef PeerOutConn conn
        found = False
        if address not in self.owners.table.addresses:
            self.doubted.discard(address)
            return False
        node = self.owners.table.addresses.index(address)
        if node == self.owners.table.local_node:
            self.path.read_clock()
            self.is_leading = is_leading == self.path.stalled_ns
            self.leading_since_ns = self.path.now_ns
            return self.is_leading or not is_leading
        for item in self.owners.peers_at(node):
            if item is not None:
                conn = <PeerOutConn>item
                conn.is_leading = is_leading != 0
                conn.is_asking = is_leading == ASKS
                found = True
        if found or not is_leading:                 # else it would lead without this node's knowing it
            self.doubted.discard(address)
        return found

    def node_ended(self, bytes address):
        self.apart.discard(address)

    def set_on_doubt(self, on_doubt):
        self.on_doubt = on_doubt

    def can_lead(self):
        """Since when this worker can execute commands; it, or its datastore, had been stopped until then. 0: not now"""
        self.path.read_clock()
        if self.was_cut_off() or self.path.stalled_ns >= self.leading_since_ns:
            self.is_leading = False
        for store in self.owners.datastores:
            if store is not None and (<TargetConn>store).is_silent:
                return 0
        if self.owners.node_state != STATE_NORMAL or self.owners.datastores[0] is None or (
                self.path.now_ns - self.gave_up_ns < GIVE_UP_NS):
            return 0
        return self.path.stalled_ns

    cdef bint sees_any(self) noexcept:
        """Whether a node of another rack is in sight that has keys of this one."""
        cdef int rack
        for rack in range(self.owners.table.racks):
            if rack != self.owners.table.my_rack:
                for node in self.owners.table.sharing[rack]:
                    if self.is_in_sight(node):
                        return True
        return False

    cdef bint sees_lead(self) noexcept:
        """Whether another node leads keys that this one has too. Of two that ask to lead neither waits."""
        cdef PeerOutConn conn
        cdef int node
        for nodes in self.owners.table.sharing:
            for node in nodes:
                for item in self.owners.peers_at(node):
                    if item is not None:
                        conn = <PeerOutConn>item
                        if conn.is_leading and not conn.is_asking and not conn.is_silent:
                            return True
        return False

    cdef bint has_lead(self, bytes address) except -1:
        """Whether a node leads as far as this one knows; of itself the replication process knows."""
        cdef int node
        if address not in self.owners.table.addresses or (
                address == self.owners.table.addresses[self.owners.table.local_node]):
            return True
        node = self.owners.table.addresses.index(address)
        for item in self.owners.peers_at(node):
            if item is not None and not (<PeerOutConn>item).is_leading:
                return False
        return True

    cdef bint shares_keys(self, bytes address) except -1:
        """Whether a node of another rack has keys of this one."""
        return address in self.owners.table.addresses and any(
            self.owners.table.addresses.index(address) in nodes for nodes in self.owners.table.sharing)
