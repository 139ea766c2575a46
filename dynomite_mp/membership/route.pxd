# Request routing. See route.pyx.
cimport cython
from libc.stdint cimport int32_t, uint8_t, uint32_t, uint64_t

from dynomite_mp.membership.continuum cimport Continuum


cpdef enum:
    # Consistency, as enums.Consistency
    LEVEL_ONE = 0
    LEVEL_QUORUM = 1
    LEVEL_SAFE_QUORUM = 2
    LEVEL_EACH_SAFE_QUORUM = 3

    # How replies make an answer (Request.mode)
    PLAN_LOCAL = 0                  # one target: this node's datastore, or a key's only owner
    PLAN_ONE_READ = 1               # the owner in this rack; another rack's when it is unreachable

    # Only fan-out has these
    PLAN_ONE_WRITE = 2              # every rack's owner; this rack's reply is the answer
    PLAN_QUORUM = 3                 # every rack's owner; the majority's reply, else the first
    PLAN_SAFE_QUORUM = 4            # every rack's owner; the majority's reply, else an error
    PLAN_EACH_SAFE_QUORUM = 5       # the same in every datacenter
    PLAN_TO_PRIMARY = 6             # passed to the key's primary, which replies
    PLAN_AT_PRIMARY = 7             # a write that this node executes as the primary

    NO_OWNER = -1


@cython.final
cdef class RouteTable:
    cdef readonly uint64_t version
    cdef readonly int racks         # of this datacenter
    cdef readonly int my_rack
    cdef readonly int local_node
    cdef readonly int nodes         # of this datacenter; a node is an index into node_list
    cdef readonly tuple node_list   # topology.Node
    cdef readonly tuple addresses   # their peer addresses as bytes, host:port
    cdef readonly bint is_alone     # one node in this datacenter and no other datacenter
    cdef readonly bint has_remote   # there are other datacenters
    cdef readonly bint has_replicas  # there are other racks or datacenters
    cdef readonly int remote_dcs
    cdef readonly uint32_t dc_mark   # 16-bit hash of this datacenter's name, never 0; marks its writes
    cdef bint is_node_rack          # each rack has one node, whose index is the rack's
    cdef list continuums
    cdef void** circles             # borrowed Continuum, by rack
    cdef int32_t** node_at          # by rack and place in the rack
    cdef int remote_racks           # of all other datacenters together
    cdef list remote_continuums
    cdef void** remote_circles      # borrowed Continuum, by rack

    cdef inline int owner(self, int rack, uint32_t token) noexcept nogil:
        return rack if self.is_node_rack else self.find_owner(rack, token)

    cdef int find_owner(self, int rack, uint32_t token) noexcept nogil
    cdef int rack_of(self, int node) noexcept nogil
    cdef int plan(self, bint is_write, int level, bint rack_only) noexcept nogil
    cdef uint64_t signature(self, uint32_t token, bint everywhere) noexcept nogil
