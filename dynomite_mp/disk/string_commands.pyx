"""The fast path: executes commands on strings and on whole keys directly on the records.

Only requests that succeed are executed here. A request goes unchanged to the helper Valkey if it has a questionable
argument, a value of another type, a number that overflows, or a checked-out key. So every error text is Valkey's own.
So does a request whose result depends on whether a hash has only expired fields (expiring_fields.py).
"""

from libc.stdint cimport INT64_MAX, INT64_MIN, int64_t, uint8_t, uint64_t
from libc.string cimport memcpy

from dynomite_mp.disk.hash_records cimport hash_dump
from dynomite_mp.disk.record_table cimport Entry, Row
from dynomite_mp.disk.records cimport (
    KIND_FIELDS, KIND_STRING, KIND_TIMED_HASH, Piece, Records, expiry_in, key_in, must_append, value_in,
)
from dynomite_mp.protocol.buffer cimport ByteBuffer, buf_len, buf_ptr
from dynomite_mp.protocol.command_lookup cimport command_lookup
from dynomite_mp.protocol.frames cimport FRAME_OK, ArgWalk, RequestScan, Span, arg_is, request_scan_reset
from dynomite_mp.protocol.redis.request_writer cimport put_array, put_bulk
from dynomite_mp.protocol.redis.resp cimport arg_integer, next_request, walk_args, walk_next
from dynomite_mp.protocol.redis.snapshot cimport Text, checksum, take_text, text_of

from dynomite_mp.disk.layout import TYPE_NAMES
from dynomite_mp.errors import StoreError
from dynomite_mp.protocol.redis.commands import COMMAND_BY_NAME, COMMAND_IDS
from dynomite_mp.protocol.redis.plain_values import plain_value

cdef enum:
    IN_SECONDS = 1              # variant bits of the commands that take or return a time
    FROM_NOW = 2
    DUMP_FOOTER = 10
    DUMP_VERSION = 9            # every datastore accepts this version
    VALKEY_TIMED_HASH = 22      # the first byte of its DUMP payload
    APPEND_MOST = 4096          # bytes; for a longer value, journalling the command is cheaper

cdef int64_t TIME_MOST = <int64_t>1 << 52

cdef struct Plain:
    Executor execute
    int fewest                  # fewest and most words of a request
    int most
    int step                    # words from key to key; 0: a single key
    int variant
    bint is_write

cdef Plain[512] PLAIN


# ---- parts of requests and replies

cdef inline bint has_string(const Entry* entry) noexcept nogil:
    """Tell whether the key is a string or is missing."""
    return entry.record == NULL or entry.record[0] == KIND_STRING


cdef inline bint may_be_empty(const Entry* entry) noexcept nogil:
    return entry.record != NULL and entry.record[0] == KIND_TIMED_HASH and value_in(entry).p[0] == VALKEY_TIMED_HASH


cdef inline int64_t expiry_kept(const Entry* entry) noexcept nogil:
    return 0 if entry.record == NULL else expiry_in(entry.record)


cdef Piece decimal(int64_t number, char* room) noexcept nogil:
    cdef char* at = room + DIGITS_MOST
    cdef uint64_t left = -<uint64_t>number if number < 0 else <uint64_t>number
    while True:
        at -= 1
        at[0] = c"0" + left % 10
        left //= 10
        if not left:
            break
    if number < 0:
        at -= 1
        at[0] = c"-"
    return Piece(at, room + DIGITS_MOST - at)


cdef bint say_number(Call* call, int64_t number) except -1:
    cdef char[DIGITS_MOST] room
    cdef Piece digits = decimal(number, room)
    must_append(call.out, b":", 1)
    must_append(call.out, digits.p, digits.n)
    must_append(call.out, b"\r\n", 2)
    return True


cdef bint say_ok(Call* call) except -1:
    must_append(call.out, b"+OK\r\n", 5)
    return True


