"""Maps a key to its owners, and an owner to its connection.

`Owners` holds the current route table and the connections that are up. Every other part of the request path uses it.

    key --token--> token --table.owner(rack, token)--> node --peers / datastores--> connection

It does not choose among the owners: targets and log_path do.

Invariant: `peers`, `primary_peers` and `datastores` hold only connections that are up, at fixed positions, and None
elsewhere.
"""

from libc.stdint cimport uint32_t

from dynomite_mp.membership.route cimport RouteTable
from dynomite_mp.membership.token cimport hash_tag_span, token_of
from dynomite_mp.workers.io.path.codes cimport STATE_NORMAL
from dynomite_mp.workers.io.path.compat_hooks cimport CompatHooks
from dynomite_mp.workers.io.path.datastore_conn cimport DatastoreConn
from dynomite_mp.workers.links.hooks cimport GROUPS
from dynomite_mp.workers.links.peer_out_conn cimport PeerOutConn
from dynomite_mp.workers.links.target_conn cimport TargetConn

from dynomite_mp.membership.token import hash_kind


cdef class Owners:
    def __cinit__(self, uint32_t worker_index, uint32_t worker_count, uint32_t datastore_connections):
        self.worker_index = worker_index
        self.worker_count = worker_count
        self.datastore_count = datastore_connections
        self.datastores = [None] * (GROUPS * datastore_connections)
        self.compat = CompatHooks()
        self.hash_kind = hash_kind("murmur")
        self.node_state = STATE_NORMAL

    cdef bint token(self, const char* key, size_t n, uint32_t* token) noexcept:
        """Compute a key's token from the hash function and hash tag. Return False if an empty tag gives no owner."""
        cdef const char* part = key
        cdef size_t part_len = n
        if self.has_tag:
            hash_tag_span(key, n, self.tag_open, self.tag_close, &part, &part_len)
        token[0] = token_of(self.hash_kind, part, part_len)
        return part_len > 0 or n == 0 or self.owns_empty_tags

    cdef bint has_empty_tag(self, const char* key, size_t n) noexcept:
        cdef const char* part
        cdef size_t part_len
        hash_tag_span(key, n, self.tag_open, self.tag_close, &part, &part_len)
        return n > 0 and part_len == 0

    cdef bytes address_of(self, TargetConn conn):
        """Peer address of the replica behind a connection."""
        cdef PeerOutConn peer
        if isinstance(conn, DatastoreConn):
            return <bytes>self.table.addresses[self.table.local_node]
        peer = <PeerOutConn>conn
        if peer.node >= 0:
            return <bytes>self.table.addresses[peer.node]
        return peer.owner.node.address.encode()     # it has left the topology while it owed the reply

    def set_table(self, RouteTable table, int peer_count, conns):
        """Switch to a new route table. `conns` are the PeerOutConn to keep, each with its `node` already updated."""
        cdef PeerOutConn conn
        self.table = table
        self.peer_count = peer_count
        self.peers = [None] * (table.nodes * peer_count)
        self.primary_peers = [None] * (table.nodes * peer_count)
        for item in conns:
            conn = <PeerOutConn>item
            if conn.is_up and conn.node >= 0:
                peers = self.primary_peers if conn.is_for_primary else self.peers
                peers[conn.node * peer_count + conn.index] = conn

    cdef PeerOutConn peer(self, int node, uint32_t token):
        """Return the connection to a node that serves this token, or None if it is down."""
        return <PeerOutConn>self.peers[node * self.peer_count + token % self.peer_count]
