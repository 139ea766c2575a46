"""A write table goes on where that of a killed process ended: what it applied is not applied again when it comes again.

    memory that outlives the process    | settled: the datastore has answered these | begun, perhaps not executed |
    the next one                        | known, as before                          | unsure: they are not applied
                                                                                      when they come again, but copied

The table has them all, as most have been executed: where replicas are compared, this one has the newest. What it
publishes is said to lack them, until that comparison has made all replicas of the key equal.

What it is not: it does not know the datastore. Whoever finds that it has lost its content tells the table (take_over).

Invariants: what the table kept of a key beyond its recent writes is forgotten, and counts as such: the floor of all
buckets rises to the newest write that has been overwritten.
"""

from libc.stdint cimport uint32_t, uint64_t
from libc.stdlib cimport malloc, qsort

from dynomite_mp.cluster.replicas.write_table cimport (
    BOUNDARY, ENTRY_COPIED, GONE, Bucket, Entry, Kept, Origin, Recent, WriteId, WriteTable, Writer, id_hash, id_of,
    key_hash,
)

cdef enum:
    DOUBT_NS = 25000000000          # longer than the next process is as unsure


cdef int compare(const void* one, const void* other) noexcept nogil:
    cdef uint64_t a = (<const uint64_t*>one)[0]
    cdef uint64_t b = (<const uint64_t*>other)[0]
    return (a > b) - (a < b)


cdef int restore(WriteTable table) except -1:
    """Nothing where no process has used its memory before."""
    cdef Kept* kept = table.kept
    cdef uint64_t last = kept.recent_count
    cdef uint64_t sure = min(kept.settled, last)
    cdef uint64_t place
    cdef int i
    if last == 0:
        return 0
    for i in range(kept.origin_count):
        table.uses = max(table.uses, table.origins[i].used)
    if last > table.recent_mask + 1 and last - table.recent_mask - 1 > kept.first:
        kept.first = last - table.recent_mask - 1
        table.raise_floors(table.newest_gone(0))
    table.unsure = <uint64_t*>malloc((last - max(sure, kept.first) + 1) * sizeof(uint64_t))
    if table.unsure == NULL:
        raise MemoryError
    for place in range(kept.first + 1, last + 1):
        if table.recents[(place - 1) & table.recent_mask].hash:
            restore_one(table, place, place <= sure)
    if kept.origin_count:
        note_marked(table, &table.origins[kept.marked_origin], kept.marked)
    qsort(table.unsure, table.unsure_count, sizeof(uint64_t), compare)
    return 0


cdef void note_marked(WriteTable table, const Origin* origin, uint64_t sequence) noexcept nogil:
    """The write that was marked as seen last: the process may have ended before it was among the recent ones."""
    cdef Writer writer
    cdef Recent* recent
    cdef uint64_t place = table.kept.recent_count
    writer.node, writer.boot, writer.worker = origin.node, origin.boot, origin.worker
    while place > table.kept.first:
        recent = &table.recents[(place - 1) & table.recent_mask]
        if recent.sequence == sequence and recent.writer != BOUNDARY and id_hash(
                &table.writers[recent.writer], sequence) == id_hash(&writer, sequence):
            return
        place -= 1
    note_unsure(table, &writer, sequence)


cdef void note_unsure(WriteTable table, const Writer* writer, uint64_t sequence) noexcept nogil:
    table.unsure[table.unsure_count] = id_hash(writer, sequence)
    table.unsure_count += 1


cdef void restore_one(WriteTable table, uint64_t place, bint is_sure) noexcept nogil:
    """The write at this place among the recent ones, behind all before it."""
    cdef Recent* recent = &table.recents[(place - 1) & table.recent_mask]
    cdef Bucket* bucket = table.roomy_bucket(recent.hash)
    cdef int way = table.find(bucket, recent.hash)
    cdef bint is_write = recent.writer != BOUNDARY
    cdef bint is_first = way < 0
    cdef Entry* entry
    if is_first:
        way = table.insert(bucket, recent.hash, recent.stamp, recent.writer if is_write else 0)
    entry = &bucket.entries[way]
    table.highest[0] = max(table.highest[0], recent.stamp)
    if is_write and table.is_less(entry.stamp, entry.writer, recent.stamp, recent.writer):
        entry.stamp, entry.writer = recent.stamp, recent.writer
    if is_write and not is_sure:
        note_unsure(table, &table.writers[recent.writer], recent.sequence)
    if recent.back and not is_first:
        recent.back = <uint32_t>(place - entry.recent) if entry.recent else <uint32_t>GONE
    elif recent.back:
        recent.back = GONE
    entry.recent = place
    entry.family = recent.family
    entry.flags = recent.flags
    if not is_write:
        entry.flags |= ENTRY_COPIED
        bucket.boundary = max(bucket.boundary, recent.stamp)
    elif recent.is_over and table.is_less(entry.over_stamp, entry.over_writer, recent.stamp, recent.writer):
        entry.over_stamp, entry.over_writer = recent.stamp, recent.writer


cdef int unsure_writes(WriteTable table, uint64_t hash, bint settles) noexcept nogil:
    """Of a key; `settles`: they are in doubt until now."""
    cdef const Bucket* bucket = &table.buckets[hash & table.bucket_mask]
    cdef int way = table.find(bucket, hash) if table.unsure_count else -1
    cdef uint64_t at = bucket.entries[way].recent if way >= 0 else 0
    cdef const Recent* recent
    cdef int found = 0
    while at and at + table.recent_mask >= table.kept.recent_count and table.unsure_count:
        recent = &table.recents[(at - 1) & table.recent_mask]
        if recent.writer != BOUNDARY:
            found += table.is_unsure(&table.writers[recent.writer], recent.sequence, settles)
        at = 0 if recent.back in (0, GONE) else at - recent.back
    return found


cdef void settle_key(WriteTable table, uint64_t hash) noexcept nogil:
    unsure_writes(table, hash, True)


cdef bint is_in_doubt(WriteTable table, uint64_t hash, uint64_t now_ns) noexcept nogil:
    return table.unsure_count > 0 and (
        table.settles_ns == 0 or now_ns < table.settles_ns + DOUBT_NS) and unsure_writes(table, hash, False) > 0


def go_on(WriteTable table):
    restore(table)


def settle(WriteTable table, bytes key):
    settle_key(table, key_hash(key, len(key)))


def is_unsure(WriteTable table, id):
    cdef WriteId what = id_of(id)
    return table.is_unsure(&table.writers[table.writer_of(&what)], what.sequence, False)