cdef bint say_none(Call* call) except -1:
    if call.protocol == 3:
        must_append(call.out, b"_\r\n", 3)
    else:
        must_append(call.out, b"$-1\r\n", 5)
    return True


cdef bint say_text(Call* call, Piece text) except -1:
    if put_bulk(call.out, text.p, text.n) < 0:
        raise MemoryError
    return True


cdef bint say_value(Call* call, const Entry* entry) except -1:
    if entry.record == NULL or entry.record[0] != KIND_STRING:
        return say_none(call)
    return say_text(call, value_in(entry))


cdef int64_t time_in(Records records, const Call* call, int index, int variant) noexcept:
    """Return an argument as Unix time in ms, or 0 if it is not a positive integer in range."""
    cdef int64_t number
    if not arg_integer(call.p, &call.scan.args[index], &number) or not 0 < number < TIME_MOST:
        return 0
    return number * (1000 if variant & IN_SECONDS else 1) + (records.now_ms if variant & FROM_NOW else 0)


cdef int put_string(Records records, Call* call, Entry* entry, int64_t expires_ms, Piece value) except -1:
    if 0 < expires_ms <= records.now_ms:
        return records.remove(entry)
    return records.put(entry, KIND_STRING, expires_ms, word(call, 1), value)


# ---- strings

cdef bint do_get(Records records, Call* call, Entry* entry) except -1:
    return has_string(entry) and say_value(call, entry)


cdef bint do_getdel(Records records, Call* call, Entry* entry) except -1:
    return do_get(records, call, entry) and records.remove(entry) == 0


cdef bint do_getset(Records records, Call* call, Entry* entry) except -1:
    return do_get(records, call, entry) and put_string(records, call, entry, 0, word(call, 2)) == 0


cdef bint do_strlen(Records records, Call* call, Entry* entry) except -1:
    return has_string(entry) and say_number(call, 0 if entry.record == NULL else value_in(entry).n)


cdef int time_variant(const char* p, const Span* option) noexcept nogil:
    if arg_is(p, option, b"pxat"):
        return 0
    if arg_is(p, option, b"ex"):
        return IN_SECONDS | FROM_NOW
    if arg_is(p, option, b"px"):
        return FROM_NOW
    return IN_SECONDS if arg_is(p, option, b"exat") else -1


cdef bint do_set(Records records, Call* call, Entry* entry) except -1:
    cdef int at = 3, wants = 0, variant
    cdef int64_t expires_ms = 0
    cdef bint has_time = False, tells_old = False, is_set
    cdef const Span* option
    while at < call.scan.argc:
        option = &call.scan.args[at]
        variant = time_variant(call.p, option)
        at += 1
        if variant >= 0 and not has_time and at < call.scan.argc:
            has_time, expires_ms = True, time_in(records, call, at, variant)
            at += 1
            if not expires_ms:
                return False
        elif not has_time and arg_is(call.p, option, b"keepttl"):
            has_time, expires_ms = True, expiry_kept(entry)
        elif not wants and arg_is(call.p, option, b"nx"):
            wants = -1
        elif not wants and arg_is(call.p, option, b"xx"):
            wants = 1
        elif arg_is(call.p, option, b"get") and has_string(entry):
            tells_old = True
        else:
            return False
    is_set = wants != (1 if entry.record == NULL else -1)
    if tells_old:
        say_value(call, entry)
    elif is_set:
        say_ok(call)
    else:
        say_none(call)
    if is_set:
        put_string(records, call, entry, expires_ms, word(call, 2))
    return True


cdef bint do_setex(Records records, Call* call, Entry* entry) except -1:
    cdef int64_t expires_ms = time_in(records, call, 2, call.variant)
    return expires_ms != 0 and put_string(records, call, entry, expires_ms, word(call, 3)) == 0 and say_ok(call)


cdef bint do_setnx(Records records, Call* call, Entry* entry) except -1:
    say_number(call, entry.record == NULL)
    return entry.record != NULL or put_string(records, call, entry, 0, word(call, 2)) == 0


