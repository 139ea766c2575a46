"""The fast path for hashes: adds their commands to the table of string_commands, whose rules they follow.

Other commands, such as HSCAN, HRANDFIELD and HEXPIRE, load the whole hash into the helper Valkey.
"""

from libc.stdint cimport INT64_MAX, INT64_MIN, int64_t, uint8_t

from dynomite_mp.disk.hash_records cimport (
    Field, OpenHash, all_fields, change_field, close_hash, find_field, has_room, is_cheap, open_hash, want_field,
)
from dynomite_mp.disk.record_table cimport Entry, Row
from dynomite_mp.disk.records cimport KIND_FIELDS, Piece, Records, must_append
from dynomite_mp.disk.string_commands cimport (
    DIGITS_MOST, Call, Executor, decimal, plain, say_none, say_number, say_ok, say_text, word,
)
from dynomite_mp.protocol.buffer cimport ByteBuffer, buf_len, buf_ptr
from dynomite_mp.protocol.command_lookup cimport command_lookup
from dynomite_mp.protocol.frames cimport ArgWalk, RequestScan, Span, arg_is
from dynomite_mp.protocol.redis.request_writer cimport put_array
from dynomite_mp.protocol.redis.resp cimport arg_integer, walk_args, walk_next

from dynomite_mp.protocol.redis.commands import COMMAND_IDS

cdef enum:
    NAMES = 1                   # variant bits of the commands that list a hash
    VALUES = 2
    WORDS_MOST = 0x40000000

cdef uint8_t[512] FIELD_STEPS   # by command: words from field to field; 0: it names none


cdef inline void walk_behind_key(ArgWalk* walk, const char* p, const RequestScan* scan) noexcept nogil:
    cdef Span skipped
    walk_args(walk, p, scan)
    walk_next(walk, &skipped)
    walk_next(walk, &skipped)


cdef inline bint next_word(ArgWalk* walk, Piece* found) noexcept nogil:
    cdef Span span
    if not walk_next(walk, &span):
        return False
    found[0] = Piece(walk.p + span.off, span.len)
    return True


