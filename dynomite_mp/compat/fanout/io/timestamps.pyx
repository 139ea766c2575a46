"""Gives each write under fan-out an id and a timestamp, and carries both between nodes.

    a client's write  --timestamp--> id and timestamp --describe_write--> the extension of its frames, and its hints
    a peer's write    --adopt--> the same id and timestamp. A write of a Netflix Dynomite node gets new ones

Invariants: two deliveries of one write have the same id; this node's clock is above every timestamp that it has seen.
"""

from libc.stdint cimport uint8_t, uint64_t
from libc.string cimport memset

from dynomite_mp.compat.fanout.clock cimport HybridClock
from dynomite_mp.compat.fanout.io.state cimport State
from dynomite_mp.ipc.clock cimport unix_ns
from dynomite_mp.protocol.dnode.header cimport (
    EXTENSION_ORIGIN, EXTENSION_RESENT, EXTENSION_TIMESTAMP, Extension, encode_extension,
)
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.source_conn cimport SourceConn
from dynomite_mp.workers.links.conn cimport Conn
from dynomite_mp.workers.links.hooks cimport DataPath
from dynomite_mp.workers.links.request cimport Request
from dynomite_mp.workers.links.target_conn cimport TargetConn

cdef enum:
    BEHIND = 131072                 # 2 ms: the reply tells the time to a coordinator whose clock is this far behind
    DATACENTER_SHIFT = 16           # in WriteId.origin_worker


cdef str address_of(Conn conn):
    if isinstance(conn, SourceConn):
        return str((<SourceConn>conn).address)
    return (<TargetConn>conn).owner.node.address


cdef tuple id_of(const Request* request):
    return request.id.origin_node, request.id.origin_boot, request.id.origin_worker, request.id.sequence


cdef inline bint is_other_mark(uint64_t origin_worker, Owners owners) noexcept:
    return origin_worker >> DATACENTER_SHIFT not in (0, owners.table.dc_mark)


cdef class Timestamps:
    def __cinit__(self, DataPath path, Owners owners, State state):
        self.path = path
        self.owners = owners
        self.state = state

    def set_identity(self, node_id, boot_id, *, skew_max_ms, shift_ms, on_skew):
        self.node_id, self.boot_id = node_id, boot_id
        self.clock, self.on_skew = HybridClock(skew_max_ms, shift_ms), on_skew

    cdef void timestamp(self, Request* request, const char* p, size_t n) noexcept:
        """Make this node the origin of the write p[:n]."""
        self.sequence += 1
        request.timestamp = self.clock.now(unix_ns())
        request.conflict = <uint8_t>self.path.protocol.effect_conflict(p, n)
        request.id.origin_node = self.node_id
        request.id.origin_boot = self.boot_id
        request.id.origin_worker = self.owners.worker_index | self.owners.table.dc_mark << DATACENTER_SHIFT
        request.id.sequence = self.sequence

    cdef void restamp(self, Request* request, const char* p, size_t n) noexcept:
        """Give a write the time of its execution. It keeps its id, by which replicas recognise a repetition."""
        request.timestamp = self.clock.now(unix_ns())
        request.conflict = <uint8_t>self.path.protocol.effect_conflict(p, n)

    cdef bint is_remote(self, const Extension* extension) noexcept:
        """Return whether a frame has a write that began in another datacenter."""
        return extension.fields & EXTENSION_ORIGIN != 0 and is_other_mark(extension.origin_worker, self.owners)

    cdef int adopt(self, Request* request, const Extension* extension) except -1:
        """Take a write's id and timestamp from a peer's frame. A timestamp that is too far ahead is replaced."""
        cdef uint64_t now_ns, clock = max(extension.clock, extension.timestamp)
        if not (self.state.fans_out and extension.fields & EXTENSION_TIMESTAMP and extension.fields & EXTENSION_ORIGIN):
            return 0
        now_ns = unix_ns()
        self.follow(request.client, clock)
        request.timestamp = (
            extension.timestamp if extension.timestamp <= self.clock.limit(now_ns) else self.clock.now(now_ns))
        request.marks = extension.flags & EXTENSION_RESENT
        request.conflict = <uint8_t>extension.conflict_class
        request.id.origin_node = extension.origin_node
        request.id.origin_boot = extension.origin_boot
        request.id.origin_worker = extension.origin_worker
        request.id.sequence = extension.sequence
        request.is_foreign = True
        request.is_behind = clock + BEHIND < self.clock.reading(now_ns)
        return 0

    cdef bint admit(self, const Request* request, list keys) except -1:
        """Return whether this node's datastore is to execute a write that has a timestamp."""
        return self.recent is None or not request.is_write or self.recent.admit(
            keys, request.timestamp, id_of(request), request.conflict, request.marks & EXTENSION_RESENT != 0,
            is_other_mark(request.id.origin_worker, self.owners))

    cdef int not_executed(self, const Request* request) except -1:
        """The datastore has not executed an admitted write, so its hint must not count as a duplicate."""
        if request.timestamp and self.recent is not None:
            self.recent.forget(id_of(request))
        return 0

    cdef int follow(self, void* conn, uint64_t clock) except -1:
        """Take note of another node's clock."""
        if self.state.fans_out and clock > self.clock.last and not self.clock.follow(clock, unix_ns()):
            self.path.slab.add(self.path.cells.clock_skews, 1)
            self.on_skew(address_of(<Conn>conn) if conn != NULL else "")
        return 0

    cdef size_t describe_write(self, Request* request, const char** data) noexcept:
        """Point `data` at the extension of a write's frame, and return its length."""
        cdef Extension extension
        memset(&extension, 0, sizeof(Extension))
        extension.fields = EXTENSION_TIMESTAMP | EXTENSION_ORIGIN
        extension.protocol = 2 + request.group
        extension.clock = self.clock.last
        extension.flags = request.marks
        extension.timestamp = request.timestamp
        extension.origin_node = request.id.origin_node
        extension.origin_boot = request.id.origin_boot
        extension.origin_worker = request.id.origin_worker
        extension.sequence = request.id.sequence
        extension.conflict_class = request.conflict
        data[0] = self.outgoing
        return encode_extension(self.outgoing, &extension)
