# Declarations of peer_questions.pyx: the requests that peers address to this node itself.
cimport cython
from libc.stdint cimport uint64_t

from dynomite_mp.protocol.frames cimport RequestScan
from dynomite_mp.protocol.protocol cimport Protocol
from dynomite_mp.workers.io.path.answers cimport Answers
from dynomite_mp.workers.io.path.peer_in_conn cimport PeerInConn
from dynomite_mp.workers.io.path.source_conn cimport SourceConn
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport Request


@cython.final
cdef class PeerQuestions:
    cdef DataPath path
    cdef const Protocol* protocol
    cdef Answers answers
    cdef object on_call             # (call id, address, payload) -> bool: towards the replication process
    cdef public object on_hear      # the same, for the io workers
    cdef public object on_move      # (frame) -> None: about the cluster map
    cdef dict calls                 # call id -> (SourceConn, frame id, until ns)
    cdef uint64_t next_call
    cdef public bytes place         # the reply to DYNO PLACE: this node's position in the token ring
    cdef public object on_mode      # (payload) -> the reply to DYNO MODE
    cdef public object on_behind    # () -> None: a peer keeps hints for this node
    cdef public bytes state         # the reply to DYNO STATE

    cdef int serve(self, PeerInConn peer, const char* p, RequestScan* scan) except -1
    cdef int pass_on(self, PeerInConn source, whom, const char* p, RequestScan* scan) except -1
    cdef int give_up(self, uint64_t call_id) except -1
    cdef Request* find_call(self, SourceConn source, uint64_t frame_id) noexcept


cdef inline bint is_for_node(const char* p, const RequestScan* scan) noexcept nogil:
    # `DYNO ...`: for the node, not for its datastore
    cdef const char* word = p + scan.args[0].off
    return (scan.argc > 2 and scan.args[0].len == 4 and word[0] == c"D" and word[1] == c"Y" and word[2] == c"N"
            and word[3] == c"O")
