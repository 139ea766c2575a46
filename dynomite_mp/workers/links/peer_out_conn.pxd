# Declarations of peer_out_conn.pyx: an outgoing connection to another node.
cimport cython
from libc.stdint cimport uint8_t, uint32_t, uint64_t

from dynomite_mp.protocol.buffer cimport Buf
from dynomite_mp.protocol.dnode.header cimport DnodeScan
from dynomite_mp.protocol.frames cimport ReplyScan
from dynomite_mp.workers.links.request cimport Request, Slot, WriteId
from dynomite_mp.workers.links.target_conn cimport TargetConn


@cython.final
cdef class PeerOutConn(TargetConn):
    cdef public int node            # its index in the route table; -1: no longer part of the topology
    cdef readonly int index
    cdef public bint is_ours        # a dynomite-mp node: it answered the first frame with version 2 or later
    cdef public bint takes_batches  # it accepts several writes behind one header; older releases do not
    cdef public bint takes_origins  # the writes of a batch may have different origins
    cdef public bint is_for_primary  # carries requests to it as a primary, whose replies may wait for other nodes
    cdef bint is_behind             # it has missed writes from this node, so reads go to other replicas
    cdef readonly bint same_dc
    cdef readonly int version_seen  # of the last frame
    cdef DnodeScan head
    cdef bint has_head              # the header of the frame at the head of inbuf is read
    cdef ReplyScan scan
    cdef bint is_matching           # a reply is being handled, and its request's bytes are still at the head of outbuf
    cdef uint32_t reply_marks       # EXTENSION_* of the last reply
    cdef uint64_t reply_run         # how many requests in a row it answers
    cdef size_t batch_bytes         # size of the open batch, from its header to the tail; 0: none is open
    cdef size_t batch_head_len
    cdef WriteId batch_id           # of its last write
    cdef uint64_t batch_timestamp
    cdef uint8_t batch_group        # the group and marks that all writes of the batch share
    cdef uint8_t batch_marks
    cdef object cipher              # peer_cipher.LinkCipher, None on a plain link
    cdef bint key_sent
    cdef Buf wire                   # encrypted bytes on their way; outbuf keeps the plain ones
    cdef PeerOutConn successor      # this connection takes its socket once no reply is awaited; or None

    cdef Slot* enqueue_frame(self, char* head, int type, const char* data, size_t data_len,
                             const char* p, size_t n) noexcept
    cdef int enqueue_log(self, const char* p, size_t n) except -1
    cdef void drop_one_way(self) noexcept
    cdef Slot* enqueue_write(self, Request* request, const char* p, size_t n) noexcept
    cdef Slot* enqueue_step(self, Request* request, char* head, size_t head_len, uint64_t timestamp,
                            const char* p, size_t n) noexcept
    cdef bint is_next(self, Request* request) noexcept
    cdef bint may_join(self, Request* request, size_t n) noexcept
    cdef void seal(self) noexcept
    cdef bint changes_socket(self) except -1
    cdef Slot* enqueue_secret(self, int type, const char* data, size_t data_len, const char* p, size_t n)
    cdef int read_extension(self) except -1
    cdef int match(self, const char* p, size_t n) except -1
    cdef int match_one(self, uint64_t id, const char* p, size_t n) except -1
