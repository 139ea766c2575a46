# Declarations of owners.pyx: maps a key to its owners, and an owner to its connection.
cimport cython
from libc.stdint cimport uint32_t, uint64_t

from dynomite_mp.membership.route cimport RouteTable
from dynomite_mp.workers.io.path.compat_hooks cimport CompatHooks
from dynomite_mp.workers.links.peer_out_conn cimport PeerOutConn
from dynomite_mp.workers.links.target_conn cimport TargetConn


@cython.final
cdef class Owners:
    cdef uint32_t worker_index       # this io worker's number
    cdef uint32_t worker_count
    cdef RouteTable table
    cdef public CompatHooks compat
    cdef int hash_kind
    cdef char tag_open
    cdef char tag_close
    cdef bint has_tag
    cdef bint owns_empty_tags       # otherwise a key with an empty tag stays at the node that is asked
    cdef list peers                 # PeerOutConn that are up, node after node; None where one is missing
    cdef uint32_t peer_count        # connections to a node
    cdef list primary_peers         # like `peers`: the connections for requests to a primary
    cdef list datastores            # DatastoreConn that are up, group after group; None where one is missing
    cdef uint32_t datastore_count   # connections in a group
    cdef int node_state             # enums.NodeState
    cdef uint64_t peer_timeout_ns
    cdef uint64_t peer_silence_ns
    cdef size_t peer_bytes
    cdef public bint is_logged      # the replication log serves all keys
    cdef public bint is_catching_up  # this node's datastore is missing writes, and declines reads
    cdef public object may_hang     # whether a request can keep a datastore busy for long; None: none can
    cdef uint64_t reads_elsewhere   # how many reads have gone to other racks

    cdef inline uint32_t worker_of(self, uint32_t token) noexcept:
        # The io worker that serves a token. With replicas it is the first, which keeps one order for all writes.
        # Mixed first: short hashes (crc32 has 15 bits) must spread over the workers too.
        if self.worker_count == 1:
            return self.worker_index
        if self.is_logged or self.table.has_replicas:
            return 0
        return <uint32_t>((<uint64_t>(<uint32_t>(token * <uint32_t>0x9E3779B1)) * self.worker_count) >> 32)

    cdef bint token(self, const char* key, size_t n, uint32_t* token) noexcept
    cdef bint has_empty_tag(self, const char* key, size_t n) noexcept
    cdef bytes address_of(self, TargetConn conn)
    cdef PeerOutConn peer(self, int node, uint32_t token)
