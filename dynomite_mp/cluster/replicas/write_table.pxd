# The face of write_table.pyx: what a replica remembers of recent writes, and what it decides by that.
cimport cython
from cpython.buffer cimport Py_buffer
from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t


cpdef enum:
    # Conflict classes, with the numbers of the command table
    WRITE_OVERWRITE = 1
    WRITE_COMMUTE = 2
    WRITE_ORDERED = 3
    WRITE_WHOLE = 5                 # the value that the key has at its lead: mends whatever came in another order

    # Families of writes that commute with each other
    FAMILY_NONE = 0                 # since the last overwrite: none
    FAMILY_MIXED = 255              # of several families, or of one that has an order

    # What to do with a write
    NOTE_APPLY = 0
    NOTE_APPLY_AND_COPY = 1         # apply; then the key is to be copied from another replica
    NOTE_STALE = 2                  # skip: an applied overwrite is newer. A success
    NOTE_DUPLICATE = 3              # skip: applied before. A success
    NOTE_SKIP_AND_COPY = 4          # skip; the key is to be copied from another replica

    # How a write has come
    COMES_FIRST = 0                 # as far as anybody knows
    COMES_UNSEEN = 1                # again or late, but its id was never seen here: only a copied value may hold it
    COMES_AGAIN = 2                 # again, and whether it was applied here is not known

    ENTRY_DISORDERED = 2            # flags: writes were applied in another order than that of their stamps
    ENTRY_LACKING = 4               # a write was skipped that may be missing: only a copy can bring it

cdef enum:
    # Flags, not told
    ENTRY_COPIED = 8                # the value came as a copy, up to whose boundary not all is known
    ENTRY_PUBLISHED = 16            # the newest stamp is that of a published value, not of a write
    ENTRY_GIVEN = 32                # another node has published the value
    ENTRY_UNHEARD = 64              # no write is known, only that the value was published
    ENTRY_UNTOLD = 128              # nor which writes are in a value that another node has published
    WAYS = 7
    MARKS = 64
    RECENTS = 262144                # of a node: 50 s of 5,000 writes a second
    PARTS = 16                      # of the recent writes: how new those may be that have been overwritten
    WINDOW = 4194304                # sequence numbers of one origin: a minute of all that a node can take
    BOUNDARY = 0xFFFF               # Recent.writer: up to this stamp writes may be unknown, by a copy
    GONE = 0xFFFFFFFF               # Recent.back: there was one before it, which has been overwritten


cdef struct WriteId:
    uint64_t origin_node
    uint32_t origin_boot
    uint32_t origin_worker          # its number; the upper half is the mark of its datacenter, 0 of an older release
    uint64_t sequence


cdef struct Entry:                  # half a cache line
    uint64_t stamp                  # of the newest write
    uint64_t over_stamp             # of the newest overwrite
    uint64_t recent                 # 1 + position of the key's last write among the recent ones
    uint16_t writer                 # of the newest write
    uint16_t over_writer
    uint8_t flags
    uint8_t family
    uint16_t since_given            # writes since then


cdef struct Bucket:                 # a cache line, and its entries behind it
    uint64_t floor                  # stamps up to this one may have been forgotten
    uint64_t[WAYS] hashes           # 0: free
    Entry[WAYS] entries             # two share a cache line
    uint64_t boundary               # the highest of a key that was copied: it outlasts the recent writes
    uint64_t[3] unused


cdef struct Recent:
    uint64_t stamp
    uint64_t sequence
    uint64_t hash                   # of its key; 0: it is left out, see refused_writes
    uint32_t back                   # so far in front of it stands the write of the same key before it; 0: gone, or none
    uint16_t writer
    uint16_t late                   # ms by which a write of the key that came before it is newer; LATEST: or more
    uint8_t is_answered             # the datastore had executed it when it was noted, so its place tells no order
    uint8_t is_over                 # the rest is for the table of the next process: an overwrite,
    uint8_t family                  # and what the key's entry said with it
    uint8_t flags


cdef struct Writer:                 # a process that stamps writes
    uint64_t node
    uint32_t boot
    uint32_t worker


cdef struct Origin:                 # window of the sequence numbers of one origin
    uint64_t node
    uint32_t boot
    uint32_t worker
    uint64_t floor                  # of writes with a stamp up to this one nobody knows whether they were seen
    uint64_t highest
    uint64_t used
    uint64_t newest                 # the highest stamp of any origin when a write of this one came last


cdef struct Kept:                   # of the table, where the next process finds it
    uint64_t recents                # how many there can be; 0: nothing is here yet
    uint64_t recent_count
    uint64_t first                  # no key has its writes up to this one any more
    uint64_t settled                # the datastore has answered all up to this one
    uint64_t first_floor            # of all buckets
    uint64_t born                   # the same when the table was made
    uint64_t contained              # writes up to this stamp that come again are in what the datastore was given
    uint64_t lost_floor             # no write of an origin that had to make room is newer
    uint64_t marked                 # the number that was marked as seen last, perhaps without its write's coming here
    int marked_origin               # and whose
    int origin_count
    uint32_t writer_count
    uint64_t[PARTS] tops            # the highest stamp when each of them was begun


cdef struct Mark:
    uint64_t at_ns
    uint64_t place                  # how many writes there were


cdef extern from *:
    """
    #define write_table_fetch(p) __builtin_prefetch((p), 1)
    """
    void write_table_fetch(const void* p) noexcept nogil


