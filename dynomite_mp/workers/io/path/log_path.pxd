# The face of log_path.pyx: requests on their way to the replication log, and reads that need not pass it.
cimport cython
from libc.stdint cimport int64_t, uint32_t, uint64_t

from dynomite_mp.replication.log.gathering cimport Gathered, Gathering
from dynomite_mp.replication.log.outbox_tokens cimport OutboxTokens
from dynomite_mp.protocol.command_lookup cimport CommandRow
from dynomite_mp.protocol.frames cimport ReplyScan
from dynomite_mp.workers.io.path.answers cimport Answers
from dynomite_mp.workers.io.path.targets cimport Targets
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.peer_in_conn cimport PeerInConn
from dynomite_mp.workers.io.path.placing cimport Place
from dynomite_mp.workers.io.path.source_conn cimport SourceConn
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.peer_out_conn cimport PeerOutConn
from dynomite_mp.workers.links.request cimport Request
from dynomite_mp.workers.links.target_conn cimport TargetConn


cdef enum:
    RECENT_READS = 16384


cdef struct ShardReads:
    uint64_t racks                  # whose replicas this node may read from
    bint is_served                  # this node's datastore answers reads


@cython.final
cdef class LogPath:
    cdef DataPath path
    cdef Owners owners
    cdef Answers answers
    cdef Targets targets
    cdef object service             # None in an io worker that leaves the log to the first one
    cdef list coordinators          # by shard
    cdef Gathering gathering
    cdef list spare_askers          # used again, so that a request makes no object
    cdef object timer               # calls act every millisecond while requests are gathered
    cdef bint is_timed
    cdef bint has_event             # the log has events that it has not acted on
    cdef OutboxTokens outbox
    cdef uint32_t* ends             # the last token of each range, ascending
    cdef uint32_t* shards           # the shard of each range
    cdef size_t ranges
    cdef ShardReads* reads          # by shard
    cdef list unflushed             # peers whose frames have been answered, but not sent the answer
    cdef public size_t part_bytes   # the longest argument that a node of 0.3.0 accepts
    cdef uint64_t reads_seen
    cdef public uint64_t sample_mask  # one of so many + 1 reads is told to the service; all bits: nothing evicts
    cdef uint32_t[RECENT_READS] recent_reads    # a hash of each, with its period of time
    cdef dict touched               # the argument of the service's note_reads at the next tick
    cdef object in_order            # makes a read travel among writes; None if the protocol cannot
    cdef public dict blocked        # has the keys for which clients of this io worker wait
    cdef public uint32_t await_id   # the command that asks a replica to report a key's next write
    cdef public object on_late      # is told each request that the log has answered after `late_ns` or more
    cdef public uint64_t late_ns
    cdef public int late_left       # how many more of them are told
    cdef readonly bint has_written  # a client's write has gone to the log
    cdef bint is_due                # act must be called at the end of this turn

    cdef uint32_t shard_of(self, uint32_t token) noexcept
    cdef int64_t stream_of(self, SourceConn source, const Place* place, bint is_split, const char* p,
                           size_t n) except -2
    cdef bint order(self, SourceConn source, const CommandRow* row, Place* place, bint is_split, const char* p,
                    size_t n) except -1
    cdef int note_order(self, SourceConn source, const CommandRow* row, const Place* place, bint is_split,
                        const char* p, size_t n) except -1
    cdef int note_read(self, Request* request, const char* p, size_t n) except -1
    cdef int dispatch(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1
    cdef int serve_peer(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1
    cdef int read_next(self, Request* request, const CommandRow* row, const char* p, size_t n, bint is_first) except -1
    cdef int submit(self, Request* request, const CommandRow* row, const char* p, size_t n) except -1
    cdef int give(self, object waiting, const char* p, size_t n) except -1
    cdef int tell_late(self, bytes asked, Request* part) except -1
    cpdef int send(self, PeerOutConn conn, bytes frame, bint is_urgent=*) except -1
    cdef bint admits(self, PeerOutConn conn, size_t n) noexcept
    cdef int take_frame(self, PeerInConn peer, bytes frame, bint wants_reply) except -1
    cdef int act(self) except -1
    cdef bint tick(self) except -1


@cython.final
@cython.no_gc
cdef class LogAsker(Gathered):
    cdef Request* request
    cdef bytes asked                # the client's request, if its command is another
    cdef list waking                # the keys of a write for which clients wait


@cython.final
cdef class ExchangeConn(TargetConn):
    cdef ReplyScan scan
    cdef size_t wanted
    cdef list replies
    cdef bytes payload              # of the exchange in flight
    cdef uint64_t asked_ns
    cdef public object on_replies
