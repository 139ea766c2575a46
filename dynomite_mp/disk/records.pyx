"""The current contents of a data set: the engine's records, overlaid with the changes that it does not have yet.

    change --> table (pinned), notes for the journal --take_changes--> a checkpoint --changes_stored--> evictable

layout.py describes the format of records, notes and the expiry index. This module writes neither the journal nor the
engine, and knows no commands.

Invariants: a record is read before it is changed, so the key counts are exact. A key that is found expired is removed.
The parts of a hash are removed with it.
"""

cimport cython
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.stdlib cimport malloc
from libc.string cimport memcpy, memmove

from dynomite_mp.disk.checkpoint cimport Checkpoint
from dynomite_mp.disk.record_table cimport (
    IS_CHANGED, IS_LEAVING, IS_PINNED, IS_USED, ROW_BYTES, Entry, RecordTable, Row, hash_row, read_row, write_row,
)
from dynomite_mp.protocol.buffer cimport buf_clear, buf_forget, buf_free, buf_len, buf_ptr
from dynomite_mp.protocol.redis.snapshot cimport Text, take_number, take_text

from dynomite_mp.disk.layout import NOTE_RECORD, PARTS
from dynomite_mp.errors import StoreError
from dynomite_mp.protocol.redis import field_expiry, plain_values, snapshot

cdef enum:
    CHANGE_COST = 200           # bytes for an entry and its slot in a checkpoint
    WALK_MOST = 65536           # buckets
    ADJACENT_PARTS = 8
    SMALL_BYTES = 65536         # reading such a value is not worth a call into Python
    RECORD_MOST = 0x7FFFFF00

cdef uint8_t RECORD_TAG = NOTE_RECORD
cdef uint32_t PARTS_BIT = PARTS


cdef bytes row_text(const Row* row):
    cdef char[ROW_BYTES] text
    write_row(row, text)
    return text[:ROW_BYTES]


cdef Row row_named(bytes text) except *:
    cdef Row row
    if len(text) != ROW_BYTES:
        raise StoreError(f"{text[:40]!r} is no row of a key")
    read_row(text, &row)
    return row


cdef char* record_copy(bytes record) except NULL:
    cdef size_t size = len(record)
    cdef char* copy
    if size < RECORD_HEAD or size > RECORD_MOST or key_in(record).n > size - RECORD_HEAD:
        raise StoreError(f"a record of {size} bytes is damaged or too large: {record[:60]!r}")
    copy = <char*>malloc(size)
    if copy == NULL:
        raise MemoryError
    memcpy(copy, <char*>record, size)
    return copy


cdef int64_t last_field_ms(Piece dump) except? -1:
    """Return when the last field of a hash expires, or 0 if one never does. field_expiry.py describes the formats."""
    cdef const uint8_t* p = <const uint8_t*>dump.p
    cdef bint is_of_valkey = p[0] == field_expiry.VALKEY_TABLE
    cdef size_t at = 1 if is_of_valkey else 9
    cdef uint64_t count = 0, after_ms = 0
    cdef int64_t expires_ms = 0, last_ms = 0
    cdef Text text
    if p[0] == field_expiry.REDIS_LISTPACK:
        words = plain_values.listpack_elements(snapshot.string_at(dump.p[:dump.n], at)[0])
        deadlines = list(map(int, words[2::3]))
        return max(deadlines) if deadlines and all(deadlines) else 0
    if not (is_of_valkey or p[0] == field_expiry.REDIS_TABLE) or take_number(p, dump.n, &at, &count) != 1:
        return 0
    for _ in range(count):
        if not is_of_valkey and (take_number(p, dump.n, &at, &after_ms) != 1 or not after_ms):
            return 0
        if take_text(p, dump.n, &at, &text) != 1 or take_text(p, dump.n, &at, &text) != 1 or at + 8 > dump.n:
            return 0
        if is_of_valkey:
            memcpy(&expires_ms, p + at, 8)
            at += 8
        else:
            memcpy(&expires_ms, p + 1, 8)
            expires_ms += after_ms - 1
        if expires_ms <= 0:
            return 0
        last_ms = max(last_ms, expires_ms)
    return last_ms


cdef int64_t removal_ms(const Entry* entry) except? -1:
    """Return a record's time in the expiry index: when its key or its last field expires. Return 0 for never."""
    cdef int64_t key_ms = expiry_in(entry.record)
    cdef int64_t field_ms = last_field_ms(value_in(entry)) if entry.record[0] == KIND_TIMED_HASH else 0
    return min(key_ms, field_ms) if key_ms and field_ms else key_ms or field_ms


