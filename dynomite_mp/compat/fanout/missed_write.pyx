"""One record of a replica's log of missed writes, with what it needs to be sent again.

    HINT payload --MissedWrite(payload, at_ms)--> keys, request, extension: timestamp, id, "comes again"
                                                  name: of writes of one name only the newest counts

What it is not: it sends nothing (replication.hint_queue), and what may be sent again replicas.hints says.
"""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.string cimport memcpy, memset

from dynomite_mp.ipc.message_codec cimport Hint, decode_hint
from dynomite_mp.protocol.command_lookup cimport (
    CONFLICT_COMMUTE, CONFLICT_ORDERED, CONFLICT_OVERWRITE, CONFLICT_WHOLE, CommandRow,
)
from dynomite_mp.protocol.dnode.header cimport (
    EXTENSION_MOST, EXTENSION_ORIGIN, EXTENSION_RESENT, EXTENSION_TIMESTAMP, Extension, encode_extension,
)
from dynomite_mp.protocol.frames cimport FRAME_OK, KeyWalk, RequestScan, Span, request_scan_reset
from dynomite_mp.protocol.protocol cimport Protocol, protocol_of

from dynomite_mp.compat.fanout.hints import HintKind, Replay, replay_action

REPEATABLE = (CONFLICT_OVERWRITE, CONFLICT_COMMUTE, CONFLICT_ORDERED, CONFLICT_WHOLE)

cdef enum:
    KINDS = 8
    CLASSES = 32
    ID = 4 * 8                      # bytes in front of the keys in a name

cdef uint32_t[KINDS] resent         # of each kind of record, a bit for every conflict class that is sent again
memset(resent, 0, sizeof(resent))
for _kind in HintKind:
    for _class in REPEATABLE:
        if replay_action(_kind, True, 1) is Replay.RESEND:
            resent[<int>int(_kind)] |= 1u << <uint32_t>_class


cdef bint has_keys(const Protocol* protocol, const char* p, size_t n, KeyWalk* walk) noexcept nogil:
    """Whether a request names keys, which the walk then gives; FLUSHALL for example names none."""
    cdef RequestScan scan
    cdef const CommandRow* row
    request_scan_reset(&scan)
    if protocol.next_request(p, n, &scan) != FRAME_OK or scan.is_inline or scan.argc == 0:
        return False
    row = protocol.row_of(p, &scan, NULL)
    return row != NULL and protocol.walk_keys(walk, p, &scan, row) > 0


cdef bytes name_of(const Hint* hint, const Protocol* protocol, KeyWalk walk):
    """Its id, where each write counts; and its keys, each behind its length. There are many of these: one object each
    costs less than a tuple of all that."""
    cdef KeyWalk again = walk
    cdef Span key
    cdef int64_t index
    cdef size_t size = ID
    cdef uint32_t n
    cdef uint64_t[4] head
    cdef bytes name
    cdef char* out
    while protocol.walk_key(&walk, &key, &index):
        size += sizeof(n) + key.len
    name = PyBytes_FromStringAndSize(NULL, size)
    out = PyBytes_AS_STRING(name)
    memset(head, 0, sizeof(head))
    if hint.conflict_class == CONFLICT_OVERWRITE or hint.conflict_class == CONFLICT_WHOLE:
        head[0] = hint.conflict_class
    else:
        head[0] = hint.origin_node
        head[1] = hint.origin_boot
        head[2] = hint.origin_worker
        head[3] = hint.sequence
    memcpy(out, head, ID)
    out += ID
    while protocol.walk_key(&again, &key, &index):
        n = <uint32_t>key.len
        memcpy(out, &n, sizeof(n))
        memcpy(out + sizeof(n), hint.request + key.off, key.len)
        out += sizeof(n) + key.len
    return name


cdef class MissedWrite:
    def __init__(self, bytes payload, uint64_t at_ms, int data_store=0):
        cdef const Protocol* protocol = protocol_of(data_store)
        cdef Hint hint
        cdef KeyWalk walk
        cdef Extension extension
        cdef char[EXTENSION_MOST] out
        if not decode_hint(payload, len(payload), &hint):
            raise ValueError("not a HINT record")
        self.at_ms = at_ms
        self.timestamp = hint.timestamp
        self.conflict_class = hint.conflict_class
        self.request = hint.request[:hint.request_len]
        if has_keys(protocol, hint.request, hint.request_len, &walk):
            self.name = name_of(&hint, protocol, walk)
            self.is_resent = (hint.timestamp != 0 and hint.kind < KINDS and hint.conflict_class < CLASSES
                              and resent[hint.kind] >> hint.conflict_class & 1)
        else:
            self.name = b""
        memset(&extension, 0, sizeof(Extension))
        extension.fields = EXTENSION_TIMESTAMP | EXTENSION_ORIGIN
        extension.clock = extension.timestamp = hint.timestamp
        extension.flags = EXTENSION_RESENT
        extension.origin_node = hint.origin_node
        extension.origin_boot = hint.origin_boot
        extension.origin_worker = hint.origin_worker
        extension.sequence = hint.sequence
        extension.conflict_class = hint.conflict_class
        self.extension = out[:encode_extension(out, &extension)]

    @property
    def is_overwrite(self):
        return self.conflict_class == CONFLICT_OVERWRITE

    @property
    def keys(self):
        cdef const char* p = self.name
        cdef const char* end = p + len(self.name)
        cdef uint32_t n
        cdef list keys = []
        p += ID
        while p < end:
            memcpy(&n, p, sizeof(n))
            p += sizeof(n)
            keys.append(p[:n])
            p += n
        return tuple(keys)

    def is_newer(self, MissedWrite other):
        """Whether it, and not one of the same name, is to be sent."""
        return (self.timestamp, self.extension) >= (other.timestamp, other.extension)
