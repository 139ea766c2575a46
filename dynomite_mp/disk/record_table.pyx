"""The in-memory hash table of records: all that the engine does not have yet, and a cache of others.

    row     space (4 bytes) | hash of the key (16), both big-endian: the engine's key for a record

The hash is SipHash-1-3, keyed with a secret of the data set, so nobody can choose keys that collide. Its highest bits
select the bucket, so a walk over the buckets has the engine's order. Eviction uses the CLOCK algorithm.

Invariant: an entry keeps its address until `shrink`, and `shrink` skips pinned entries.
"""

cimport cython
from libc.stdint cimport uint8_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free
from libc.string cimport memcpy

cdef extern from *:
    uint64_t __builtin_bswap64(uint64_t) nogil
    uint32_t __builtin_bswap32(uint32_t) nogil

cdef enum:
    FIRST_BITS = 10
    ENTRY_COST = 96             # bytes per entry, with its bucket and the allocator's overhead
    VISITS_MOST = 65536         # per shrink, which would never end if all entries were pinned


cdef inline uint64_t turned(uint64_t word, int bits) noexcept nogil:
    return word << bits | word >> (64 - bits)


cdef inline void sip_rounds(uint64_t* v, int times) noexcept nogil:
    for _ in range(times):
        v[0] += v[1]
        v[2] += v[3]
        v[1] = turned(v[1], 13) ^ v[0]
        v[3] = turned(v[3], 16) ^ v[2]
        v[0] = turned(v[0], 32) + v[3]
        v[2] += v[1]
        v[1] = turned(v[1], 17) ^ v[2]
        v[3] = turned(v[3], 21) ^ v[0]
        v[2] = turned(v[2], 32)


cdef void hash_row(const uint64_t* seed, const char* key, size_t n, Row* row) noexcept nogil:
    cdef uint64_t[4] v
    cdef uint64_t word
    cdef size_t at = 0
    v[0], v[1] = seed[0] ^ 0x736F6D6570736575ULL, seed[1] ^ 0x646F72616E646F6DULL ^ 0xEE
    v[2], v[3] = seed[0] ^ 0x6C7967656E657261ULL, seed[1] ^ 0x7465646279746573ULL
    while at <= n:
        if n - at >= 8:
            memcpy(&word, key + at, 8)
        else:
            word = 0
            memcpy(&word, key + at, n - at)
            word |= <uint64_t>n << 56
        v[3] ^= word
        sip_rounds(v, 1)
        v[0] ^= word
        at += 8
    v[2] ^= 0xEE
    sip_rounds(v, 3)
    row.high = v[0] ^ v[1] ^ v[2] ^ v[3]
    v[1] ^= 0xDD
    sip_rounds(v, 3)
    row.low = v[0] ^ v[1] ^ v[2] ^ v[3]


cdef void write_row(const Row* row, char* to) noexcept nogil:
    cdef uint32_t space = __builtin_bswap32(row.space)
    cdef uint64_t high = __builtin_bswap64(row.high), low = __builtin_bswap64(row.low)
    memcpy(to, &space, 4)
    memcpy(to + 4, &high, 8)
    memcpy(to + 12, &low, 8)


cdef void read_row(const char* p, Row* row) noexcept nogil:
    memcpy(&row.space, p, 4)
    memcpy(&row.high, p + 4, 8)
    memcpy(&row.low, p + 12, 8)
    row.space = __builtin_bswap32(row.space)
    row.high, row.low = __builtin_bswap64(row.high), __builtin_bswap64(row.low)


@cython.final
cdef class RecordTable:
    def __cinit__(self):
        self.bits = FIRST_BITS
        self.buckets = <Entry**>calloc(1 << FIRST_BITS, sizeof(Entry*))
        if self.buckets == NULL:
            raise MemoryError

    def __dealloc__(self):
        cdef Entry* entry
        cdef size_t bucket
        for bucket in range(<size_t>1 << self.bits if self.buckets != NULL else 0):
            while self.buckets[bucket] != NULL:
                entry = self.buckets[bucket]
                self.buckets[bucket] = entry.next
                free(entry.record)
                free(entry)
        free(self.buckets)

    cdef Entry* find(self, const Row* row) noexcept nogil:
        cdef Entry* entry = self.buckets[row.high >> (64 - self.bits)]
        while entry != NULL and (entry.row.high != row.high or entry.row.low != row.low
                                 or entry.row.space != row.space):
            entry = entry.next
        return entry

    cdef Entry* add(self, const Row* row) except NULL:
        """Add an entry without a record. The row must not be in the table yet."""
        cdef Entry* entry = <Entry*>calloc(1, sizeof(Entry))
        cdef Entry** first
        if entry == NULL:
            raise MemoryError
        if self.count >> self.bits:
            self.widen()
        first = &self.buckets[row.high >> (64 - self.bits)]
        entry.row, entry.next = row[0], first[0]
        first[0] = entry
        self.count += 1
        self.used_bytes += ENTRY_COST
        return entry

    cdef void fill(self, Entry* entry, char* record, uint32_t size) noexcept nogil:
        """Set the entry's record. The record must come from malloc, and the table takes ownership."""
        if record != entry.record:
            free(entry.record)
        self.used_bytes = self.used_bytes + size - entry.size
        entry.record, entry.size = record, size

    cdef void shrink(self, size_t most_bytes) noexcept nogil:
        cdef Entry** link
        cdef Entry* entry
        cdef int visits = 0
        while self.used_bytes > most_bytes and visits < VISITS_MOST:
            visits += 1
            self.hand = (self.hand + 1) & ((<size_t>1 << self.bits) - 1)
            link = &self.buckets[self.hand]
            while link[0] != NULL:
                entry = link[0]
                if entry.flags:
                    entry.flags &= <uint8_t>IS_PINNED
                    link = &entry.next
                    continue
                link[0] = entry.next
                self.count -= 1
                self.used_bytes -= entry.size + ENTRY_COST
                free(entry.record)
                free(entry)

    cdef void widen(self) noexcept nogil:
        """Double the number of buckets. If memory is short, do nothing, so that the chains get longer."""
        cdef Entry** wider = <Entry**>calloc(<size_t>2 << self.bits, sizeof(Entry*))
        cdef Entry** first
        cdef Entry* entry
        cdef size_t bucket
        if wider == NULL:
            return
        for bucket in range(<size_t>1 << self.bits):
            while self.buckets[bucket] != NULL:
                entry = self.buckets[bucket]
                self.buckets[bucket] = entry.next
                first = &wider[entry.row.high >> (63 - self.bits)]
                entry.next = first[0]
                first[0] = entry
        free(self.buckets)
        self.buckets = wider
        self.bits += 1
        self.hand *= 2


# ---- for tests

def hashed(bytes seed, bytes key):
    cdef uint64_t[2] words
    cdef Row row
    cdef char[ROW_BYTES] written
    assert len(seed) == sizeof(words)
    memcpy(words, <char*>seed, sizeof(words))
    row.space = 0
    hash_row(words, key, len(key), &row)
    write_row(&row, written)
    return written[4:ROW_BYTES]
