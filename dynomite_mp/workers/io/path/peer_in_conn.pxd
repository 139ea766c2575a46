# Declarations of peer_in_conn.pyx: an incoming connection from another node.
cimport cython
from libc.stdint cimport uint64_t

from dynomite_mp.protocol.dnode.header cimport DnodeScan, Extension
from dynomite_mp.protocol.frames cimport RequestScan
from dynomite_mp.workers.links.request cimport Request
from dynomite_mp.workers.io.path.source_conn cimport SourceConn

cdef enum:
    RUN_ROOM = 24                   # longer replies do not make runs


@cython.final
cdef class PeerInConn(SourceConn):
    cdef DnodeScan head
    cdef bint has_head              # the header of the frame at the head of inbuf is read
    cdef RequestScan scan
    cdef object keys                # peer_cipher.NodeKey, None: encrypted frames cannot be read
    cdef public object gate         # links.peer_gate.PeerGate, until the other node is admitted; then None
    cdef object cipher              # made from the key in the first encrypted frame
    cdef bytes plain                # the decrypted payload of the frame at hand
    cdef size_t payload_len         # of the frame at hand, as it stands in inbuf
    cdef int version_seen

    cdef size_t batch_left          # bytes of the current batch that are not handled yet; 0: no batch
    cdef Extension batch            # the extension of the current batched write
    cdef size_t step_len            # bytes in front of that write
    cdef uint64_t batch_next        # the id of that write
    cdef uint64_t run               # equal replies in a row that are not in outbuf yet
    cdef uint64_t run_id            # the id of the run's last request
    cdef bint run_tells_time        # the clock of a request's sender is behind
    cdef bint is_mute               # the other node is dead: what it had sent is still read, answers are dropped
    cdef size_t run_len
    cdef char[RUN_ROOM] run_reply

    cdef int payload(self, const char** p, size_t* n) except -3
    cdef int open_secret(self, const char* p, size_t n) except -3
    cdef bint is_extension(self, const char* data) noexcept
    cdef int serve(self, const char* p, size_t n) except -1
    cdef int screen(self, const char* p, size_t n) except -1
    cdef bint is_client(self) noexcept
    cdef int send_away(self) except -1
    cdef int read_head(self) except -3
    cdef void next_frame(self) noexcept
    cdef int open_batch(self) except -3
    cdef int batched(self, const char** p, size_t* n) except -3
    cdef int serve_batched(self, const char* p) except -1
    cdef bint joins_run(self, Request* request, const char* p, size_t n) noexcept
    cdef void end_run(self) noexcept