@cython.final
cdef class WriteTable:
    cdef Bucket* buckets
    cdef Writer* writers            # by the numbers that stand for them in entries and recents
    cdef uint16_t latest_writer
    cdef uint64_t* highest          # of all stamps
    cdef uint64_t own_highest
    cdef uint64_t bucket_mask
    cdef uint64_t buckets_most
    cdef uint64_t evicted           # keys that had to make room since there are so many buckets
    cdef Kept* kept
    cdef Recent* recents
    cdef uint64_t recent_mask
    cdef uint64_t part_mask
    cdef Origin* origins
    cdef uint64_t* bits             # theirs
    cdef void* own_memory           # that all this lies in, if it is not to outlive the process
    cdef Py_buffer view
    cdef uint64_t* unsure           # hashes, ascending: writes that a killed process had begun
    cdef size_t unsure_count
    cdef uint64_t settles_ns        # until then the next process is to be as unsure
    cdef Mark[MARKS] marks
    cdef int first_mark
    cdef int mark_count
    cdef int latest_origin
    cdef uint64_t uses
    cdef readonly uint64_t newest   # of a STALE verdict: the newest stamp known

    cdef bint make_buckets(self, uint64_t count) noexcept nogil
    cdef void grow(self) noexcept nogil
    cdef Bucket* roomy_bucket(self, uint64_t hash) noexcept nogil
    cdef int seen(self, const WriteId* id, uint64_t stamp, bint is_resent) noexcept nogil
    cdef void keep_highest(self, uint64_t* word) noexcept
    cdef void settle(self, uint64_t now_ns, uint64_t oldest_ns) noexcept nogil
    cdef uint64_t hash_at(self, const Entry* entry) noexcept nogil
    cdef uint64_t* bits_of(self, const Origin* origin) noexcept nogil
    cdef bint is_unsure(self, const Writer* writer, uint64_t sequence, bint comes_again) noexcept nogil
    cdef void shift(self, uint64_t ahead) noexcept
    cdef int note(self, uint64_t hash, int klass, int family, const WriteId* id, uint64_t stamp,
                  int coming) noexcept nogil
    cdef int find(self, const Bucket* bucket, uint64_t hash) noexcept nogil
    cdef uint64_t stamp_of(self, uint64_t hash) noexcept nogil
    cdef bint is_unlike(self, uint64_t hash, uint64_t stamp, uint64_t since) noexcept nogil
    cdef bint is_unheard(self, uint64_t hash) noexcept nogil
    cdef void unpublish(self, uint64_t hash) noexcept nogil
    cdef int insert(self, Bucket* bucket, uint64_t hash, uint64_t stamp, uint16_t writer) noexcept nogil
    cdef void remember(self, Entry* entry, uint16_t writer, uint64_t sequence, uint64_t stamp) noexcept nogil
    cdef int note_whole(self, Entry* entry, uint16_t writer, uint64_t stamp) noexcept nogil
    cdef int note_late(self, Entry* entry, uint16_t writer, uint64_t sequence, uint64_t stamp) noexcept nogil
    cdef void note_lacking(self, uint64_t hash, int klass, const WriteId* id, uint64_t stamp) noexcept nogil
    cdef void was_shipped(self, uint64_t hash, const WriteId* id, uint64_t stamp, bint is_over,
                          bint is_further) noexcept nogil
    cdef bint is_above_writes(self, const Entry* entry, uint64_t stamp, uint16_t writer) noexcept nogil
    cdef uint64_t boundary_of(self, const Bucket* bucket, const Entry* entry) noexcept nogil
    cdef uint64_t newest_of(self, uint64_t hash, uint32_t dc_mark, bint is_own, uint64_t most) noexcept nogil
    cdef const Recent* before(self, uint64_t* at, uint64_t* reached, uint64_t* horizon) noexcept nogil
    cdef uint64_t newest_gone(self, uint64_t reached) noexcept nogil
    cdef uint16_t lateness(self, const Entry* entry, uint64_t stamp) noexcept nogil
    cdef tuple head(self, const Entry* entry)
    cdef tuple overwrite(self, const Entry* entry)
    cdef int remember_all(self, Entry* entry, ids, stamps) except -1
    cdef uint16_t writer_of(self, const WriteId* id) noexcept nogil
    cdef void forget(self) noexcept nogil
    cdef void was_given(self, uint64_t hash, bint is_told) noexcept nogil
    cdef bint is_less(self, uint64_t stamp, uint16_t writer, uint64_t other_stamp, uint16_t other) noexcept nogil
    cdef void raise_floors(self, uint64_t stamp) noexcept nogil
    cdef Origin* origin_of(self, const WriteId* id) noexcept nogil
    cdef uint8_t mark(self, Origin* origin, uint64_t sequence) noexcept nogil
    cdef inline void fetch(self, uint64_t hash) noexcept nogil:
        # Tells the processor which lines note() will want soon, nearly always: to wait for them is most of its cost.
        cdef Bucket* bucket = &self.buckets[hash & self.bucket_mask]
        write_table_fetch(bucket)
        write_table_fetch(bucket.entries)
        write_table_fetch(&bucket.entries[2])       # where one key in seven is while buckets are few


cdef inline bint is_of(const WriteId* id, const Writer* writer) noexcept nogil:
    return (writer.node == id.origin_node and writer.boot == id.origin_boot and writer.worker == id.origin_worker)


cdef uint64_t id_hash(const Writer* writer, uint64_t sequence) noexcept nogil
cdef uint64_t key_hash(const char* key, size_t n) noexcept nogil
cdef WriteId id_of(id)
