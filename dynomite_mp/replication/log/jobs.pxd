# The types with which jobs.py is compiled.
from dynomite_mp.datastore.work cimport resume
from dynomite_mp.replication.log.environment cimport Environment
from dynomite_mp.replication.log.follower cimport Follower
from dynomite_mp.replication.log.leader cimport Leader
from dynomite_mp.replication.log.local_copy cimport LocalCopy

cdef Py_ssize_t CHECK_MS, LARGE_BYTES
cdef object Ack, Append, BeforeMany, Replies, Requests


cdef class Jobs:
    cdef public Environment _env
    cdef public LocalCopy copy
    cdef Leader _as_leader
    cdef Follower _as_follower
    cdef public object _host, shard, _job, _tasks
    cdef public list siblings, stray_keys
    cdef public dict began_at
    cdef public bint is_resting, is_frozen, _is_connected, _is_open
    cdef public double _job_ms, _open_ms, _check_ms
    cdef Py_ssize_t _job_commands

    cpdef on_message(self, sender, message)
    cdef bint _is_member(self, node) except -1
    cpdef on_replies(self, replies)
    cpdef pump(self)
    cdef _job_of_role(self)
    cdef _step(self, replies)
