"""Which writes a published value has, told with it.

What it is: a lead that was out of sight for a moment may publish a key before it has what was written meanwhile. A
replica that knows such writes does not take that value; one that takes it knows what is in it, so that the same write
is not applied once more when it comes by itself.

    | reach: any write up to that stamp may be in it | id and stamp of a write | ... | any overwrite up to that

The newest write comes first, numbers are big-endian. Overwrites are remembered for longer than other writes; who does
not tell up to when has them all.

What it is not: it does not decide what becomes of a value that is not taken (workers.io.path.stamps).
"""

from libc.stdint cimport uint32_t, uint64_t
from libc.stdlib cimport calloc
from libc.string cimport memcpy

from dynomite_mp.cluster.replicas.write_table cimport (
    ENTRY_GIVEN, ENTRY_UNTOLD, NOTE_APPLY, Bucket, Entry, Recent, WriteId, WriteTable, Writer,
)
from dynomite_mp.proto.buffer cimport Buf, buf_append, buf_clear, buf_len, buf_ptr
from dynomite_mp.proto.command_lookup cimport CONFLICT_WHOLE
from dynomite_mp.proto.dnode.header cimport Extension, put_origin, take_origin
from dynomite_mp.proto.frames cimport FRAME_OK, RequestScan, request_scan_reset
from dynomite_mp.workers.links.request cimport Probed, Request

cdef extern from "<endian.h>" nogil:
    uint64_t htobe64(uint64_t value)
    uint64_t be64toh(uint64_t value)

cdef enum:
    LOOKED_AT = 1024                # writes of a key, told or not


cdef inline void put_stamp(char* out, uint64_t stamp) noexcept nogil:
    stamp = htobe64(stamp)
    memcpy(out, &stamp, 8)


cdef inline uint64_t take_stamp(const char* p) noexcept nogil:
    cdef uint64_t stamp
    memcpy(&stamp, p, 8)
    return be64toh(stamp)


cdef int keep_told(Request* request, const char* p, size_t n) except -1:
    """With the request that brings the value; TOLD_ROOM bytes at most."""
    if request.probed == NULL:
        request.probed = <Probed*>calloc(1, sizeof(Probed))
    if request.probed == NULL:
        raise MemoryError
    buf_clear(&request.probed.told)
    if buf_append(&request.probed.told, p, n) < 0:
        raise MemoryError
    return 0


cdef size_t value_len(const Protocol* protocol, int conflict, const char* p, size_t n) noexcept nogil:
    """Of a request on its way through this node: behind one with a published value stands which writes it has."""
    cdef RequestScan scan
    if conflict != CONFLICT_WHOLE:
        return n
    request_scan_reset(&scan)
    return scan.pos if protocol.next_request(p, n, &scan) == FRAME_OK else n


cdef size_t tell_writes(WriteTable table, uint64_t hash, uint64_t until, char* out) noexcept nogil:
    """Of the value that the datastore has just given, and was asked for when the table had counted `until` writes.
    TOLD_ROOM bytes at most."""
    cdef Bucket* bucket = &table.buckets[hash & table.bucket_mask]
    cdef int way = table.find(bucket, hash)
    cdef uint64_t horizon = max(bucket.floor, table.kept.first_floor)   # a copied key has that of its source instead
    cdef uint64_t reach = 0
    cdef uint64_t reached = 0
    cdef uint64_t at, place
    cdef uint64_t overwritten = 0
    cdef size_t size = 8
    cdef const Recent* recent
    cdef Writer* writer
    cdef Entry* entry
    cdef int _i
    if way >= 0:
        entry = &bucket.entries[way]
        overwritten = entry.over_stamp
        if entry.flags & ENTRY_UNTOLD:
            reach = entry.stamp
        at = entry.recent
        for _i in range(LOOKED_AT):
            place = at
            recent = table.before(&at, &reached, &horizon)
            if recent == NULL:
                break
            writer = &table.writers[recent.writer]
            if (place > until and not recent.is_answered) or table.is_unsure(writer, recent.sequence, False):
                if recent.stamp == overwritten:     # it came behind the value, perhaps
                    overwritten = 0
                continue
            if size + TOLD_BYTES > TOLD_ROOM - 8:
                reach = max(reach, recent.stamp)
                continue
            put_origin(out + size, writer.node, writer.boot, writer.worker, recent.sequence)
            put_stamp(out + size + 24, recent.stamp)
            size += TOLD_BYTES
        else:
            reach = max(reach, reached)
    put_stamp(out, max(reach, horizon, overwritten))
    put_stamp(out + size, max(overwritten, max(bucket.floor, table.kept.first_floor)))
    return size + 8