cdef bint open_to_add(Records records, Call* call, Entry* entry, OpenHash* hash) except -1:
    cdef ArgWalk walk
    cdef Piece name, value
    if not open_hash(records, entry, word(call, 1), hash):
        return False
    walk_behind_key(&walk, call.p, call.scan)
    while next_word(&walk, &name) and next_word(&walk, &value):
        if not is_cheap(records, hash, name, call.scan.pos):
            return False
    return has_room(records, &hash.head, call.scan.argc // 2, call.scan.pos)


cdef bint do_hset(Records records, Call* call, Entry* entry) except -1:
    """Execute HSET, or HMSET if the variant is set."""
    cdef OpenHash hash
    cdef ArgWalk walk
    cdef Piece name, value
    cdef int64_t added = 0
    if call.scan.argc & 1 or not open_to_add(records, call, entry, &hash):
        return False
    walk_behind_key(&walk, call.p, call.scan)
    while next_word(&walk, &name) and next_word(&walk, &value):
        added += not change_field(records, &hash, name, value)
    close_hash(records, &hash)
    return say_ok(call) if call.variant else say_number(call, added)


cdef bint do_hsetnx(Records records, Call* call, Entry* entry) except -1:
    cdef OpenHash hash
    cdef Field field
    if not open_to_add(records, call, entry, &hash):
        return False
    if find_field(records, &hash, word(call, 2), &field):
        return say_number(call, 0)
    change_field(records, &hash, word(call, 2), word(call, 3))
    close_hash(records, &hash)
    return say_number(call, 1)


cdef bint do_hincrby(Records records, Call* call, Entry* entry) except -1:
    cdef OpenHash hash
    cdef Field field
    cdef Span whole
    cdef int64_t number = 0, by
    cdef char[DIGITS_MOST] room
    if not (arg_integer(call.p, &call.scan.args[3], &by) and open_to_add(records, call, entry, &hash)):
        return False
    if find_field(records, &hash, word(call, 2), &field):
        whole = Span(0, field.value.n)
        if not arg_integer(field.value.p, &whole, &number):
            return False
    if number > INT64_MAX - by if by > 0 else number < INT64_MIN - by:
        return False
    change_field(records, &hash, word(call, 2), decimal(number + by, room))
    close_hash(records, &hash)
    return say_number(call, number + by)


cdef bint do_hdel(Records records, Call* call, Entry* entry) except -1:
    cdef OpenHash hash
    cdef ArgWalk walk
    cdef Piece name
    cdef int64_t removed = 0
    if not open_hash(records, entry, word(call, 1), &hash):
        return False
    walk_behind_key(&walk, call.p, call.scan)
    while next_word(&walk, &name):
        removed += change_field(records, &hash, name, Piece(NULL, 0))
    if removed:
        close_hash(records, &hash)
    return say_number(call, removed)


cdef bint do_hget(Records records, Call* call, Entry* entry) except -1:
    """Execute HGET, or HMGET if the variant is set."""
    cdef OpenHash hash
    cdef ArgWalk walk
    cdef Piece name
    cdef Field field
    if not open_hash(records, entry, word(call, 1), &hash):
        return False
    if call.variant and put_array(call.out, call.scan.argc - 2) < 0:
        raise MemoryError
    walk_behind_key(&walk, call.p, call.scan)
    while next_word(&walk, &name):
        if find_field(records, &hash, name, &field):
            say_text(call, field.value)
        else:
            say_none(call)
    return True


cdef bint do_hexists(Records records, Call* call, Entry* entry) except -1:
    """Execute HEXISTS, or HSTRLEN if the variant is set."""
    cdef OpenHash hash
    cdef Field field
    if not open_hash(records, entry, word(call, 1), &hash):
        return False
    if not find_field(records, &hash, word(call, 2), &field):
        return say_number(call, 0)
    return say_number(call, field.value.n if call.variant else 1)


cdef bint do_httl(Records records, Call* call, Entry* entry) except -1:
    """Execute HTTL or a variant. No field has a deadline in a hash that `open_hash` accepts."""
    cdef OpenHash hash
    cdef ArgWalk walk
    cdef Piece name
    cdef Field field
    cdef int64_t count
    if not (arg_is(call.p, &call.scan.args[2], b"fields") and arg_integer(call.p, &call.scan.args[3], &count)):
        return False
    if count != call.scan.argc - 4 or entry.record == NULL or not open_hash(records, entry, word(call, 1), &hash):
        return False
    if put_array(call.out, count) < 0:
        raise MemoryError
    walk_behind_key(&walk, call.p, call.scan)
    next_word(&walk, &name)
    next_word(&walk, &name)
    while next_word(&walk, &name):
        say_number(call, -1 if find_field(records, &hash, name, &field) else -2)
    return True


cdef bint do_hlen(Records records, Call* call, Entry* entry) except -1:
    cdef OpenHash hash
    return open_hash(records, entry, word(call, 1), &hash) and say_number(call, hash.head.fields)


cdef bint do_hgetall(Records records, Call* call, Entry* entry) except -1:
    cdef OpenHash hash
    cdef ByteBuffer listed = ByteBuffer()
    if not open_hash(records, entry, word(call, 1), &hash):
        return False
    if entry.record != NULL:
        records.note_whole_read(entry)
        all_fields(records, entry, &listed.buf)
    cdef Field* fields = <Field*>buf_ptr(&listed.buf)
    cdef size_t at, count = buf_len(&listed.buf) // sizeof(Field)
    cdef bint has_both = call.variant == NAMES | VALUES
    cdef bytes line = b"%%%d\r\n" % count if has_both and call.protocol == 3 else b"*%d\r\n" % (count << has_both)
    must_append(call.out, <char*>line, len(line))
    for at in range(count):
        if call.variant & NAMES:
            say_text(call, fields[at].name)
        if call.variant & VALUES:
            say_text(call, fields[at].value)
    return True


cdef int of_fields(str name, Executor execute, int step, int variant=0, int most=0) except -1:
    FIELD_STEPS[COMMAND_IDS[name]] = step
    return plain(name, execute, variant, most, 0)


def _build_hash_commands():
    of_fields("hset", do_hset, 2, 0, WORDS_MOST)
    of_fields("hmset", do_hset, 2, 1, WORDS_MOST)
    of_fields("hsetnx", do_hsetnx, 2)
    of_fields("hincrby", do_hincrby, 2)
    of_fields("hdel", do_hdel, 1, 0, WORDS_MOST)
    of_fields("hget", do_hget, 1)
    of_fields("hmget", do_hget, 1, 1, WORDS_MOST)
    of_fields("hexists", do_hexists, 1)
    of_fields("hstrlen", do_hexists, 1, 1)
    of_fields("hlen", do_hlen, 0)
    for name, variant in {"hkeys": NAMES, "hvals": VALUES, "hgetall": NAMES | VALUES}.items():
        of_fields(name, do_hgetall, 0, variant)


_build_hash_commands()


def add_deadline_reads():
    for name in ("httl", "hpttl", "hexpiretime", "hpexpiretime"):
        of_fields(name, do_httl, 0, 0, WORDS_MOST)


cdef bint want_fields(Records records, const char* p, RequestScan* scan, int database) except -1:
    cdef int step = FIELD_STEPS[command_lookup(p + scan.args[0].off, scan.args[0].len)]
    cdef ArgWalk walk
    cdef Piece name, value
    cdef Row row
    if not step:
        return False
    records.place(database, p + scan.args[1].off, scan.args[1].len, &row)
    cdef Entry* entry = records.table.find(&row)
    if entry == NULL:
        return True
    if entry.record != NULL and entry.record[0] == KIND_FIELDS and not records.is_lent(&row):
        walk_behind_key(&walk, p, scan)
        while next_word(&walk, &name) and (step == 1 or next_word(&walk, &value)):
            want_field(records, entry, name)
    return False
