"""Stores a hash so that a write costs what it changes: the fields of a large hash are spread over many small records.

    the key's record    HashHead | fields, if `parts` is 0
    part 0 .. n - 1     fields                                  each in a row of its own; an empty part has none
    field               order | size of the name | size of the value | name | value       numbers in LEB128

The hash of its name gives a field's part, by linear hashing: when the parts get too large, one of them is split in
two. So no write moves more than a few fields, and no command needs a range of rows. One row for each field was
rejected, because it needs range scans that merge the engine with the cache, and a cache entry for each field.

Redis returns the fields of a small hash in the order of their creation, so each keeps that order. In a larger hash it
is 0. Within a record the fields are sorted by name, so that equal contents give equal bytes.

Invariant: a reader ignores a field in the wrong part. After the loss of the journal, the engine may have half a split.
"""

from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.stdlib cimport qsort
from libc.string cimport memcmp

from dynomite_mp.disk.record_table cimport Entry, Row, hash_row
from dynomite_mp.disk.records cimport (
    KIND_FIELDS, KIND_HASH, KIND_PART, HashHead, Piece, Records, expiry_in, head_of, key_in, must_append, row_named,
    value_in,
)
from dynomite_mp.protocol.buffer cimport Buf, ByteBuffer, buf_clear, buf_len, buf_ptr
from dynomite_mp.protocol.redis.snapshot cimport Text, checksum, take_number, take_text, text_of

from dynomite_mp.disk.layout import Record
from dynomite_mp.protocol.redis.plain_values import plain_value

cdef enum:
    INLINE_BYTES = 2048         # of fields in the key's own record
    PART_BYTES = 512            # the mean, unless that would leave fewer than two fields in a part
    ORDERED_MOST = 512          # the default of hash-max-listpack-entries
    CHEAP_BYTES = 16384         # of a part that is journaled for a small change
    FIELD_COST = 64             # bytes that a field needs in the helper Valkey beyond its text
    PLAIN_HASH = 4              # the type of a DUMP payload
    PLAIN_FOOTER = 10
    PLAIN_VERSION = 9


# ---- the fields in one record

cdef inline bint take_size(Piece* rest, uint64_t* number) noexcept nogil:
    cdef int shift = 0
    cdef uint8_t byte = 128
    number[0] = 0
    while byte & 128:
        if not rest.n or shift > 63:
            return False
        byte = rest.p[0]
        number[0] |= <uint64_t>(byte & 127) << shift
        rest.p, rest.n, shift = rest.p + 1, rest.n - 1, shift + 7
    return True


cdef bint next_field(Piece* rest, Field* field) noexcept nogil:
    cdef const char* start = rest.p
    cdef uint64_t name_size, value_size
    if not (take_size(rest, &field.order) and take_size(rest, &name_size) and take_size(rest, &value_size)):
        return False
    if name_size > rest.n or value_size > rest.n - name_size:
        return False
    field.name = Piece(rest.p, name_size)
    field.value = Piece(rest.p + name_size, value_size)
    rest.p, rest.n = rest.p + name_size + value_size, rest.n - name_size - value_size
    field.whole = Piece(start, rest.p - start)
    return True


cdef int put_field(Buf* out, uint64_t order, Piece name, Piece value) except -1:
    cdef uint64_t[3] numbers = [order, name.n, value.n]
    cdef uint8_t[30] sizes
    cdef size_t at = 0
    cdef uint64_t number
    for number in numbers:
        while number > 127:
            sizes[at], at, number = number & 127 | 128, at + 1, number >> 7
        sizes[at], at = number, at + 1
    must_append(out, sizes, at)
    must_append(out, name.p, name.n)
    return must_append(out, value.p, value.n)


cdef inline int name_order(Piece one, Piece other) noexcept nogil:
    return memcmp(one.p, other.p, one.n) if one.n == other.n else -1 if one.n < other.n else 1


cdef int by_part_and_name(const void* left, const void* right) noexcept nogil:
    cdef const Field* one = <const Field*>left
    cdef const Field* other = <const Field*>right
    return name_order(one.name, other.name) if one.part == other.part else -1 if one.part < other.part else 1


cdef int by_creation(const void* left, const void* right) noexcept nogil:
    cdef uint64_t one = (<const Field*>left).order - 1, other = (<const Field*>right).order - 1     # 0 comes last
    return (one > other) - (one < other)


cdef Piece fields_in(const Entry* entry) noexcept nogil:
    if entry.record == NULL:
        return Piece(NULL, 0)
    cdef Piece value = value_in(entry)
    cdef size_t skipped = sizeof(HashHead) if entry.record[0] == KIND_FIELDS else 0
    return Piece(value.p + skipped, value.n - skipped)