cdef uint64_t told_overwrite(const Buf* told) noexcept nogil:
    """Up to which stamp overwrites may be in the value: all, if that is not told."""
    if (buf_len(told) - 8) % TOLD_BYTES == 8:
        return take_stamp(buf_ptr(told) + buf_len(told) - 8)
    return ~<uint64_t>0


cdef bint is_told(const Buf* told, const Writer* writer, uint64_t sequence) noexcept nogil:
    cdef Extension e
    cdef size_t at = 8
    while at + TOLD_BYTES <= buf_len(told):
        take_origin(buf_ptr(told) + at, &e)
        if e.sequence == sequence and e.origin_node == writer.node and e.origin_boot == writer.boot and (
                e.origin_worker == writer.worker):
            return True
        at += TOLD_BYTES
    return False


cdef bint knows_others(WriteTable table, uint64_t hash, const Buf* told, uint32_t dc_mark,
                       uint64_t arrived) noexcept nogil:
    """Whether this replica has a write that counts, for certain, and that the value lacks. Those of the datacenter with
    this mark and a stamp up to `arrived` are known to have come to where the value is from: they do not count there."""
    cdef Bucket* bucket = &table.buckets[hash & table.bucket_mask]
    cdef int way = table.find(bucket, hash)
    cdef uint64_t at
    cdef uint64_t reach
    cdef uint64_t reached = 0
    cdef uint64_t horizon = 0
    cdef const Recent* recent
    cdef Entry* entry
    cdef int _i
    if way < 0:
        return False
    reach = take_stamp(buf_ptr(told))
    entry = &bucket.entries[way]
    if entry.over_stamp > told_overwrite(told) and not (
            entry.over_stamp <= arrived and table.writers[entry.over_writer].worker >> 16 == dc_mark):
        return True
    at = entry.recent
    for _i in range(LOOKED_AT):
        recent = table.before(&at, &reached, &horizon)
        if recent == NULL:
            break
        if recent.stamp <= arrived and table.writers[recent.writer].worker >> 16 == dc_mark:
            continue
        if recent.stamp > reach and not table.is_less(
                recent.stamp, recent.writer, entry.over_stamp, entry.over_writer) and not is_told(
                told, &table.writers[recent.writer], recent.sequence) and not table.is_unsure(
                &table.writers[recent.writer], recent.sequence, False):
            return True
    return False


cdef bint is_known(WriteTable table, const Entry* entry, const WriteId* id) noexcept nogil:
    cdef uint64_t at = entry.recent
    cdef uint64_t reached = 0
    cdef uint64_t horizon = 0
    cdef const Recent* recent
    cdef Writer* writer
    cdef int _i
    for _i in range(LOOKED_AT):
        recent = table.before(&at, &reached, &horizon)
        if recent == NULL:
            break
        writer = &table.writers[recent.writer]
        if recent.sequence == id.sequence and writer.node == id.origin_node and writer.boot == id.origin_boot and (
                writer.worker == id.origin_worker):
            return True
    return False


cdef bint is_given(WriteTable table, uint64_t hash) noexcept nogil:
    """Whether another node has published the key since its last overwrite: older writes than it told may be in it."""
    cdef Bucket* bucket = &table.buckets[hash & table.bucket_mask]
    cdef int way = table.find(bucket, hash)
    return way >= 0 and bucket.entries[way].flags & ENTRY_GIVEN != 0


cdef void learn_writes(WriteTable table, uint64_t hash, const Buf* told) noexcept nogil:
    """The value has been taken."""
    cdef Bucket* bucket = &table.buckets[hash & table.bucket_mask]
    cdef int way = table.find(bucket, hash)
    cdef size_t at = 8 + (buf_len(told) - 8) // TOLD_BYTES * TOLD_BYTES
    cdef Extension e
    cdef WriteId id
    cdef uint64_t stamp
    if way < 0:
        return
    while at > 8:                                   # the newest is told first
        at -= TOLD_BYTES
        take_origin(buf_ptr(told) + at, &e)
        stamp = take_stamp(buf_ptr(told) + at + 24)
        id.origin_node, id.origin_boot, id.origin_worker, id.sequence = (
            e.origin_node, e.origin_boot, e.origin_worker, e.sequence)
        if table.seen(&id, stamp, False) == NOTE_APPLY and not is_known(table, &bucket.entries[way], &id):
            table.remember(&bucket.entries[way], table.writer_of(&id), id.sequence, stamp)