cdef bint do_incr(Records records, Call* call, Entry* entry) except -1:
    """Execute INCR, INCRBY, DECR or DECRBY. The variant is the sign."""
    cdef int64_t number = 0, by = 1
    cdef Piece old
    cdef Span whole
    cdef char[DIGITS_MOST] room
    if not has_string(entry):
        return False
    if call.scan.argc == 3 and (not arg_integer(call.p, &call.scan.args[2], &by) or by == INT64_MIN):
        return False
    if entry.record != NULL:
        old = value_in(entry)
        whole = Span(0, old.n)
        if not arg_integer(old.p, &whole, &number):
            return False
    by *= call.variant
    if number > INT64_MAX - by if by > 0 else number < INT64_MIN - by:
        return False
    records.put(entry, KIND_STRING, expiry_kept(entry), word(call, 1), decimal(number + by, room))
    return say_number(call, number + by)


cdef bint do_append(Records records, Call* call, Entry* entry) except -1:
    cdef char[APPEND_MOST] room
    cdef Piece old = Piece(&room[0], 0) if entry.record == NULL else value_in(entry), more = word(call, 2)
    if not has_string(entry) or old.n + more.n > APPEND_MOST:
        return False
    memcpy(room + old.n, more.p, more.n)
    if old.n:
        memcpy(room, old.p, old.n)
    records.put(entry, KIND_STRING, expiry_kept(entry), word(call, 1), Piece(&room[0], old.n + more.n))
    return say_number(call, old.n + more.n)


# ---- keys of any type

cdef bint do_type(Records records, Call* call, Entry* entry) except -1:
    cdef bytes line = b"+%b\r\n" % (b"none" if entry.record == NULL else TYPE_NAMES[entry.record[0]])
    return must_append(call.out, <char*>line, len(line)) == 0


