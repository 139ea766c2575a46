# The face of publishing.pyx: keys whose replicas may differ get the value that their lead has.
cimport cython
from libc.stdint cimport uint32_t, uint64_t

from dynomite_mp.cluster.replicas.key_mends cimport KeyMends
from dynomite_mp.proto.buffer cimport Buf
from dynomite_mp.proto.command_lookup cimport CommandRow
from dynomite_mp.proto.protocol cimport Protocol
from dynomite_mp.workers.io.path.admission cimport Admission
from dynomite_mp.workers.io.path.answers cimport Answers
from dynomite_mp.workers.io.path.leader_commands cimport LeaderCommands
from dynomite_mp.workers.io.path.leads cimport Leads
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.source_conn cimport SourceConn
from dynomite_mp.workers.io.path.staleness cimport Staleness
from dynomite_mp.workers.io.path.stamps cimport Stamps
from dynomite_mp.workers.io.path.unsure_keys cimport UnsureKeys
from dynomite_mp.workers.io.path.write_order cimport WriteOrder
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport Request


@cython.final
cdef class Nobody(SourceConn):
    cdef int awaited                # replies
    cdef uint64_t number            # of the last key in:
    cdef dict asked                 # keys that their leads were asked to publish: (key, whether a replica is here)
    cdef KeyMends mends             # those of the path
    cdef const Protocol* protocol


@cython.final
cdef class Publishing:
    cdef DataPath path
    cdef const Protocol* protocol
    cdef WriteOrder order
    cdef Owners owners
    cdef Answers answers
    cdef Stamps stamps
    cdef Leads leads
    cdef UnsureKeys unsure
    cdef Admission admission
    cdef Staleness staleness
    cdef LeaderCommands commands
    cdef Nobody nobody
    cdef Buf publish_request

    cdef int lead_asked(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1
    cdef int asked_to_publish(self, Request* request, const char* p, size_t n) except -1
    cdef uint64_t racks_of(self, Request* request) except? 0
    cdef bint is_other_side(self, Request* request) except -1
    cdef list nodes_at(self, Request* request)
    cdef int tick(self) except -1
    cdef int do_chores(self) except -1
    cdef int mend_due(self) except -1
    cdef int publish(self, uint32_t token, bytes key) except -1
