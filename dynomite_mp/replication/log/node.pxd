# The types with which node.py is compiled.
cimport cython

from dynomite_mp.protocol.log.framing cimport frame_of, opened
from dynomite_mp.replication.log.coordinator cimport Coordinator
from dynomite_mp.replication.log.environment cimport Environment
from dynomite_mp.replication.log.jobs cimport Jobs
from dynomite_mp.replication.log.peers cimport Peers

cdef Py_ssize_t LARGE_BYTES
cdef object Busy, Heartbeat, Held, Part, Receipt, Relay, Replies, RESET


@cython.final
cdef class LogNode:
    cdef dict __dict__              # the fields that no entry needs
    cdef public Environment _env
    cdef public object _me, _host
    cdef public Peers peers
    cdef public dict replicas, other_origins, _by_name, _peers, _queues
    cdef public list coordinators, _all
    cdef public bint _has_changed, _is_frozen

    @cython.locals(replica=Jobs)
    cpdef on_datastore_replies(self, shard, replies)
    cpdef on_frame(self, frame, bint is_direct=*)

    @cython.locals(coordinator=Coordinator, replica=Jobs)
    cdef _deliver(self, sender, shard, message)

    @cython.locals(coordinator=Coordinator)
    cpdef tick(self)

    @cython.locals(coordinator=Coordinator, replica=Jobs)
    cpdef flush(self)

    @cython.locals(coordinator=Coordinator)
    cdef bint _can_send_more(self) except -1
    cdef _send_all(self)