cdef bint do_ttl(Records records, Call* call, Entry* entry) except -1:
    cdef int64_t time = expiry_kept(entry)
    if not time:
        return say_number(call, -2 if entry.record == NULL else -1)
    time -= records.now_ms if call.variant & FROM_NOW else 0
    return say_number(call, (time + 500) // 1000 if call.variant & IN_SECONDS else time)


cdef bint do_expire(Records records, Call* call, Entry* entry) except -1:
    cdef int64_t expires_ms = time_in(records, call, 2, call.variant)
    if not expires_ms or entry.size > APPEND_MOST:
        return False
    say_number(call, entry.record != NULL)
    if expires_ms <= records.now_ms:
        records.remove(entry)
    elif entry.record != NULL:
        records.put(entry, entry.record[0], expires_ms, key_in(entry.record), value_in(entry))
    return True


cdef bint do_persist(Records records, Call* call, Entry* entry) except -1:
    say_number(call, expiry_kept(entry) != 0)
    return not expiry_kept(entry) or records.put(entry, entry.record[0], 0, key_in(entry.record), value_in(entry)) == 0


cdef bint do_dump(Records records, Call* call, Entry* entry) except -1:
    cdef Piece value
    cdef bytes dump
    if entry.record == NULL:
        return say_none(call)
    records.note_whole_read(entry)
    value = value_in(entry)
    dump = value.p[:value.n]
    if entry.record[0] == KIND_STRING:
        length = bytes([value.n]) if value.n < 64 else b"\x80" + (<object>value.n).to_bytes(4)
        dump = b"\0%b%b%c\0" % (length, dump, DUMP_VERSION)
        dump += (<object>checksum(dump, len(dump))).to_bytes(8, "little")
    elif entry.record[0] == KIND_FIELDS:
        dump = hash_dump(records, entry)
    else:
        dump = plain_value(dump, keeps_counters=True) or dump
    return say_text(call, Piece(dump, len(dump)))


cdef bytes undumped(Piece dump):
    cdef size_t at = 1, end = dump.n - DUMP_FOOTER
    cdef uint64_t sum
    cdef Text text
    if dump.n <= DUMP_FOOTER + 1 or dump.p[0] != KIND_STRING:
        return None
    memcpy(&sum, dump.p + dump.n - 8, 8)
    if sum != checksum(dump.p, dump.n - 8) or take_text(<const uint8_t*>dump.p, end, &at, &text) != 1 or at != end:
        return None
    if text.form == 3 and text.size > 264 * dump.n:  # more than LZF can expand to
        return None
    try:
        return text_of(dump.p, &text)
    except StoreError:
        return None                                 # the helper Valkey reports the error


cdef bint do_restore(Records records, Call* call, Entry* entry) except -1:
    cdef int at, variant = FROM_NOW
    cdef bint is_free = entry.record == NULL
    cdef int64_t expires_ms = 0
    cdef bytes value = undumped(word(call, 3))
    for at in range(4, call.scan.argc):
        if arg_is(call.p, &call.scan.args[at], b"replace"):
            is_free = True
        elif arg_is(call.p, &call.scan.args[at], b"absttl"):
            variant = 0
        else:
            return False
    if not arg_is(call.p, &call.scan.args[2], b"0"):
        expires_ms = time_in(records, call, 2, variant)
        is_free = is_free and expires_ms != 0
    if value is None or not is_free:
        return False
    put_string(records, call, entry, expires_ms, Piece(value, len(value)))
    return say_ok(call)


# ---- several keys

cdef Entry* next_entry(Records records, const Call* call, ArgWalk* walk, Span* key) except? NULL:
    cdef Row row
    if not walk_next(walk, key):
        return NULL
    records.place(call.database, call.p + key.off, key.len, &row)
    return records.living(&row)


cdef inline void walk_behind_name(ArgWalk* walk, const char* p, const RequestScan* scan) noexcept nogil:
    cdef Span name
    walk_args(walk, p, scan)
    walk_next(walk, &name)


cdef bint do_mget(Records records, Call* call, Entry* entry) except -1:
    cdef ArgWalk walk
    cdef Span key
    if put_array(call.out, call.scan.argc - 1) < 0:
        raise MemoryError
    walk_behind_name(&walk, call.p, call.scan)
    for _ in range(call.scan.argc - 1):
        say_value(call, next_entry(records, call, &walk, &key))
    return True


cdef bint do_mset(Records records, Call* call, Entry* entry) except -1:
    cdef ArgWalk walk
    cdef Span key, value
    if not call.scan.argc & 1:
        return False
    walk_behind_name(&walk, call.p, call.scan)
    for _ in range(call.scan.argc // 2):
        entry = next_entry(records, call, &walk, &key)
        walk_next(&walk, &value)
        records.put(entry, KIND_STRING, 0, Piece(call.p + key.off, key.len), Piece(call.p + value.off, value.len))
    return say_ok(call)


cdef bint do_exists(Records records, Call* call, Entry* entry) except -1:
    """Count the keys that exist. If the variant is set (DEL, UNLINK), also remove them."""
    cdef ArgWalk walk
    cdef Span key
    cdef int64_t found = 0
    walk_behind_name(&walk, call.p, call.scan)
    for _ in range(call.scan.argc - 1):
        if may_be_empty(next_entry(records, call, &walk, &key)):
            return False
    walk_behind_name(&walk, call.p, call.scan)
    for _ in range(call.scan.argc - 1):
        entry = next_entry(records, call, &walk, &key)
        found += entry.record != NULL
        if call.variant:
            records.remove(entry)
    return say_number(call, found)


# ---- the table

cdef int plain(str name, Executor execute, int variant=0, int most=0, int step=0) except -1:
    row = COMMAND_BY_NAME[name]
    most = most or (1 << 30 if step else abs(row.arity))
    PLAIN[COMMAND_IDS[name]] = Plain(execute, abs(row.arity), most, step, variant, row.access == "write")
    return 0


def _build_plain():
    plain("get", do_get)
    plain("getdel", do_getdel)
    plain("getset", do_getset)
    plain("strlen", do_strlen)
    plain("set", do_set, 0, 8)
    plain("setex", do_setex, FROM_NOW | IN_SECONDS)
    plain("psetex", do_setex, FROM_NOW)
    plain("setnx", do_setnx)
    plain("append", do_append)
    plain("type", do_type)
    plain("persist", do_persist)
    plain("dump", do_dump)
    plain("restore", do_restore, 0, 6)
    plain("mget", do_mget, 0, 0, 1)
    plain("mset", do_mset, 0, 0, 2)
    for name, sign in {"incr": 1, "incrby": 1, "decr": -1, "decrby": -1}.items():
        plain(name, do_incr, sign)
    for name, is_removing in {"exists": 0, "touch": 0, "del": 1, "unlink": 1}.items():
        plain(name, do_exists, is_removing, 0, 1)
    for variant, name in enumerate(("pexpiretime", "expiretime", "pttl", "ttl")):
        plain(name, do_ttl, variant)
    for variant, name in enumerate(("pexpireat", "expireat", "pexpire", "expire")):
        plain(name, do_expire, variant)


_build_plain()


cdef inline const Plain* plain_of(const char* p, const RequestScan* scan) noexcept nogil:
    cdef const Plain* found = &PLAIN[command_lookup(p + scan.args[0].off, scan.args[0].len)]
    return found if found.fewest <= scan.argc <= found.most else NULL


cdef bint next_row(Records records, const Plain* how, int database, ArgWalk* walk, Row* row) noexcept:
    cdef Span key, value
    if not walk_next(walk, &key):
        return False
    records.place(database, walk.p + key.off, key.len, row)
    if how.step == 2:
        walk_next(walk, &value)
    return True


cdef int want_keys(Records records, const char* p, RequestScan* scan, int database) except -1:
    cdef const Plain* how = plain_of(p, scan)
    cdef ArgWalk walk
    cdef Row row
    if how != NULL and not how.step:
        records.place(database, p + scan.args[1].off, scan.args[1].len, &row)
        if not records.is_lent(&row):
            records.want(&row)
    elif how != NULL:
        walk_behind_name(&walk, p, scan)
        while next_row(records, how, database, &walk, &row):
            if not records.is_lent(&row):
                records.want(&row)
    return 0


cdef bint has_lent_key(Records records, const Plain* how, Call* call) except -1:
    cdef ArgWalk walk
    cdef Row row
    walk_behind_name(&walk, call.p, call.scan)
    while len(records.lent) and next_row(records, how, call.database, &walk, &row):
        if records.is_lent(&row):
            return True
        if not how.step:
            break
    return False


cdef bint may_be_plain(Records records, Call* call) except -1:
    cdef const Plain* how = plain_of(call.p, call.scan)
    return how != NULL and not has_lent_key(records, how, call)


cdef bint execute_plain(Records records, Call* call) except -1:
    cdef const Plain* how = plain_of(call.p, call.scan)
    cdef Row row
    cdef Entry* entry
    if how == NULL or (how.is_write and records.refusal is not None):
        return False
    call.variant = how.variant
    if not how.step:
        records.place(call.database, word(call, 1).p, word(call, 1).n, &row)
        if records.is_lent(&row):
            return False
        entry = records.living(&row)
        return not may_be_empty(entry) and how.execute(records, call, entry)
    return not has_lent_key(records, how, call) and how.execute(records, call, NULL)


def plain_reply(Records records, int database, bytes frame):
    cdef ByteBuffer out = ByteBuffer()
    cdef RequestScan scan
    request_scan_reset(&scan)
    if next_request(frame, len(frame), &scan) != FRAME_OK:
        return None
    cdef Call call = Call(frame, &scan, &out.buf, database, 2, 0)
    return buf_ptr(&out.buf)[:buf_len(&out.buf)] if execute_plain(records, &call) else None


def has_fast_path(str name):
    return PLAIN[COMMAND_IDS[name]].execute != NULL


def string_in(bytes dump):
    return undumped(Piece(dump, len(dump)))
