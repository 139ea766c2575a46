# Declarations of state.pyx: what the switch has decided for this io worker.
cimport cython

from dynomite_mp.compat.fanout.io.replication_ring cimport RemoteSender


@cython.final
cdef class State:
    cdef public bint fans_out       # there are replicas, and no log
    cdef public bint has_primary    # a key's requests pass one replica (primary)
    cdef public bint has_netflix_nodes    # the cluster has Netflix Dynomite nodes
    cdef public bint reads_remote   # a read that no rack of this datacenter can answer goes to another
    cdef public int write_gate      # TAKEN, HOLD or REFUSED, for the writes of this node's clients
    cdef public RemoteSender remote   # to the replication process
