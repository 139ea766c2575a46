# Declarations of placing.pyx: finds the io worker and the owners that serve a request's keys.
cimport cython
from libc.stdint cimport uint8_t, uint32_t, uint64_t
from libc.string cimport memset

from dynomite_mp.protocol.command_lookup cimport CommandRow
from dynomite_mp.protocol.frames cimport RequestScan
from dynomite_mp.protocol.protocol cimport Protocol
from dynomite_mp.workers.io.path.owners cimport Owners


cdef enum:
    SPLIT = -1                      # place(): the keys have several owners and the command can be split

    # The flags that accompany a request; also those of a WORKER_REQUEST
    WITH_TYPES = 1
    WITH_LEVEL = 6                  # consistency, two bits
    LEVEL_SHIFT = 1
    WITH_LOCAL_ONLY = 8             # asked by a peer: this node's datastore, no fan-out
    WITH_FORWARD = 16               # asked by another datacenter: this datacenter only
    WITH_FAILOVER = 32              # failed over from a remote datacenter that has no replica to ask
    WITH_FORCE = 64                 # a read that is to be served even while this node is catching up
    WITH_ERRAND = 128               # asked by a peer: execute it as the primary of its key


cdef struct Place:                  # of a request: who serves its keys
    uint32_t worker                 # io worker
    uint32_t token
    uint32_t flags                  # WITH_*: protocol, level, who asked
    bint is_wide                    # several keys
    bint is_unowned                 # it has no key that a shard owns, so this node's datastore answers it
    bint has_several                # the keys have different tokens
    uint8_t conflict                # class of a write


cdef inline void place_init(Place* place, uint32_t worker, uint32_t flags) noexcept nogil:
    memset(place, 0, sizeof(Place))
    place.worker = worker
    place.flags = flags


@cython.final
cdef class Placing:
    cdef Owners owners
    cdef const Protocol* protocol
    cdef uint64_t* groups           # one per key of the current request; equal ones may travel together
    cdef size_t group_count
    cdef size_t group_room

    cdef int place(self, const char* p, RequestScan* scan, const CommandRow* row, Place* place) except -2
    cdef int place_each(self, const char* p, RequestScan* scan, const CommandRow* row, Place* place,
                        bint is_each, bint separates) except -2
    cdef bint mixes_local_keys(self, const char* p, RequestScan* scan, const CommandRow* row) noexcept
    cdef bint add_group(self, uint64_t group) noexcept
