"""Request routing: which node owns a key, and which plan serves a request.

A key is hashed to a token (token.pyx). Each rack holds all keys and has its own token ring (continuum.pyx). In each
rack, the key's owner is the node with the smallest token that is not below the key's; after the largest token the ring
wraps around. The owners in all racks are the key's replicas.

A new topology only replaces this table. cluster.moves brings the keys to their new owners beforehand.

This module does not know which nodes are reachable. The data path knows that, and asks for the next rack's owner.

    access   level            one rack        several racks
    read     DC_ONE           PLAN_ONE_READ   PLAN_ONE_READ
    write    DC_ONE           PLAN_ONE_WRITE  PLAN_ONE_WRITE
    any      DC_QUORUM        as DC_ONE       PLAN_QUORUM
    any      DC_SAFE_QUORUM   as DC_ONE       PLAN_SAFE_QUORUM
    any      DC_EACH_SAFE..   as DC_ONE       PLAN_SAFE_QUORUM; with other datacenters PLAN_EACH_SAFE_QUORUM

Invariants: built once from a Topology and never changed; every rack is resolved with its own tokens.
"""

from libc.stdint cimport int32_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free, malloc

from dynomite_mp.membership.continuum cimport Continuum

from dynomite_mp.membership.continuum import continuum_of


cdef class RouteTable:
    """A topology.Topology prepared for the data path."""

    def __cinit__(self, topology):
        cdef int rack, place
        local = topology.local_dc
        self.version = topology.version
        self.racks = len(local.racks)
        self.my_rack = [rack_.name for rack_ in local.racks].index(topology.local.rack)
        self.node_list = tuple(node for rack_ in local.racks for node in rack_.nodes)
        self.nodes = len(self.node_list)
        self.addresses = tuple(node.address.encode() for node in self.node_list)
        self.local_node = [node.is_local for node in self.node_list].index(True)
        self.remote_dcs = len(topology.datacenters) - 1
        self.has_remote = self.remote_dcs > 0
        self.is_alone = self.nodes == 1 and not self.has_remote
        self.has_replicas = self.racks > 1 or self.has_remote
        self.dc_mark = mark_of(local.name.encode())
        self.continuums = [continuum_of(rack_) for rack_ in local.racks]
        self.circles = <void**>malloc(self.racks * sizeof(void*))
        self.node_at = <int32_t**>calloc(self.racks, sizeof(int32_t*))
        self.remote_continuums = [continuum_of(rack_) for dc in topology.datacenters if dc.name != local.name
                                  for rack_ in dc.racks]
        self.remote_racks = len(self.remote_continuums)
        self.remote_circles = <void**>malloc((self.remote_racks + 1) * sizeof(void*))
        if self.circles == NULL or self.node_at == NULL or self.remote_circles == NULL:
            raise MemoryError
        for rack in range(self.remote_racks):
            self.remote_circles[rack] = <void*>(<Continuum>self.remote_continuums[rack])
        first = 0
        for rack, rack_ in enumerate(local.racks):
            self.circles[rack] = <void*>(<Continuum>self.continuums[rack])
            self.node_at[rack] = <int32_t*>malloc(len(rack_.nodes) * sizeof(int32_t))
            if self.node_at[rack] == NULL:
                raise MemoryError
            for place in range(len(rack_.nodes)):
                self.node_at[rack][place] = first + place
            first += len(rack_.nodes)
        self.is_node_rack = all([len(one.nodes) == 1 and one.nodes[0].tokens for one in local.racks])

    def __dealloc__(self):
        cdef int rack
        if self.node_at != NULL:
            for rack in range(self.racks):
                free(self.node_at[rack])
        free(self.node_at)
        free(self.circles)
        free(self.remote_circles)

    cdef int find_owner(self, int rack, uint32_t token) noexcept nogil:
        """Index of the node that owns the token in this rack, NO_OWNER in a rack without tokens."""
        cdef int place = (<Continuum>self.circles[rack]).c_owner(token)
        return NO_OWNER if place < 0 else self.node_at[rack][place]

    cdef int rack_of(self, int node) noexcept nogil:
        """Return the rack of a node of this datacenter."""
        cdef int rack = self.racks - 1
        while rack > 0 and node < self.node_at[rack][0]:
            rack -= 1
        return rack

    cdef int plan(self, bint is_write, int level, bint rack_only) noexcept nogil:
        """Return the plan of a keyed request. `rack_only`: Netflix Dynomite answers this command from one rack."""
        if rack_only and not is_write:
            return PLAN_ONE_READ
        if level == LEVEL_EACH_SAFE_QUORUM and self.has_remote:
            return PLAN_EACH_SAFE_QUORUM
        if level != LEVEL_ONE and self.racks > 1:
            return PLAN_QUORUM if level == LEVEL_QUORUM else PLAN_SAFE_QUORUM
        return PLAN_ONE_WRITE if is_write else PLAN_ONE_READ

    cdef uint64_t signature(self, uint32_t token, bint everywhere) noexcept nogil:
        """Return a hash that is equal for tokens with the same owner in every rack. Such keys may be sent together.

        `everywhere` includes the racks of all datacenters, for requests that go to each remote owner separately. A node
        that gets a whole request for its datacenter splits it again itself.
        """
        cdef uint64_t mixed = 0
        cdef int rack
        for rack in range(self.racks):
            mixed = mixed * <uint64_t>1000003 + <uint64_t>(self.owner(rack, token) + 1)
        if everywhere:
            for rack in range(self.remote_racks):
                mixed = mixed * <uint64_t>1000003 + <uint64_t>(
                    (<Continuum>self.remote_circles[rack]).c_owner(token) + 1)
        return mixed

    # ---- for tests and the command line

    def owner_of(self, rack, token):
        return self.owner(rack, token)


cdef uint32_t mark_of(bytes name) except 0:
    """Hash a datacenter's name with FNV-1a and the finalizer of SplitMix64. Earlier releases must get the same."""
    cdef uint64_t h = 0xCBF29CE484222325ULL
    cdef unsigned char c
    for c in name:
        h = (h ^ c) * 0x100000001B3ULL
    h = (h ^ (h >> 30)) * 0xBF58476D1CE4E5B9ULL
    h = (h ^ (h >> 27)) * 0x94D049BB133111EBULL
    return <uint32_t>((h ^ (h >> 31)) & 0xFFFF) or 1
