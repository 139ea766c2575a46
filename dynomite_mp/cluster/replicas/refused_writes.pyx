"""Writes that were noted and have changed nothing: refused, or without effect, as of a lock that is taken.

    newest write of k       a write in between comes late
    LPOP, refused           skipped, as if the value had it        without this file
    SET, before it          judged by the SET                      with it

Invariants: what is not known for sure stays as it is. Where a key's older writes are forgotten, or its value is that of
another node, its newest stamp remains that of the write that is left out.
"""

from libc.stdint cimport uint8_t, uint16_t, uint64_t

from dynomite_mp.cluster.replicas.write_table cimport (
    BOUNDARY, ENTRY_COPIED, ENTRY_DISORDERED, ENTRY_GIVEN, ENTRY_LACKING, ENTRY_PUBLISHED, FAMILY_MIXED, GONE, WINDOW,
    COMES_FIRST, WRITE_ORDERED, Bucket, Entry, Origin, Recent, WriteId, WriteTable, id_of, is_of, key_hash,
)

cdef enum:
    BEFORE_MOST = 64                # writes of a key among which the newest is looked for


cdef void take_back(WriteTable table, uint64_t hash, const WriteId* id) noexcept nogil:
    cdef Origin* origin = table.origin_of(id)
    if id.sequence <= origin.highest and origin.highest - id.sequence < WINDOW:
        table.bits_of(origin)[(id.sequence % WINDOW) >> 6] &= ~(<uint64_t>1 << (id.sequence & 63))
    leave_out(table, hash, id)


cdef void lacks_value(WriteTable table, uint64_t hash) noexcept nogil:
    cdef Bucket* bucket = &table.buckets[hash & table.bucket_mask]
    cdef int way = table.find(bucket, hash)
    if way >= 0:
        bucket.entries[way].flags |= ENTRY_LACKING


cdef void leave_out(WriteTable table, uint64_t hash, const WriteId* id) noexcept nogil:
    cdef Bucket* bucket = &table.buckets[hash & table.bucket_mask]
    cdef int way = table.find(bucket, hash)
    cdef uint64_t at = bucket.entries[way].recent if way >= 0 else 0
    cdef Recent* recent
    cdef Recent* newer = NULL
    while at and at + table.recent_mask >= table.kept.recent_count:
        recent = &table.recents[(at - 1) & table.recent_mask]
        if recent.writer != BOUNDARY and recent.sequence == id.sequence and is_of(id, &table.writers[recent.writer]):
            recent.hash = 0
            if newer == NULL:
                bucket.entries[way].recent = 0 if recent.back in (0, GONE) else at - recent.back
            else:
                newer.back = recent.back if recent.back in (0, GONE) else newer.back + recent.back
            if bucket.entries[way].stamp == recent.stamp and bucket.entries[way].writer == recent.writer:
                step_back(table, bucket, way, recent)
            if bucket.entries[way].over_stamp == recent.stamp and bucket.entries[way].over_writer == recent.writer:
                bucket.entries[way].over_stamp -= 1     # else it would count as applied when it comes again
            return
        newer = recent
        at = 0 if recent.back in (0, GONE) else at - recent.back


cdef void take_in(WriteTable table, uint64_t hash, const WriteId* id, uint64_t stamp) noexcept nogil:
    """Newer writes may have been noted, but the datastore had them in order."""
    cdef Bucket* bucket = &table.buckets[hash & table.bucket_mask]
    cdef int way = table.find(bucket, hash)
    cdef bint was_disordered = way >= 0 and bucket.entries[way].flags & ENTRY_DISORDERED
    cdef uint64_t place = table.kept.recent_count
    table.note(hash, WRITE_ORDERED, FAMILY_MIXED, id, stamp, COMES_FIRST)
    if table.kept.recent_count > place:
        table.recents[place & table.recent_mask].is_answered = True
    bucket = &table.buckets[hash & table.bucket_mask]   # there may be more of them now
    way = table.find(bucket, hash)
    if way >= 0 and not was_disordered:
        bucket.entries[way].flags &= ~<int>ENTRY_DISORDERED


cdef void step_back(WriteTable table, Bucket* bucket, int way, const Recent* left_out) noexcept nogil:
    """The newest write of a key is left out: the one before it is the newest again."""
    cdef Entry* entry = &bucket.entries[way]
    cdef bint was_over = entry.over_stamp == left_out.stamp and entry.over_writer == left_out.writer
    cdef uint64_t at = entry.recent
    cdef Recent* recent
    cdef Recent* newest = NULL
    cdef Recent* over = NULL
    cdef int _seen
    if (entry.flags | left_out.flags) & (ENTRY_COPIED | ENTRY_GIVEN | ENTRY_PUBLISHED) or left_out.back == GONE:
        return
    if at == 0:
        bucket.hashes[way] = 0
        return
    for _seen in range(BEFORE_MOST):
        if at == 0:
            break
        recent = &table.recents[(at - 1) & table.recent_mask]
        if at + table.recent_mask < table.kept.recent_count or recent.writer == BOUNDARY or recent.back == GONE:
            return
        if newest == NULL or table.is_less(newest.stamp, newest.writer, recent.stamp, recent.writer):
            newest = recent
        if over == NULL and recent.is_over:
            over = recent
        if recent.late == 0 and (over != NULL or not was_over):
            at = 0
            break
        at = 0 if recent.back == 0 else at - recent.back
    if at:
        return
    entry.stamp, entry.writer = newest.stamp, newest.writer
    if was_over:
        entry.over_stamp = over.stamp if over != NULL else 0
        entry.over_writer = over.writer if over != NULL else <uint16_t>0
        entry.family = FAMILY_MIXED
        entry.flags |= <uint8_t>(newest.flags & (ENTRY_DISORDERED | ENTRY_LACKING))


def take_back_key(WriteTable table, bytes key, id):
    cdef WriteId what = id_of(id)
    take_back(table, key_hash(key, len(key)), &what)


def leave_out_key(WriteTable table, bytes key, id):
    cdef WriteId what = id_of(id)
    leave_out(table, key_hash(key, len(key)), &what)