cdef inline Piece contents_of(const Buf* buf) noexcept nogil:
    return Piece(buf_ptr(buf), buf_len(buf))


# ---- parts

cdef inline uint32_t split_next(uint32_t parts) noexcept nogil:
    """Return the part whose split makes part number `parts`."""
    cdef uint32_t highest = 1
    while highest <= parts >> 1:
        highest <<= 1
    return parts - highest


cdef uint32_t part_of(Records records, uint32_t parts, Piece name) noexcept:
    cdef Row hashed
    if parts < 2:
        return 0
    cdef uint32_t highest = parts - split_next(parts)
    hash_row(records.seed, name.p, name.n, &hashed)
    cdef uint32_t part = hashed.high & (2 * <uint64_t>highest - 1)
    return part if part < parts else part - highest


cdef inline bint needs_split(const HashHead* head, uint32_t parts) noexcept nogil:
    return head.size > <int64_t>parts * PART_BYTES and head.fields > 2 * <int64_t>parts


cdef Entry* holder(Records records, const Entry* entry, const HashHead* head, uint32_t part) except NULL:
    """Return the entry with the fields of this part. The pointer is valid until the next `shrink`."""
    cdef Row row
    if not head.parts:
        return <Entry*>entry
    records.place_part(&entry.row, head, part, &row)
    return records.stored(&row)


cdef int want_parts(Records records, const Entry* entry, const HashHead* head) except -1:
    cdef Row row
    for part in range(head.parts):
        records.place_part(&entry.row, head, part, &row)
        records.want(&row)
    return records.fetch()


cdef int want_field(Records records, const Entry* entry, Piece name) except -1:
    cdef HashHead head = head_of(entry)
    cdef Row row
    if head.parts:
        records.place_part(&entry.row, &head, part_of(records, head.parts, name), &row)
        records.want(&row)
    return 0


cdef int put_part(Records records, Entry* part, Piece fields) except -1:
    return records.put(part, KIND_PART, 0, Piece(fields.p, 0), fields) if fields.n else records.remove(part)


cdef int put_head(Records records, OpenHash* hash, int64_t expires_ms, Piece fields) except -1:
    cdef Buf* out = &records.head_scratch
    buf_clear(out)
    must_append(out, &hash.head, sizeof(HashHead))
    must_append(out, fields.p, fields.n)
    return records.put(hash.entry, KIND_FIELDS, expires_ms, hash.key, contents_of(out))


cdef int split(Records records, OpenHash* hash) except -1:
    cdef uint32_t new = hash.head.parts, old = split_next(new), part
    cdef Entry* source = holder(records, hash.entry, &hash.head, old)
    cdef Piece rest
    cdef Field field
    hash.head.parts += 1
    for part in (new, old):
        rest = fields_in(source)
        buf_clear(&records.scratch)
        while next_field(&rest, &field):
            if part_of(records, hash.head.parts, field.name) == part:
                must_append(&records.scratch, field.whole.p, field.whole.n)
        put_part(records, holder(records, hash.entry, &hash.head, part), contents_of(&records.scratch))
    return 0


# ---- single fields

cdef bint open_hash(Records records, Entry* entry, Piece key, OpenHash* hash) except -1:
    if entry.record != NULL and entry.record[0] == KIND_HASH and records.refusal is None:
        told, records.written = records.written, None       # a conversion is no change for watchers
        store_dump(records, entry, expiry_in(entry.record), key, value_in(entry).p[:value_in(entry).n])
        records.written = told
    if entry.record != NULL and entry.record[0] != KIND_FIELDS:
        return False
    hash.entry = entry
    hash.key = key
    hash.head = HashHead(records.now_ms, 0, 0, 0, 0)
    if entry.record != NULL:
        hash.head = head_of(entry)
    return True


cdef int close_hash(Records records, OpenHash* hash) except -1:
    """Store the head after a change, and tell the watchers. A value of the old size leaves the head as it is."""
    cdef const char* record = hash.entry.record
    if hash.head.parts and record != NULL and not memcmp(value_in(hash.entry).p, &hash.head, sizeof(HashHead)):
        records.tell_watchers(&hash.entry.row, record)
    elif hash.head.parts:
        put_head(records, hash, 0 if record == NULL else expiry_in(record), Piece(NULL, 0))
    return records.remove(hash.entry) if hash.head.fields <= 0 else 0


cdef bint has_room(Records records, const HashHead* head, size_t fields, size_t size) noexcept:
    """Tell whether the hash stays below the limit of value_limit.py, even with so many more fields and bytes."""
    return head.size + <int64_t>size + FIELD_COST * (head.fields + <int64_t>fields) < records.value_bytes_most


