"""What a replica remembers of recent writes, and what it decides by that: apply, skip, or have the key copied.

What it is: the conflict rules, so that replicas that get the same writes in different orders end up equal.

    class      older than an applied overwrite   older than another write, newer than the last overwrite   else
    overwrite  STALE                             SKIP_AND_COPY                                             APPLY
    whole      STALE                             SKIP_AND_COPY                                             APPLY
    commute    STALE                             APPLY, if all writes since then commute with it           APPLY
    ordered    STALE                             APPLY_AND_COPY                                            APPLY

    buckets    | floor, hashes of up to 7 keys |   a key that has to go raises its bucket's floor
      entries  | what is known of a key        |   .recent -> position of its last write
    recents    | circular: ids and stamps of writes, chained by key |
    writers    | the processes that stamp writes; entries and recents have their numbers |
    origins    | for each process that stamps writes: which of its last 2 ** 22 sequence numbers were seen |

What it is not: it applies nothing and does not know what a key's value is.

Invariants: bounded memory; few buckets at first, as keys in few places are found faster, and twice as many when keys
have to make room, up to `buckets_most`; what was forgotten is never taken for new: a write that was sent again and is
not above the floor of its bucket is not applied, its key is copied. Ties of stamps: the larger node wins.
The highest stamp may be kept where it outlives the table: it is the floor of the next one (keep_highest). So may all
but the buckets (memory): the next one goes on from there (cluster.replicas.restored_writes).
"""

from cpython.buffer cimport PyBUF_SIMPLE, PyBUF_WRITABLE, PyBuffer_Release, PyObject_GetBuffer
from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free
from libc.string cimport memmove, memset

from dynomite_mp.proto.digest cimport bytes_digest

cdef extern from "<stdlib.h>" nogil:
    void* aligned_alloc(size_t alignment, size_t size)

cdef extern from "<sys/mman.h>" nogil:
    int madvise(void* start, size_t size, int advice)
    int MADV_HUGEPAGE

cdef enum:
    LINE_BYTES = 64
    HUGE_BYTES = 2097152            # a page, where the system has such large ones
    WINDOW_WORDS = WINDOW // 64
    HEAD_BYTES = 4096               # sizeof(Kept), and some
    ORIGINS = 512                   # a window takes memory only as far as it is used
    RESTAMPED = 30000 << 16         # stamps of 30 s: a lead gives a write another one, and may send that again
    WRITERS = 4096                  # processes; with one more the table begins anew
    EVICTED_MOST = 16               # keys that had to make room, before there are more buckets
    UNSURE_NS = 5000000000          # in which others send again what a killed process had begun
    UNTOLD_MOST = 4096              # writes of a key that are looked at without being told
    BOUNDS_MOST = 16
    NEWEST_MOST = 64                # writes of a key among which the newest of one side is looked for
    LATEST = 0xFFFF
    IS_NEW = 0
    WAS_SEEN = 1
    IS_BELOW = 2


cdef uint64_t NEWEST = ~<uint64_t>0


cdef uint64_t key_hash(const char* key, size_t n) noexcept nogil:
    """Of a key, never 0. The digest's low bits know little of a key's last letters, and they name the bucket."""
    cdef uint64_t hash = bytes_digest(key, n)
    hash ^= hash >> 32
    return hash if hash else 1


cdef inline uint64_t reach_of(const Recent* recent) noexcept nogil:
    """No write of the key that came before it has a newer stamp."""
    return NEWEST if recent.late == LATEST else recent.stamp + (<uint64_t>recent.late << 16)


cdef uint64_t id_hash(const Writer* writer, uint64_t sequence) noexcept nogil:
    """Of a write; the same at every replica."""
    cdef uint64_t x = writer.node ^ (<uint64_t>writer.boot << 32) ^ (<uint64_t>writer.worker << 48)
    x = (x ^ (x >> 30)) * <uint64_t>0xBF58476D1CE4E5B9 + sequence
    x = (x ^ (x >> 27)) * <uint64_t>0x94D049BB133111EB
    return x ^ (x >> 31)


cdef size_t room_for(uint64_t recents) noexcept nogil:
    return (HEAD_BYTES + WRITERS * sizeof(Writer) + ORIGINS * (sizeof(Origin) + <size_t>WINDOW_WORDS * 8)
            + recents * sizeof(Recent))