@cython.final
cdef class Records:
    def __cinit__(self, engine, bytes seed):
        assert len(seed) == sizeof(self.seed)
        memcpy(self.seed, <char*>seed, sizeof(self.seed))
        self.table = RecordTable()
        self.engine = engine
        self.wanted = []
        self.lent = {}

    def __dealloc__(self):
        buf_free(&self.notes)
        buf_free(&self.changed)
        buf_free(&self.leaving)
        buf_free(&self.scratch)
        buf_free(&self.head_scratch)

    # ---- reading

    cdef void place(self, int database, const char* key, size_t n, Row* row) noexcept nogil:
        row.space = self.spaces[database]
        hash_row(self.seed, key, n, row)

    cdef void place_part(self, const Row* key, const HashHead* head, uint32_t part, Row* row) noexcept nogil:
        """Consecutive parts get adjacent rows, so that reading a whole hash needs fewer blocks of the disk."""
        cdef uint64_t[4] words = [key.high, key.low, head.created_ms, part // ADJACENT_PARTS]
        hash_row(self.seed, <char*>words, sizeof(words), row)
        row.space, row.low = key.space | PARTS_BIT, row.low ^ part % ADJACENT_PARTS

    cdef bint is_lent(self, const Row* row) except -1:
        return len(self.lent) != 0 and row_text(row) in self.lent

    cdef int want(self, const Row* row) except -1:
        """Add the row to the batch that the next `fetch` reads."""
        if self.table.find(row) == NULL:
            self.wanted.append(row_text(row))
        return 0

    cdef int fetch(self) except -1:
        cdef Row row
        cdef Entry* entry
        cdef bytes text, record
        cdef size_t found = 0, found_bytes = 0
        if not self.wanted:
            return 0
        wanted, self.wanted = self.wanted, []
        self.reads += len(wanted)
        for text, record in zip(wanted, self.engine.get(wanted), strict=True):
            read_row(text, &row)
            if self.table.find(&row) != NULL:
                continue
            entry = self.table.add(&row)
            if record is not None:
                self.table.fill(entry, record_copy(record), len(record))
                entry.listed_ms = removal_ms(entry)
                found, found_bytes = found + 1, found_bytes + entry.size
        if found:
            self.mean_bytes = found_bytes // found
        if self.note_large is not None:
            self.note_large(found)      # progress; the sizes of large values are announced beforehand
        return 0

    cdef Entry* stored(self, const Row* row) except NULL:
        """Return the row's entry, even if it has expired. The pointer is valid until the next `shrink`."""
        cdef Entry* entry = self.table.find(row)
        if entry == NULL:
            self.want(row)
            self.fetch()
            entry = self.table.find(row)
        entry.flags |= IS_USED
        return entry

    cdef Entry* living(self, const Row* row) except NULL:
        cdef Entry* entry = self.stored(row)
        if entry.record != NULL and 0 < expiry_in(entry.record) <= self.now_ms:
            self.remove(entry)
        return entry

    cdef int note_whole_read(self, const Entry* entry) except -1:
        cdef int64_t size = head_of(entry).size if entry.record[0] == KIND_FIELDS else entry.size
        if size > SMALL_BYTES and self.note_large is not None:
            self.note_large(size)
        return 0

    # ---- writing

    cdef int put(self, Entry* entry, uint8_t kind, int64_t expires_ms, Piece key, Piece value) except -1:
        """Write the entry's record. `key` and `value` may point into its old record."""
        cdef size_t size = RECORD_HEAD + key.n + value.n
        cdef uint32_t key_size = key.n
        cdef char* record = entry.record if size == entry.size else <char*>malloc(size)
        if record == NULL:
            raise MemoryError
        if kind != KIND_FIELDS:
            self.drop_parts(entry)
        self.count(entry, -1)
        record[0] = kind
        memcpy(record + 1, &expires_ms, 8)
        memcpy(record + 9, &key_size, 4)
        memmove(record + RECORD_HEAD, key.p, key.n)
        memmove(record + RECORD_HEAD + key.n, value.p, value.n)
        return self.replace(entry, record, size)

    cdef int remove(self, Entry* entry) except -1:
        if entry.record != NULL:
            self.drop_parts(entry)
            self.count(entry, -1)
            self.replace(entry, NULL, 0)
        return 0

    cdef int drop_parts(self, const Entry* entry) except -1:
        """Remove the parts of a hash without reading them. Do nothing for another kind of record."""
        cdef HashHead head
        cdef Row row
        cdef Entry* found
        if entry.record == NULL or entry.record[0] != KIND_FIELDS:
            return 0
        head = head_of(entry)
        self.note_whole_read(entry)
        for part in range(head.parts):
            self.place_part(&entry.row, &head, part, &row)
            found = self.table.find(&row)
            self.replace(found if found != NULL else self.table.add(&row), NULL, 0)
        return 0

    cdef int replace(self, Entry* entry, char* record, uint32_t size) except -1:
        """Install a new record. The caller must have removed the old one from the key counts."""
        self.tell_watchers(&entry.row, record if record != NULL else entry.record)
        if entry.flags & IS_CHANGED:
            self.changed_bytes -= entry.size
        else:
            must_append(&self.changed, &entry, sizeof(entry))
            entry.flags |= IS_CHANGED
            self.changed_bytes += CHANGE_COST
        self.changed_bytes += size
        self.table.fill(entry, record, size)
        self.count(entry, 1)
        return self.noted(entry)

    cdef int tell_watchers(self, const Row* row, const char* record) except -1:
        """Report a write of the key in this record, for WATCH and client tracking."""
        cdef Piece key
        if self.written is not None and record != NULL and not row.space & PARTS_BIT:
            key = key_in(record)
            self.written.append(row_text(row) + key.p[:key.n])
        return 0

    cdef int noted(self, Entry* entry) except -1:
        cdef char[5 + ROW_BYTES] head
        cdef uint32_t size = ROW_BYTES + entry.size
        if entry == self.last_noted:                # one command may change a hash many times
            self.notes.tail = self.notes.head + self.last_note_at
        self.last_noted, self.last_note_at = entry, buf_len(&self.notes)
        head[0] = RECORD_TAG
        memcpy(head + 1, &size, 4)
        write_row(&entry.row, head + 5)
        must_append(&self.notes, head, sizeof(head))
        return must_append(&self.notes, entry.record, entry.size)

    cdef void count(self, const Entry* entry, int sign) noexcept nogil:
        cdef int database
        cdef Tally* tally
        for database in range(DATABASES_MOST if entry.record != NULL else 0):
            if self.spaces[database] == entry.row.space:
                tally = &self.tallies[database]
                tally.keys += sign
                tally.timed_hashes += sign * (entry.record[0] == KIND_TIMED_HASH)
                if expiry_in(entry.record):
                    tally.expiring += sign
                    tally.expiries_s += sign * min(expiry_in(entry.record) // 1000, <int64_t>1 << 33)
                return

    # ---- the same for Python

    @property
    def used_bytes(self):
        return self.table.used_bytes

    def arrange(self, spaces, tallies):
        """Set the space and the key counts of each database."""
        for database in range(DATABASES_MOST):
            self.spaces[database] = spaces[database]
            keys, expiring, expiries_s, timed_hashes = tallies[database]
            self.tallies[database] = Tally(keys, expiring, expiries_s, timed_hashes)

    def tallied(self):
        cdef Tally one
        return [[one.keys, one.expiring, one.expiries_s, one.timed_hashes] for one in self.tallies]

    def row(self, unsigned int database, bytes key):
        cdef Row row
        assert database < DATABASES_MOST
        self.place(database, key, len(key), &row)
        return row_text(&row)

    def get(self, rows, bint as_stored=False):
        """Return the record of each row, or None. Expired records are deleted, unless `as_stored` is set."""
        cdef Row row
        cdef Entry* entry
        cdef list found = []
        for text in rows:
            row = row_named(text)
            self.want(&row)
        self.fetch()
        for text in rows:
            row = row_named(text)
            entry = self.stored(&row) if as_stored else self.living(&row)
            found.append(None if entry.record == NULL else entry.record[:entry.size])
        return found

    def summary(self, bytes text, bint as_stored=True):
        cdef Row row = row_named(text)
        cdef Entry* entry = self.stored(&row) if as_stored else self.living(&row)
        if entry.record == NULL:
            return 0, 0
        return expiry_in(entry.record), head_of(entry).fields if entry.record[0] == KIND_FIELDS else 0

    def remove_expired(self, rows):
        """Remove those of these records whose key or last field has expired."""
        cdef Row row
        cdef Entry* entry
        for text in rows:
            row = row_named(text)
            self.want(&row)
        self.fetch()
        for text in rows:
            row = row_named(text)
            entry = self.stored(&row)
            if entry.record != NULL and 0 < removal_ms(entry) < self.now_ms:
                self.remove(entry)

    def set(self, bytes text, bytes record):
        """Replace the record of the row `text`. An empty record deletes it. The parts of a hash are left alone."""
        cdef Row row = row_named(text)
        cdef Entry* entry = self.stored(&row)
        cdef char* copy = record_copy(record) if record else NULL
        self.count(entry, -1)
        self.replace(entry, copy, len(record))

    def current(self, rows):
        """Return row, kind, expiry and key for each of these engine rows that has no newer change in memory."""
        cdef Row row
        cdef Entry* entry
        cdef bytes text, record
        cdef list found = []
        for text, record in rows:
            row = row_named(text)
            entry = self.table.find(&row)
            if entry != NULL and entry.flags & IS_PINNED:
                continue                            # `unstored` returns it
            if len(record) >= RECORD_HEAD:
                found.append(text + record[:RECORD_HEAD + key_in(record).n])
        return found

    def unstored(self, bytes first, end, size_t most):
        """Return row, kind, expiry and key for the records that the engine may not have yet, and the position reached.

        The range is from row `first` to just before `end`, a value of the hash's first half. The walk stops early after
        `most` records or WALK_MOST buckets.
        """
        cdef Row row = row_named(first)
        cdef int shift = 64 - self.table.bits
        cdef uint64_t last = end - 1
        cdef size_t bucket = row.high >> shift, stop = bucket + WALK_MOST
        cdef Entry* entry
        cdef list found = []
        while bucket <= last >> shift and (buf_len(&self.changed) or buf_len(&self.leaving)):
            if bucket == stop or len(found) >= most:
                return found, <uint64_t>bucket << shift
            entry = self.table.buckets[bucket]
            while entry != NULL:
                if (entry.flags & IS_PINNED and entry.record != NULL and entry.row.space == row.space
                        and row.high <= entry.row.high <= last):
                    found.append(row_text(&entry.row) + entry.record[:RECORD_HEAD + key_in(entry.record).n])
                entry = entry.next
            bucket += 1
        return found, end

    def shrink(self, size_t most_bytes):
        self.table.shrink(most_bytes)

    # ---- journal and checkpoints

    def note(self, uint8_t tag, bytes content):
        cdef uint32_t size = len(content)
        self.last_noted = NULL
        must_append(&self.notes, &tag, 1)
        must_append(&self.notes, &size, 4)
        must_append(&self.notes, <char*>content, size)

    def take_notes(self):
        notes = buf_ptr(&self.notes)[:buf_len(&self.notes)] if buf_len(&self.notes) else b""
        buf_forget(&self.notes)
        buf_forget(&self.scratch)
        buf_forget(&self.head_scratch)
        self.last_noted = NULL
        return notes

    def take_changes(self):
        cdef Entry** entries = <Entry**>buf_ptr(&self.changed)
        cdef size_t at
        cdef Entry* entry
        cdef int64_t expires_ms
        cdef char[ROW_BYTES] row
        cdef Checkpoint taken = Checkpoint()
        assert not buf_len(&self.leaving)
        self.last_noted = NULL
        for at in range(buf_len(&self.changed) // sizeof(Entry*)):
            entry = entries[at]
            entry.flags = entry.flags & IS_USED | IS_LEAVING
            write_row(&entry.row, row)
            taken.add(row, ROW_BYTES, entry.record, entry.size)
            self.removed += entry.record == NULL
            expires_ms = 0 if entry.record == NULL else removal_ms(entry)
            if entry.listed_ms and entry.listed_ms != expires_ms:
                taken.add_listed(row, entry.listed_ms, False)
            if expires_ms:                          # even if unchanged: a checkpoint may have ended half-way
                taken.add_listed(row, expires_ms, True)
            entry.listed_ms = expires_ms
        self.changed, self.leaving = self.leaving, self.changed
        self.changed_bytes = 0
        return taken

    def changes_stored(self):
        cdef Entry** entries = <Entry**>buf_ptr(&self.leaving)
        cdef size_t at
        for at in range(buf_len(&self.leaving) // sizeof(Entry*)):
            entries[at].flags &= ~IS_LEAVING
        buf_clear(&self.leaving)