cdef bint is_cheap(Records records, OpenHash* hash, Piece name, size_t request_size) except -1:
    """Tell whether a write of this field is cheaper here than in the helper Valkey, which journals only the command.

    It is not if the field shares its part with a value that is much of the hash, such as the data of a job.
    """
    cdef size_t size = holder(records, hash.entry, &hash.head, part_of(records, hash.head.parts, name)).size
    return size <= CHEAP_BYTES + 8 * request_size or 16 * <int64_t>size < hash.head.size


cdef bint find_field(Records records, OpenHash* hash, Piece name, Field* field) except -1:
    cdef Piece rest = fields_in(holder(records, hash.entry, &hash.head, part_of(records, hash.head.parts, name)))
    while next_field(&rest, field):
        if name_order(field.name, name) == 0:
            return True
    return False


cdef bint change_field(Records records, OpenHash* hash, Piece name, Piece value) except -1:
    cdef HashHead* head = &hash.head
    cdef Entry* part = holder(records, hash.entry, head, part_of(records, head.parts, name))
    cdef Piece before = fields_in(part), rest = before, behind = before
    cdef Buf* out = &records.scratch
    cdef Field field
    cdef int side = -1
    while side < 0 and next_field(&rest, &field):
        side = name_order(field.name, name)
        if side < 0:
            behind = rest
    if side and value.p == NULL:
        return False
    buf_clear(out)
    must_append(out, before.p, before.n - behind.n)
    if not side:
        behind = rest
    elif head.fields < ORDERED_MOST:
        field.order = head.last_order = head.last_order + 1
    else:
        field.order = 0
    if value.p != NULL:
        put_field(out, field.order, name, value)
    must_append(out, behind.p, behind.n)
    head.fields += (value.p != NULL) - (not side)
    head.size += <int64_t>buf_len(out) - <int64_t>before.n
    if not head.parts and (head.size <= INLINE_BYTES or head.fields < 2):
        put_head(records, hash, 0 if part.record == NULL else expiry_in(part.record), contents_of(out))
        return not side
    if not head.parts:
        head.parts = 1
        part = holder(records, hash.entry, head, 0)
    put_part(records, part, contents_of(out))
    while needs_split(head, head.parts):
        split(records, hash)
    return not side


# ---- whole hashes