cdef class WriteTable:
    def __cinit__(self, uint64_t floor, *, uint64_t buckets=8192, uint64_t buckets_most=0, uint64_t recents=65536,
                  memory=None):
        cdef char* at
        if buckets & (buckets - 1) or recents & (recents - 1) or buckets_most & (buckets_most - 1) or not (
                buckets and recents):
            raise ValueError("sizes are powers of two")
        self.buckets_most = buckets_most
        self.recent_mask = recents - 1
        self.part_mask = max(recents // PARTS, 1) - 1
        if memory is None:
            self.own_memory = calloc(1, room_for(recents))
            at = <char*>self.own_memory
        else:
            PyObject_GetBuffer(memory, &self.view, PyBUF_SIMPLE | PyBUF_WRITABLE)
            if <size_t>self.view.len < room_for(recents):
                raise ValueError(f"{self.view.len} bytes are too few for {recents} recent writes")
            at = <char*>self.view.buf
        if at == NULL or not self.make_buckets(buckets):
            raise MemoryError
        self.kept = <Kept*>at
        self.writers = <Writer*>(at + HEAD_BYTES)
        self.origins = <Origin*>(self.writers + WRITERS)
        self.bits = <uint64_t*>(self.origins + ORIGINS)
        self.recents = <Recent*>(self.bits + ORIGINS * WINDOW_WORDS)
        self.highest = &self.own_highest
        if self.kept.recents != recents:
            self.kept.recents = recents
            self.kept.first_floor = self.kept.born = floor

    def __dealloc__(self):
        free(self.buckets)
        free(self.own_memory)
        free(self.unsure)
        PyBuffer_Release(&self.view)

    cdef bint make_buckets(self, uint64_t count) noexcept nogil:
        """Empty ones; False: there is no memory for them, and the old ones stay. Any of them may be the next: in pages
        of the usual size most of what it takes to find one is to find its page."""
        cdef size_t page = HUGE_BYTES if count * sizeof(Bucket) > HUGE_BYTES else LINE_BYTES
        cdef size_t size = (count * sizeof(Bucket) + page - 1) & ~(page - 1)
        cdef void* room = aligned_alloc(page, size)
        if room == NULL:
            return False
        if page == HUGE_BYTES:
            madvise(room, size, MADV_HUGEPAGE)      # where that is refused it is only slower
        memset(room, 0, size)
        self.buckets = <Bucket*>room
        self.bucket_mask = count - 1
        return True

    cdef void grow(self) noexcept nogil:
        """Twice as many buckets, each with what the one had that its keys come from."""
        cdef Bucket* buckets = self.buckets
        cdef uint64_t count = self.bucket_mask + 1
        cdef uint64_t i
        cdef int way, place
        cdef Bucket* bucket
        self.evicted = 0
        if count >= self.buckets_most or not self.make_buckets(count * 2):
            return
        for i in range(count * 2):
            self.buckets[i].floor = buckets[i & (count - 1)].floor
            self.buckets[i].boundary = buckets[i & (count - 1)].boundary
        for i in range(count):
            for way in range(WAYS):
                if buckets[i].hashes[way] == 0:
                    continue
                bucket = &self.buckets[buckets[i].hashes[way] & self.bucket_mask]
                place = self.find(bucket, 0)
                bucket.hashes[place] = buckets[i].hashes[way]
                bucket.entries[place] = buckets[i].entries[way]
        free(buckets)

    cdef inline Bucket* roomy_bucket(self, uint64_t hash) noexcept nogil:
        if self.evicted > EVICTED_MOST:
            self.grow()
        return &self.buckets[hash & self.bucket_mask]

    # ---- one write

    cdef int note(self, uint64_t hash, int klass, int family, const WriteId* id, uint64_t stamp,
                  int coming) noexcept nogil:
        """What to do with a write of a key, NOTE_*; what is applied is remembered. `coming`: COMES_*."""
        cdef uint16_t writer = self.writer_of(id)
        cdef Bucket* bucket = self.roomy_bucket(hash)
        cdef int way = self.find(bucket, hash)
        cdef bint is_below = stamp <= bucket.floor or stamp <= self.kept.first_floor
        cdef bint is_newest = True
        cdef Entry* entry = NULL
        self.highest[0] = max(self.highest[0], stamp)
        if stamp <= self.kept.contained and coming == COMES_AGAIN:
            return NOTE_DUPLICATE
        if way >= 0:
            entry = &bucket.entries[way]
            is_newest = not self.is_less(stamp, writer, entry.stamp, entry.writer)
        if is_below and is_newest and (coming == COMES_AGAIN or klass == WRITE_WHOLE):
            self.newest = max(bucket.floor, self.kept.first_floor)       # newer ones may have been forgotten
            return NOTE_SKIP_AND_COPY
        if way < 0:
            entry = &bucket.entries[self.insert(bucket, hash, stamp, writer)]
            if klass == WRITE_OVERWRITE:
                entry.over_stamp, entry.over_writer = stamp, writer
            else:
                entry.family = <uint8_t>(family if klass == WRITE_COMMUTE else FAMILY_MIXED)
            if klass != WRITE_WHOLE:                # that is no write: the next published value will not have its id
                self.remember(entry, writer, id.sequence, stamp)
            # If it is below the floor, what came after it may have been forgotten.
            entry.flags = (ENTRY_DISORDERED if is_below else 0) | (ENTRY_UNHEARD if klass == WRITE_WHOLE else 0)
            return NOTE_APPLY_AND_COPY if is_below else NOTE_APPLY
        if is_newest and klass == WRITE_OVERWRITE:
            entry.stamp = entry.over_stamp = stamp
            entry.writer = entry.over_writer = writer
            entry.family = FAMILY_NONE
            entry.flags = ENTRY_DISORDERED if is_below else 0
            self.remember(entry, writer, id.sequence, stamp)
            return NOTE_APPLY_AND_COPY if is_below else NOTE_APPLY
        self.newest = entry.stamp
        if self.is_less(stamp, writer, entry.over_stamp, entry.over_writer):
            return NOTE_STALE
        if klass == WRITE_WHOLE and not is_newest:
            return NOTE_SKIP_AND_COPY               # the next one will have both
        if klass == WRITE_WHOLE:
            return self.note_whole(entry, writer, stamp)
        if klass == WRITE_OVERWRITE:
            return self.note_late(entry, writer, id.sequence, stamp)
        if coming and (is_below and coming == COMES_AGAIN or stamp <= self.boundary_of(bucket, entry)):
            return NOTE_SKIP_AND_COPY               # it may be in the value without being known
        if klass != WRITE_COMMUTE or (entry.family != FAMILY_NONE and entry.family != family):
            family = FAMILY_MIXED
        entry.family = <uint8_t>family
        self.remember(entry, writer, id.sequence, stamp)
        if is_newest:
            entry.stamp = stamp
            entry.writer = writer
            entry.flags &= ~<int>ENTRY_PUBLISHED
            return NOTE_APPLY_AND_COPY if is_below else NOTE_APPLY
        if family != FAMILY_MIXED and not is_below:
            return NOTE_APPLY
        entry.flags |= ENTRY_DISORDERED
        return NOTE_APPLY_AND_COPY

    cdef int note_whole(self, Entry* entry, uint16_t writer, uint64_t stamp) noexcept nogil:
        entry.stamp, entry.writer = stamp, writer
        entry.family = FAMILY_MIXED
        entry.flags = entry.flags & (ENTRY_COPIED | ENTRY_GIVEN | ENTRY_UNHEARD | ENTRY_UNTOLD) | ENTRY_PUBLISHED
        return NOTE_APPLY

    cdef int note_late(self, Entry* entry, uint16_t writer, uint64_t sequence, uint64_t stamp) noexcept nogil:
        """An overwrite behind newer writes, but not behind a newer overwrite."""
        cdef bint is_above = entry.flags & ENTRY_PUBLISHED and self.is_above_writes(entry, stamp, writer)
        if self.is_less(entry.over_stamp, entry.over_writer, stamp, writer):
            # It belongs into the copy: what it wipes is stale from now on, and who has not got it is no source.
            entry.over_stamp, entry.over_writer = stamp, writer
            self.remember(entry, writer, sequence, stamp)
            if is_above:
                return NOTE_APPLY_AND_COPY          # the published value may not have it, and nothing else is newer
        elif not entry.flags & ENTRY_LACKING and not self.is_unsure(&self.writers[writer], sequence, True):
            return NOTE_DUPLICATE
        entry.flags |= ENTRY_DISORDERED | ENTRY_LACKING
        return NOTE_SKIP_AND_COPY

    cdef void note_lacking(self, uint64_t hash, int klass, const WriteId* id, uint64_t stamp) noexcept nogil:
        """A write of a key was skipped, though it may never have been applied: a copy has to come from who has it. Of a
        published value others do not know the id."""
        cdef uint16_t writer = self.writer_of(id)
        cdef Bucket* bucket = self.roomy_bucket(hash)
        cdef int way = self.find(bucket, hash)
        cdef Entry* entry
        if way < 0:
            way = self.insert(bucket, hash, stamp, writer)
            bucket.entries[way].family = FAMILY_MIXED
        entry = &bucket.entries[way]
        entry.flags |= ENTRY_LACKING
        if klass != WRITE_WHOLE:
            self.remember(entry, writer, id.sequence, stamp)
        if self.is_less(entry.stamp, entry.writer, stamp, writer):
            entry.stamp, entry.writer = stamp, writer

    cdef void was_shipped(self, uint64_t hash, const WriteId* id, uint64_t stamp, bint is_over,
                          bint is_further) noexcept nogil:
        """What a write that was executed here has become at the others: an overwrite, or, from its second effect on,
        a write with an id of its own."""
        cdef uint16_t writer = self.writer_of(id)
        cdef int way = self.find(&self.buckets[hash & self.bucket_mask], hash)
        cdef Entry* entry
        if way < 0:
            return
        entry = &self.buckets[hash & self.bucket_mask].entries[way]
        if is_over and self.is_less(entry.over_stamp, entry.over_writer, stamp, writer):
            entry.over_stamp, entry.over_writer = stamp, writer
        if is_further:
            self.seen(id, stamp, False)
            self.remember(entry, writer, id.sequence, stamp)

    cdef bint is_above_writes(self, const Entry* entry, uint64_t stamp, uint16_t writer) noexcept nogil:
        """Whether a write is newer than all others of the key, those that are forgotten too."""
        cdef const Recent* recent
        if entry.recent == 0:
            return True
        if entry.recent + self.recent_mask < self.kept.recent_count:
            return stamp > self.newest_gone(0)
        recent = &self.recents[(entry.recent - 1) & self.recent_mask]
        if recent.writer == BOUNDARY or recent.late:
            return stamp > reach_of(recent)
        return not self.is_less(stamp, writer, recent.stamp, recent.writer)

    cdef uint64_t boundary_of(self, const Bucket* bucket, const Entry* entry) noexcept nogil:
        """Up to this stamp a copied value may have writes that were not told with it."""
        cdef uint64_t at = entry.recent if entry.flags & ENTRY_COPIED else 0
        cdef Recent* recent
        while at and at + self.recent_mask >= self.kept.recent_count:
            recent = &self.recents[(at - 1) & self.recent_mask]
            if recent.writer == BOUNDARY:
                return recent.stamp
            at = 0 if recent.back in (0, GONE) else at - recent.back
        return bucket.boundary if entry.flags & ENTRY_COPIED else 0

    cdef uint64_t newest_of(self, uint64_t hash, uint32_t dc_mark, bint is_own, uint64_t most) noexcept nogil:
        """The highest stamp, at most so high, of a key's writes of this datacenter, or of the others. Where some are
        forgotten, or came within a value that was given: one that is not lower."""
        cdef Bucket* bucket = &self.buckets[hash & self.bucket_mask]
        cdef int way = self.find(bucket, hash)
        cdef uint64_t horizon = 0 if is_own else max(bucket.floor, self.kept.first_floor)
        cdef Entry* entry
        cdef uint64_t found = 0
        cdef uint64_t at
        cdef Recent* recent
        cdef bint is_given
        cdef int seen
        if way < 0:
            return horizon
        entry = &bucket.entries[way]
        at = entry.recent
        is_given = entry.flags & ENTRY_GIVEN and not is_own
        for seen in range(NEWEST_MOST):
            if at == 0 or at + self.recent_mask < self.kept.recent_count:
                break
            recent = &self.recents[(at - 1) & self.recent_mask]
            if recent.writer == BOUNDARY:
                horizon = 0 if is_own else max(horizon, recent.stamp)
                at = 0
                break
            if found < recent.stamp <= most and (self.writers[recent.writer].worker >> 16 == dc_mark) == is_own:
                found = recent.stamp
                is_given = is_given and seen >= entry.since_given
            if recent.back == GONE:
                break
            at = 0 if recent.back == 0 else at - recent.back
        if is_own:
            if found or at == 0 or entry.flags & ENTRY_PUBLISHED or self.writers[entry.writer].worker >> 16 != dc_mark:
                return found
            return min(most, entry.stamp)
        if is_given or (at and found == 0):
            return min(most, entry.stamp)
        return max(horizon, found, min(most, entry.over_stamp))

    cdef void was_given(self, uint64_t hash, bint is_told) noexcept nogil:
        """A key has its value from another node, with writes that may not be known here. `is_told`: it has named the
        latest of them."""
        cdef Bucket* bucket = &self.buckets[hash & self.bucket_mask]
        cdef int way = self.find(bucket, hash)
        if way >= 0:
            bucket.entries[way].flags = <uint8_t>(
                bucket.entries[way].flags & ~<int>ENTRY_UNTOLD | ENTRY_GIVEN | (0 if is_told else ENTRY_UNTOLD))
            bucket.entries[way].since_given = 0

    cdef bint is_less(self, uint64_t stamp, uint16_t writer, uint64_t other_stamp, uint16_t other) noexcept nogil:
        if stamp != other_stamp:
            return stamp < other_stamp
        return self.writers[writer].node < self.writers[other].node

    cdef int find(self, const Bucket* bucket, uint64_t hash) noexcept nogil:
        cdef int way
        for way in range(WAYS):
            if bucket.hashes[way] == hash:
                return way
        return -1

    cdef uint64_t stamp_of(self, uint64_t hash) noexcept nogil:
        """Of the newest write of a key; 0: none is known."""
        cdef Bucket* bucket = &self.buckets[hash & self.bucket_mask]
        cdef int way = self.find(bucket, hash)
        return bucket.entries[way].stamp if way >= 0 else 0

    cdef bint is_unlike(self, uint64_t hash, uint64_t stamp, uint64_t since) noexcept nogil:
        """Whether the newest write of a key is another one than at a replica, where it has this stamp, or 0. What came
        before `since`, or may have been forgotten here, is the same."""
        cdef uint64_t own = self.stamp_of(hash)
        if own == 0:
            since = max(since, max(self.buckets[hash & self.bucket_mask].floor, self.kept.first_floor))
        return own != stamp and max(own, stamp) > since

    cdef bint is_unheard(self, uint64_t hash) noexcept nogil:
        """Whether no write of a key is known here, but at most that its value was published."""
        cdef Bucket* bucket = &self.buckets[hash & self.bucket_mask]
        cdef int way = self.find(bucket, hash)
        return way < 0 or bucket.entries[way].flags & ENTRY_UNHEARD

    cdef void unpublish(self, uint64_t hash) noexcept nogil:
        """A value of such a key was not published after all: its stamp is not to speak for it."""
        cdef Bucket* bucket = &self.buckets[hash & self.bucket_mask]
        cdef int way = self.find(bucket, hash)
        if way >= 0 and bucket.entries[way].flags & ENTRY_UNHEARD:
            bucket.hashes[way] = 0

    cdef int insert(self, Bucket* bucket, uint64_t hash, uint64_t stamp, uint16_t writer) noexcept nogil:
        """A place for a key; the key with the oldest last write makes room, but those last that lack a write."""
        cdef Entry* entries = bucket.entries
        cdef int way, lacks
        cdef int oldest = 0
        for way in range(WAYS):
            if bucket.hashes[way] == 0:
                oldest = way
                break
            lacks = (entries[way].flags & ENTRY_LACKING) - (entries[oldest].flags & ENTRY_LACKING)
            if lacks < 0 or (lacks == 0 and entries[way].stamp < entries[oldest].stamp):
                oldest = way
        if bucket.hashes[oldest]:
            self.evicted += 1
            bucket.floor = max(bucket.floor, entries[oldest].stamp)
        bucket.hashes[oldest] = hash
        memset(&entries[oldest], 0, sizeof(Entry))
        entries[oldest].stamp = stamp
        entries[oldest].writer = writer
        return oldest

    cdef void remember(self, Entry* entry, uint16_t writer, uint64_t sequence, uint64_t stamp) noexcept nogil:
        cdef Recent* recent = &self.recents[self.kept.recent_count & self.recent_mask]
        cdef uint64_t place = self.kept.recent_count + 1
        cdef uint64_t back = place - entry.recent if entry.recent else 0
        cdef uint16_t late = self.lateness(entry, stamp) if stamp < entry.stamp and entry.recent else 0
        if self.kept.recent_count & self.part_mask == 0:
            self.kept.tops[self.kept.recent_count // (self.part_mask + 1) % PARTS] = self.highest[0]
        entry.flags &= ~<int>ENTRY_UNHEARD
        recent.stamp = stamp
        recent.sequence = sequence
        recent.hash = self.hash_at(entry)
        recent.back = <uint32_t>(back if back <= self.recent_mask else <uint64_t>GONE)
        recent.writer = writer
        recent.late = late
        recent.is_answered = False
        recent.is_over = entry.over_stamp == stamp and entry.over_writer == writer
        recent.family = entry.family
        recent.flags = entry.flags
        self.kept.recent_count = entry.recent = place
        entry.since_given += entry.since_given < 0xFFFF

    cdef uint64_t hash_at(self, const Entry* entry) noexcept nogil:
        """Of the key that an entry is for."""
        cdef Bucket* bucket = &self.buckets[(<const char*>entry - <const char*>self.buckets) // sizeof(Bucket)]
        return bucket.hashes[entry - bucket.entries]

    cdef uint16_t lateness(self, const Entry* entry, uint64_t stamp) noexcept nogil:
        """Of a write with this stamp: what others had missed comes behind newer writes."""
        cdef uint64_t newest = entry.stamp
        if entry.recent + self.recent_mask >= self.kept.recent_count:
            newest = reach_of(&self.recents[(entry.recent - 1) & self.recent_mask])
        if newest <= stamp:
            return 0
        return <uint16_t>min((newest - stamp + LATEST) >> 16, <uint64_t>LATEST)

    cdef uint16_t writer_of(self, const WriteId* id) noexcept nogil:
        """The number of a process that stamps writes."""
        cdef Writer* writer = &self.writers[self.latest_writer]
        cdef uint32_t i
        if self.kept.writer_count and is_of(id, writer):
            return self.latest_writer
        for i in range(self.kept.writer_count):
            writer = &self.writers[i]
            if is_of(id, writer):
                self.latest_writer = <uint16_t>i
                return self.latest_writer
        if self.kept.writer_count == WRITERS:
            self.forget()
        writer = &self.writers[self.kept.writer_count]
        writer.node, writer.boot, writer.worker = id.origin_node, id.origin_boot, id.origin_worker
        self.latest_writer = <uint16_t>self.kept.writer_count
        self.kept.writer_count += 1
        return self.latest_writer

    cdef void forget(self) noexcept nogil:
        """Everything but what was seen: the floor of all buckets rises to the newest stamp."""
        cdef uint64_t i
        self.raise_floors(self.highest[0])
        for i in range(self.bucket_mask + 1):
            self.buckets[i].floor = 0
            memset(self.buckets[i].hashes, 0, sizeof(self.buckets[i].hashes))
        self.kept.writer_count = 0
        self.kept.first = self.kept.recent_count

    cdef void raise_floors(self, uint64_t stamp) noexcept nogil:
        if stamp > self.kept.first_floor:
            self.kept.first_floor = stamp

    # ---- which writes were seen

    cdef int seen(self, const WriteId* id, uint64_t stamp, bint is_resent) noexcept nogil:
        """NOTE_APPLY: a write that was not seen, and is from now on; NOTE_DUPLICATE; NOTE_SKIP_AND_COPY: it was sent
        again, and nobody knows any more whether it was seen."""
        cdef Origin* origin = self.origin_of(id)
        cdef Writer writer
        cdef uint8_t what
        self.kept.marked_origin, self.kept.marked = self.latest_origin, id.sequence
        origin.newest = max(origin.newest, stamp, self.highest[0])
        what = self.mark(origin, id.sequence)
        if what == WAS_SEEN and self.unsure_count:
            writer.node, writer.boot, writer.worker = id.origin_node, id.origin_boot, id.origin_worker
            if self.is_unsure(&writer, id.sequence, True):
                return NOTE_SKIP_AND_COPY
        if what == WAS_SEEN or (is_resent and stamp <= self.kept.contained):
            return NOTE_DUPLICATE
        if is_resent and (what == IS_BELOW or stamp <= self.kept.born or stamp <= origin.floor):
            return NOTE_SKIP_AND_COPY
        return NOTE_APPLY

    cdef uint8_t mark(self, Origin* origin, uint64_t sequence) noexcept nogil:
        cdef uint64_t* bits = self.bits_of(origin)
        cdef uint64_t word, bit, i
        if sequence > origin.highest:
            if sequence - origin.highest >= WINDOW:
                memset(bits, 0, WINDOW // 8)
            else:
                for i in range(origin.highest + 1, sequence):
                    bits[(i % WINDOW) >> 6] &= ~(<uint64_t>1 << (i & 63))
            origin.highest = sequence
            bits[(sequence % WINDOW) >> 6] |= <uint64_t>1 << (sequence & 63)
            return IS_NEW
        if origin.highest - sequence >= WINDOW:
            return IS_BELOW
        word = (sequence % WINDOW) >> 6
        bit = <uint64_t>1 << (sequence & 63)
        if bits[word] & bit:
            return WAS_SEEN
        bits[word] |= bit
        return IS_NEW

    cdef uint64_t* bits_of(self, const Origin* origin) noexcept nogil:
        return self.bits + (origin - self.origins) * WINDOW_WORDS

    cdef bint is_unsure(self, const Writer* writer, uint64_t sequence, bint comes_again) noexcept nogil:
        """Whether a process before this one was killed while the datastore had this write, or was just to have it. When
        it comes again its key is copied, and that settles it."""
        cdef uint64_t wanted
        cdef size_t least = 0
        cdef size_t most = self.unsure_count
        cdef size_t at
        if most == 0:
            return False
        wanted = id_hash(writer, sequence)
        while least < most:
            at = (least + most) // 2
            if self.unsure[at] < wanted:
                least = at + 1
            else:
                most = at
        if least == self.unsure_count or self.unsure[least] != wanted:
            return False
        if comes_again:
            self.unsure_count -= 1
            memmove(&self.unsure[least], &self.unsure[least + 1], (self.unsure_count - least) * sizeof(uint64_t))
        return True

    cdef Origin* origin_of(self, const WriteId* id) noexcept nogil:
        """The window of an origin; the one that was not used for longest makes room."""
        cdef Origin* origin = &self.origins[self.latest_origin]
        cdef int i
        cdef int oldest = 0
        self.uses += 1
        if origin.node != id.origin_node or origin.boot != id.origin_boot or origin.worker != id.origin_worker or (
                self.kept.origin_count == 0):
            for i in range(self.kept.origin_count):
                origin = &self.origins[i]
                if (origin.node == id.origin_node and origin.boot == id.origin_boot
                        and origin.worker == id.origin_worker):
                    self.latest_origin = i
                    origin.used = self.uses
                    return origin
                if origin.used < self.origins[oldest].used:
                    oldest = i
            if self.kept.origin_count < ORIGINS:
                origin = &self.origins[self.kept.origin_count]
                self.latest_origin = self.kept.origin_count
                self.kept.origin_count += 1
            else:
                origin = &self.origins[oldest]
                # No higher than need be: all racks would skip a newcomer's first writes when their lead is lost.
                self.kept.lost_floor = max(self.kept.lost_floor, min(
                    self.highest[0], min(origin.newest, self.highest[0]) + RESTAMPED))
                self.latest_origin = oldest
                memset(self.bits_of(origin), 0, WINDOW // 8)
            origin.node, origin.boot, origin.worker = id.origin_node, id.origin_boot, id.origin_worker
            origin.floor = self.kept.lost_floor     # it may be one of those that had to make room
            origin.highest = id.sequence - 1 if id.sequence else 0
            origin.newest = 0
        origin.used = self.uses
        return origin

    # ---- for key copies and tests

    def note_key(self, bytes key, int klass, id, uint64_t stamp, *, int family=1, bint is_resent=False):
        cdef WriteId what = id_of(id)
        coming = COMES_AGAIN if is_resent else COMES_FIRST
        return self.note(key_hash(key, len(key)), klass, family, &what, stamp, coming)

    def lack_key(self, bytes key, id, uint64_t stamp, int klass=WRITE_ORDERED):
        cdef WriteId what = id_of(id)
        self.note_lacking(key_hash(key, len(key)), klass, &what, stamp)

    def seen_id(self, id, bint is_resent=False, uint64_t stamp=NEWEST):
        cdef WriteId what = id_of(id)
        return self.seen(&what, stamp, is_resent)

    cdef const Recent* before(self, uint64_t* at, uint64_t* reached, uint64_t* horizon) noexcept nogil:
        """The next older write of a key, NULL after the last that is known; up to horizon there may have been more."""
        cdef Recent* recent = &self.recents[(at[0] - 1) & self.recent_mask]
        if at[0] == 0:
            return NULL
        if at[0] + self.recent_mask < self.kept.recent_count:
            horizon[0] = max(horizon[0], self.newest_gone(reached[0]))
            return NULL
        if recent.writer == BOUNDARY:
            horizon[0] = recent.stamp
            return NULL
        reached[0] = reach_of(recent) if recent.stamp else reached[0]
        at[0] = 0 if recent.back in (0, GONE) else at[0] - recent.back
        if recent.back == GONE:
            horizon[0] = max(horizon[0], self.newest_gone(reached[0]))
        return recent

    cdef uint64_t newest_gone(self, uint64_t reached) noexcept nogil:
        """Of a key's writes that have been overwritten among the recent ones none has a newer stamp. `reached`: the
        newest stamp up to the one behind them, if it is known."""
        cdef uint64_t first = self.kept.recent_count - self.recent_mask - 1     # that is there
        cdef uint64_t top = self.kept.tops[(first + self.part_mask) // (self.part_mask + 1) % PARTS]
        return min(top, reached) if reached else top

    def entry(self, bytes key, int most=64, uint64_t since=0, int others_most=256):
        cdef uint64_t hash = key_hash(key, len(key))
        cdef Bucket* bucket = &self.buckets[hash & self.bucket_mask]
        cdef int way = self.find(bucket, hash)
        cdef uint64_t horizon = max(bucket.floor, self.kept.first_floor)
        cdef uint64_t reached = 0
        cdef uint64_t untold = 0
        cdef int left = UNTOLD_MOST
        cdef Entry* entry
        cdef uint64_t at
        cdef const Recent* recent
        cdef Writer* writer
        cdef list ids = []
        cdef list others = []
        cdef list stamps = []
        cdef list other_stamps = []
        if way < 0:
            return None
        entry = &bucket.entries[way]
        at = entry.recent
        while left:
            recent = self.before(&at, &reached, &horizon)
            if recent == NULL:
                break
            if len(others) == others_most:
                untold = max(untold, recent.stamp if recent.stamp else reached)
                left -= 1
                continue
            is_told = len(ids) < most and recent.stamp >= since and not self.is_less(
                recent.stamp, recent.writer, entry.over_stamp, entry.over_writer)
            writer = &self.writers[recent.writer]
            (ids if is_told else others).append((writer.node, writer.boot, writer.worker, recent.sequence))
            (stamps if is_told else other_stamps).append(recent.stamp)
        return (*self.head(entry), ids, *self.overwrite(entry), others, stamps, max(horizon, untold), other_stamps)

    def sums(self, bytes key, bounds):
        cdef uint64_t hash = key_hash(key, len(key))
        cdef Bucket* bucket = &self.buckets[hash & self.bucket_mask]
        cdef int way = self.find(bucket, hash)
        cdef uint64_t horizon = max(bucket.floor, self.kept.first_floor)
        cdef uint64_t reached = 0
        cdef int left = UNTOLD_MOST
        cdef int count = len(bounds)
        cdef int i
        cdef uint64_t[BOUNDS_MOST] limits
        cdef uint64_t[BOUNDS_MOST] found
        cdef Entry* entry
        cdef uint64_t at
        cdef const Recent* recent
        if way < 0 or count > BOUNDS_MOST:
            return None
        for i in range(count):
            limits[i] = bounds[i]
            found[i] = 0
        entry = &bucket.entries[way]
        at = entry.recent
        while left:
            recent = self.before(&at, &reached, &horizon)
            if recent == NULL:
                break
            left -= 1
            for i in range(1, count):
                if limits[i - 1] < recent.stamp <= limits[i]:
                    found[i] += id_hash(&self.writers[recent.writer], recent.sequence)
        if left == 0:
            horizon = max(horizon, reached)
        return (*self.head(entry), (), *self.overwrite(entry), (), (), horizon, (),
                [found[i] for i in range(1, count)])

    cdef tuple head(self, const Entry* entry):
        return (entry.stamp, self.writers[entry.writer].node,
                (entry.flags & (ENTRY_DISORDERED | ENTRY_LACKING)) + 256 * entry.family)

    cdef tuple overwrite(self, const Entry* entry):
        return (entry.over_stamp, self.writers[entry.over_writer].node if entry.over_stamp else 0)

    def put(self, bytes key, uint64_t stamp, uint64_t origin, int flags, ids, uint64_t over_stamp,
            uint64_t over_origin, others=(), stamps=(), uint64_t horizon=0, other_stamps=()):
        cdef uint64_t hash = key_hash(key, len(key))
        cdef Bucket* bucket = &self.buckets[hash & self.bucket_mask]
        cdef int way
        cdef Entry* entry
        cdef WriteId what
        cdef uint16_t writer
        if self.kept.writer_count + len(ids) + len(others) + 2 > WRITERS:
            self.forget()                           # now, not in the middle
        way = self.find(bucket, hash)
        what = id_of((origin, 0, 0, 0))
        writer = self.writer_of(&what)
        self.highest[0] = max(self.highest[0], stamp)
        if way < 0:
            way = self.insert(bucket, hash, stamp, 0)
            bucket.entries[way].writer = writer
        entry = &bucket.entries[way]
        if not self.is_less(stamp, writer, entry.stamp, entry.writer):
            entry.stamp = stamp
            entry.writer = writer
        entry.over_stamp = over_stamp
        what = id_of((over_origin, 0, 0, 0))
        entry.over_writer = self.writer_of(&what)
        entry.flags = <uint8_t>(flags & (ENTRY_DISORDERED | ENTRY_LACKING) | (ENTRY_COPIED if horizon else 0))
        entry.family = <uint8_t>(flags >> 8)
        entry.recent = 0
        if horizon:
            self.remember(entry, BOUNDARY, 0, horizon)
            bucket.boundary = max(bucket.boundary, horizon)
        self.remember_all(entry, others, other_stamps if len(other_stamps) == len(others) else [0] * len(others))
        self.remember_all(entry, ids, stamps if len(stamps) == len(ids) else [stamp] * len(ids))

    cdef int remember_all(self, Entry* entry, ids, stamps) except -1:
        """Writes of a copy, the newest first."""
        cdef WriteId what
        for id, stamp in reversed(list(zip(ids, stamps))):
            what = id_of(id)
            self.seen(&what, stamp, False)
            self.remember(entry, self.writer_of(&what), what.sequence, stamp)
        return 0

    cdef void settle(self, uint64_t now_ns, uint64_t oldest_ns) noexcept nogil:
        """`oldest_ns`: when the oldest request went to the datastore that it has not answered."""
        cdef Mark* mark
        self.settles_ns = self.settles_ns or (now_ns + UNSURE_NS if self.unsure_count else now_ns)
        while self.mark_count and self.marks[self.first_mark].at_ns < oldest_ns:
            if now_ns >= self.settles_ns:           # should this process be killed too, its successor is as unsure
                self.kept.settled = self.marks[self.first_mark].place
            self.first_mark = (self.first_mark + 1) % MARKS
            self.mark_count -= 1
        if self.mark_count < MARKS:
            mark = &self.marks[(self.first_mark + self.mark_count) % MARKS]
            mark.at_ns, mark.place = now_ns, self.kept.recent_count
            self.mark_count += 1

    cdef void keep_highest(self, uint64_t* word) noexcept:
        """From now on the highest stamp stands there, before the datastore gets its write."""
        word[0] = max(word[0], self.highest[0])
        self.highest = word

    cdef void shift(self, uint64_t ahead) noexcept:
        """The time at which this table began was told by a clock that is so much behind."""
        self.kept.first_floor += ahead
        self.kept.born += ahead

    def settle_until(self, now_ns, oldest_ns):
        self.settle(now_ns, oldest_ns)

    def raise_floor(self, uint64_t stamp):
        self.raise_floors(stamp)

    def take_over(self, uint64_t contained, uint64_t until):
        self.highest[0] = max(self.highest[0], until)
        self.forget()
        self.kept.contained = contained
        self.kept.born = self.kept.lost_floor = until


cdef WriteId id_of(id):
    cdef WriteId what
    what.origin_node, what.origin_boot, what.origin_worker, what.sequence = id
    return what


def memory_bytes(recents=RECENTS):
    return room_for(recents)