cdef int all_fields(Records records, const Entry* entry, Buf* fields) except -1:
    cdef HashHead head = head_of(entry)
    cdef Piece rest
    cdef Field field
    want_parts(records, entry, &head)
    for part in range(max(head.parts, 1)):
        rest = fields_in(holder(records, entry, &head, part))
        while next_field(&rest, &field):
            if part_of(records, head.parts, field.name) == part:
                must_append(fields, &field, sizeof(Field))
    if 1 < buf_len(fields) // sizeof(Field) <= ORDERED_MOST:
        qsort(buf_ptr(fields), buf_len(fields) // sizeof(Field), sizeof(Field), by_creation)
    return 0


cdef int put_dump_size(Buf* out, size_t size) except -1:
    cdef uint8_t[5] text = [0x80, size >> 24 & 255, size >> 16 & 255, size >> 8 & 255, size & 255]
    return must_append(out, text + 4, 1) if size < 64 else must_append(out, text, 5)


cdef bytes hash_dump(Records records, const Entry* entry):
    """Return the hash as a DUMP payload that every datastore accepts."""
    cdef ByteBuffer listed = ByteBuffer(), dump = ByteBuffer()
    cdef Buf* out = &dump.buf
    cdef uint8_t[3] marks = [PLAIN_HASH, PLAIN_VERSION, 0]
    all_fields(records, entry, &listed.buf)
    cdef Field* fields = <Field*>buf_ptr(&listed.buf)
    cdef size_t at, count = buf_len(&listed.buf) // sizeof(Field)
    must_append(out, marks, 1)
    put_dump_size(out, count)
    for at in range(count):
        put_dump_size(out, fields[at].name.n)
        must_append(out, fields[at].name.p, fields[at].name.n)
        put_dump_size(out, fields[at].value.n)
        must_append(out, fields[at].value.p, fields[at].value.n)
    must_append(out, marks + 1, 2)
    cdef uint64_t sum = checksum(buf_ptr(out), buf_len(out))
    must_append(out, &sum, 8)
    return buf_ptr(out)[:buf_len(out)]


cdef int64_t read_dump(bytes dump, Buf* out) except -1:
    """Append the fields of a hash's DUMP payload as they are stored. Return their number, or 0 if that fails."""
    cdef bytes plain = dump if dump[0] == PLAIN_HASH else plain_value(dump)
    if plain is None or plain[0] != PLAIN_HASH:
        return 0
    cdef const uint8_t* p = plain
    cdef size_t at = 1, end = len(plain) - PLAIN_FOOTER
    cdef uint64_t count, number
    cdef Text name, value
    if take_number(p, end, &at, &count) != 1:
        return 0
    for number in range(1, count + 1):
        if take_text(p, end, &at, &name) != 1 or take_text(p, end, &at, &value) != 1:
            return 0
        name_text, value_text = text_of(<const char*>p, &name), text_of(<const char*>p, &value)
        put_field(out, number if count <= ORDERED_MOST else 0, Piece(name_text, len(name_text)),
                  Piece(value_text, len(value_text)))
    return count


cdef bint has_same_fields(Piece one, Piece other) noexcept nogil:
    """Compare two parts, apart from the order of creation."""
    cdef Field left, right
    while next_field(&one, &left):
        if not next_field(&other, &right) or name_order(left.name, right.name) or name_order(left.value, right.value):
            return False
    return not other.n


cdef bint store_dump(Records records, Entry* entry, int64_t expires_ms, Piece key, bytes dump) except -1:
    """Replace the key by this hash, and keep the parts that it already has. Return False if the payload is unknown."""
    cdef ByteBuffer texts = ByteBuffer(), listed = ByteBuffer()
    cdef int64_t count = read_dump(dump, &texts.buf), at = 0
    if not count:
        return False
    cdef OpenHash hash
    hash.entry = entry
    hash.key = key
    hash.head = HashHead(records.now_ms, count, buf_len(&texts.buf), 0, count)
    cdef HashHead* head = &hash.head
    cdef HashHead old
    if entry.record != NULL and entry.record[0] == KIND_FIELDS:
        old = head_of(entry)
        if old.parts * <int64_t>PART_BYTES <= 4 * head.size:
            head.created_ms, head.parts = old.created_ms, old.parts
        else:
            records.drop_parts(entry)
    if not head.parts and head.size > INLINE_BYTES and count > 1:
        head.parts = 1
    cdef uint32_t part
    while head.parts and needs_split(head, head.parts):
        head.parts += 1
    cdef Piece rest = contents_of(&texts.buf)
    cdef Field field
    cdef Entry* stored
    while next_field(&rest, &field):
        field.part = part_of(records, head.parts, field.name)
        must_append(&listed.buf, &field, sizeof(Field))
    cdef Field* fields = <Field*>buf_ptr(&listed.buf)
    qsort(fields, count, sizeof(Field), by_part_and_name)
    want_parts(records, entry, head)
    for part in range(max(head.parts, 1)):
        buf_clear(&records.scratch)
        while at < count and fields[at].part == part:
            must_append(&records.scratch, fields[at].whole.p, fields[at].whole.n)
            at += 1
        stored = holder(records, entry, head, part)
        rest = contents_of(&records.scratch)
        if head.parts and not (count > ORDERED_MOST and has_same_fields(fields_in(stored), rest)):
            put_part(records, stored, rest)
    put_head(records, &hash, expires_ms, Piece(rest.p, 0 if head.parts else rest.n))
    return True


def as_whole(Records records, bytes row, bytes record):
    cdef Row place = row_named(row)
    if record[0] != KIND_FIELDS:
        return record
    return Record.of(record)._replace(kind=KIND_HASH, value=hash_dump(records, records.stored(&place))).packed()


def recounted(Records records, bytes row):
    cdef Row place = row_named(row)
    cdef Entry* entry = records.stored(&place)
    cdef HashHead head = head_of(entry)
    cdef bytes record = entry.record[:entry.size]
    cdef ByteBuffer listed = ByteBuffer()
    if not head.parts:
        return record
    all_fields(records, entry, &listed.buf)
    head.fields, head.size = buf_len(&listed.buf) // sizeof(Field), 0
    for at in range(head.fields):
        head.size += (<Field*>buf_ptr(&listed.buf))[at].whole.n
    return Record.of(record)._replace(value=(<char*>&head)[:sizeof(HashHead)]).packed() if head.fields else None


def write_back(Records records, bytes row, bytes record):
    cdef Row place = row_named(row)
    cdef Entry* entry = records.stored(&place)
    if record and record[0] == KIND_HASH:
        if store_dump(records, entry, expiry_in(record), key_in(record), Record.of(record).value):
            return
    records.drop_parts(entry)
    records.set(row, record)


def is_plain_hash(Records records, bytes row):
    cdef Row place = row_named(row)
    cdef Entry* entry = records.stored(&place)
    if entry.record == NULL or entry.record[0] != KIND_FIELDS:
        return False
    cdef HashHead head = head_of(entry)
    return has_room(records, &head, 0, 0)
