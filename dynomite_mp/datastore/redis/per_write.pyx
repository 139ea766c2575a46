"""The steps that the log takes for every single write. They work on slices, and make no Python object.

writes.py finds the effects of the commands that `add_simple` does not know.
"""

from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport int64_t, uint32_t
from libc.string cimport memchr, memcmp, memcpy

from dynomite_mp.datastore.redis.steps cimport MARK, Steps, new_draft, take_draft, text_at
from dynomite_mp.protocol.buffer cimport Buf, ByteBuffer, buf_len, buf_ptr
from dynomite_mp.protocol.command_lookup cimport (
    ACCESS_WRITE, CONFLICT_OVERWRITE, CommandRow, command_lookup, command_row
)
from dynomite_mp.protocol.frames cimport FRAME_OK, RequestScan, Span, arg_is, request_scan_reset
from dynomite_mp.protocol.log.slices cimport Slice, Strings, Writes, bytes_of, part_of, slice_of
from dynomite_mp.protocol.redis.effects cimport effect_of
from dynomite_mp.protocol.redis.expiry cimport absolute_expiry
from dynomite_mp.protocol.redis.request_writer cimport put_bulk
from dynomite_mp.protocol.redis.resp cimport arg_integer, has_word, next_request, nth_arg
from dynomite_mp.protocol.verdicts cimport EFFECT_SAME, EXPIRY_ABSOLUTE

from dynomite_mp.protocol.log.entries import MODIFY, OVERWRITE
from dynomite_mp.protocol.redis import transactions
from dynomite_mp.protocol.redis.commands import COMMAND_IDS, COMMANDS
from dynomite_mp.protocol.redis.databases import addressed, named, unaddressed
from dynomite_mp.protocol.redis.framer import frame_keys
from dynomite_mp.protocol.redis.transaction_commands import words_in

cdef enum:
    MSET_MOST = 2048
    JOINED_BYTES_MOST = 16384       # a larger command costs more by its size than by being a request of its own
    JOINED_SCRIPT_BYTES_MOST = 65536

    # How simple_writes gets from a command to its write
    FORM_OTHER = 0                  # it does not
    FORM_READ = 1
    FORM_ALWAYS = 2                 # followers run it as it is
    FORM_IF_CHANGED = 3             # the same, if the reply shows a change
    FORM_DEADLINE = 4               # the same, and it gives the key a deadline
    FORM_SET = 5
    FORM_POP = 6
    FORM_DELETE = 7


cdef int form_of(row) except -1:
    if row is not None and row.name in ("del", "unlink"):
        return FORM_DELETE
    if row is None or row.key_spec != "1:1:1":
        return FORM_OTHER
    if row.access != "write":
        return FORM_READ if row.access == "read" else FORM_OTHER
    if row.name in ("expire", "pexpire", "pexpireat"):
        return FORM_DEADLINE
    if row.name in ("set", "lpop", "rpop"):
        return FORM_SET if row.name == "set" else FORM_POP
    if row.replicate != "as_is" or row.name in ("pfadd", "zincrby") or "expire" in row.name or "float" in row.name:
        return FORM_OTHER
    return FORM_ALWAYS if row.conflict == "commute" else FORM_IF_CHANGED


cdef int KIND_OVERWRITE = OVERWRITE, KIND_MODIFY = MODIFY
cdef Slice NOTHING = slice_of(b"")
cdef uint32_t SET_ID = COMMAND_IDS["set"], DEADLINE_ID = COMMAND_IDS["pexpireat"], ZADD_ID = COMMAND_IDS["zadd"]
cdef uint32_t EVAL_ID = COMMAND_IDS["eval"], TRANSACTION_ID = COMMAND_IDS["dyno:unit"], XADD_ID = COMMAND_IDS["xadd"]
cdef list BY_ID = [None, *COMMANDS]
cdef bytes JOINS = bytes([
    row is not None and row.key_spec != "none" and row.routing == "normal" and row.resp3_shape != "script"
    and ":" not in row.name and (row.access == "read" or row.replicate != "none") for row in BY_ID])
cdef bytes SIMPLE = bytes([JOINS[at] and row.key_spec == "1:1:1" for at, row in enumerate(BY_ID)])
cdef bytes ORDERED_HEAD = transactions.wrap([], transactions.READ, [b""], transactions.ORDERED).rpartition(b"$")[0]
cdef bytes CHANGES_DEADLINE = bytes([
    row is not None and row.name in ("expire", "pexpire", "expireat", "pexpireat", "persist", "getex")
    for row in BY_ID])
cdef bytes FORMS = bytes([form_of(row) for row in BY_ID])


def joined_strings(list names, bytes reply, list ends):
    """Turn the RESP2 reply to an MGET into one MSET, copying each value once. `ends` are the replies to PEXPIRETIME,
    if any key expires. Returns its keys, the MSET, and the index and value of each key that it leaves out."""
    cdef ByteBuffer room = ByteBuffer()
    cdef Buf* heads = &room.buf
    cdef const char* p = reply
    cdef char* out
    cdef bytes name
    cdef Py_ssize_t[MSET_MOST + 1] head_ends
    cdef Py_ssize_t[MSET_MOST] starts, sizes
    cdef Py_ssize_t index, start, length, count = 0, total = 0, at = reply.index(b"\n") + 1
    if len(names) > MSET_MOST or int(reply[1:at]) != len(names):
        raise ValueError("the reply to MGET does not match its keys")
    keys, others, head_ends[0] = [], [], 0
    for index in range(len(names)):
        name, start, length = names[index], at, 0
        if p[at + 1] == c"-":
            at += 5
            others.append((index, None))
            continue
        at += 1
        while p[at] != c"\r":
            length = 10 * length + p[at] - c"0"
            at += 1
        at += length + 4
        if ends and ends[index] != b":-1\r\n":
            others.append((index, reply[at - length - 2:at - 2]))
            continue
        if put_bulk(heads, name, len(name)) < 0:
            raise MemoryError
        keys.append(name)
        starts[count], sizes[count], head_ends[count + 1] = start, at - start, buf_len(heads)
        total += at - start
        count += 1
    cdef bytes first = b"*%d\r\n$4\r\nMSET\r\n" % (2 * count + 1)
    cdef bytes command = PyBytes_FromStringAndSize(NULL, len(first) + buf_len(heads) + total)
    out = command
    memcpy(out, <const char*>first, len(first))
    out += len(first)
    for index in range(count):
        length = head_ends[index + 1] - head_ends[index]
        memcpy(out, buf_ptr(heads) + head_ends[index], length)
        memcpy(out + length, p + starts[index], sizes[index])
        out += length + sizes[index]
    return tuple(keys), command, others


cdef uint32_t framed(Slice command, RequestScan* scan) except? 0:
    """Parse a request in array form, and return the id of its command; 0 if it is unknown."""
    request_scan_reset(scan)
    if next_request(command.p, command.n, scan) != FRAME_OK or scan.is_inline or scan.argc < 1:
        raise ValueError("not a request")
    return command_lookup(command.p + scan.args[0].off, scan.args[0].len)


cdef Slice name_in(const Slice* command) noexcept:
    """Return the first word of a request that has been parsed before, without parsing it again."""
    cdef size_t at = 0, start, lines = 0
    while at < command.n and lines < 2:
        lines += command.p[at] == c'\n'
        at += 1
    start = at
    while at < command.n and command.p[at] != c'\r':
        at += 1
    return part_of(command, start, at - start)


cdef inline uint32_t id_of(const Slice* command) noexcept:
    cdef Slice name = name_in(command)
    return command_lookup(name.p, name.n)


cdef inline bint has_plain_key(const char* p, const RequestScan* scan) noexcept:
    return scan.argc > 1 and scan.args[1].len > 0 and <unsigned char>p[scan.args[1].off] != MARK


cdef inline Slice first_key(const Slice* command, const RequestScan* scan) noexcept:
    return part_of(command, scan.args[1].off, scan.args[1].len)


cdef inline int add_write(Writes writes, int kind, int database, Slice key, Slice command, Slice expected,
                          int64_t deadline) except -1:
    writes.begin(kind, database, 1, command, expected, deadline)
    return writes.push(key, command.number)


# ---- at the coordinator

def joining(Strings commands not None, Py_ssize_t start):
    """See Commands.joining."""
    cdef Py_ssize_t end = start
    while 0 <= end < commands.used and joins(commands.slices[end]):
        end += 1
    return end - start


cdef bint joins(Slice command) except -1:
    """A transaction with a watch stays alone, because it may have to wait for the next entry."""
    cdef RequestScan scan
    cdef Span how
    cdef int64_t keys
    cdef uint32_t found = id_of(&command)
    if found == EVAL_ID:
        return command.n <= JOINED_SCRIPT_BYTES_MOST
    if found == TRANSACTION_ID:
        return (command.n <= JOINED_BYTES_MOST and framed(command, &scan) and scan.argc > 2
                and arg_integer(command.p, &scan.args[1], &keys) and nth_arg(command.p, &scan, 2 + keys, &how)
                and (arg_is(command.p, &how, b"plain") or arg_is(command.p, &how, b"read")))
    return command.n <= JOINED_BYTES_MOST and JOINS[found] != 0


cdef bint has_auto_id(Slice command) except -1:
    """Whether it may be an XADD with IDMPAUTO."""
    cdef RequestScan scan
    return id_of(&command) == XADD_ID and framed(command, &scan) and has_word(command.p, &scan, 2, b"idmpauto")


def in_order(bytes read, bint names_keys=False):
    """Return a request for this read that travels among writes. A leader of an earlier release understands it too."""
    cdef ByteBuffer room
    if names_keys or memchr(<char*>read, MARK, len(read)) != NULL:
        return transactions.wrap(frame_keys(read).keys, transactions.READ, [unaddressed(read)[1]], transactions.ORDERED)
    room = ByteBuffer()
    if put_bulk(&room.buf, read, len(read)) < 0:
        raise MemoryError
    return ORDERED_HEAD + buf_ptr(&room.buf)[:buf_len(&room.buf)]


cdef inline bint is_ordered(const Slice* command) noexcept:
    """Whether it is such a request, in database 0."""
    return command.n > <size_t>len(ORDERED_HEAD) and memcmp(command.p, <char*>ORDERED_HEAD, len(ORDERED_HEAD)) == 0


def add_blind(Strings commands not None, now_ms, Writes writes not None, writes_of):
    """See Commands.blind. `writes_of(command, now_ms)` is asked about an overwrite other than a plain SET."""
    cdef RequestScan scan
    cdef Slice command
    cdef CommandRow* row
    cdef Py_ssize_t at
    for at in range(commands.used):
        command = commands.slices[at]
        row = command_row(id_of(&command))
        if row == NULL or row.conflict != CONFLICT_OVERWRITE:
            return at
        if row.id == SET_ID and command.n <= JOINED_BYTES_MOST and framed(command, &scan) and (
                scan.argc == 3 and has_plain_key(command.p, &scan)):
            add_write(writes, KIND_OVERWRITE, 0, first_key(&command, &scan), command, NOTHING, 0)
        elif found := writes_of(bytes_of(&command), now_ms):
            for write in found:
                writes.append(write, command.number)
        else:
            return at
    return commands.used


# ---- at the leader

def simple_writes(int database, bytes command, bytes reply, int64_t now_ms):
    """The writes of one of the most frequent commands, or None for any other. writes.writes_of knows the others."""
    cdef Writes found = Writes.__new__(Writes)
    return found.listed() if add_simple(found, database, NULL, slice_of(command), slice_of(reply), now_ms) else None


cdef bint add_simple(Writes found, int database, const Slice* known, Slice command, Slice reply,
                     int64_t now_ms) except -1:
    """Add the effect of a command of a client, transaction or script. `known` is its key, if the caller has that."""
    cdef RequestScan scan
    cdef CommandRow* row = command_row(id_of(&command))
    cdef int form = FORM_OTHER if row == NULL else FORMS[row.id]
    cdef int64_t deadline = 0
    cdef Slice key
    if form == FORM_OTHER:
        return False
    if form == FORM_READ or reply.p[0] == c'-':     # see Effects.of_error
        return True
    if known == NULL or form != FORM_ALWAYS:
        request_scan_reset(&scan)
        if next_request(command.p, command.n, &scan) != FRAME_OK or scan.is_inline or scan.argc < 2:
            return False
    if (form == FORM_SET and scan.argc != 3) or (form in (FORM_POP, FORM_DELETE) and scan.argc != 2):
        return False
    if form == FORM_DEADLINE:
        if absolute_expiry(row, command.p, &scan, now_ms, new_draft()) == EXPIRY_ABSOLUTE:
            _owner = take_draft(&command)
            row = command_row(framed(command, &scan))
        if row.id != DEADLINE_ID or scan.argc < 3 or not arg_integer(command.p, &scan.args[2], &deadline):
            return False
        deadline = max(deadline, 1)
    if form == FORM_POP and (reply.p[0] != c'$' or reply.p[1] == c'-'):
        return True
    if row.id == ZADD_ID and (reply.p[0] == c'_' or not memcmp(reply.p, b"$-", 2)):     # INCR, and a condition failed
        return True
    if form in (FORM_IF_CHANGED, FORM_DEADLINE, FORM_DELETE) and (
            effect_of(row, command.p, &scan, reply.p, reply.n, new_draft()) != EFFECT_SAME):
        return form != FORM_DELETE
    key = first_key(&command, &scan) if known == NULL else known[0]
    if database:
        name = named(database, bytes_of(&key))
        key = slice_of(name)
    if form in (FORM_SET, FORM_DELETE):
        add_write(found, KIND_OVERWRITE, database, key, command, NOTHING, 0)
    else:
        reply = reply if reply.p[0] == c':' or form == FORM_POP else NOTHING
        add_write(found, KIND_MODIFY, database, key, command, reply, deadline)
    return True


cdef list with_attempt(list attempts, Py_ssize_t place, int database, Slice command, Slice reply):
    """Add a change of a deadline whose reply is 0, null or WRONGTYPE. `attempts` is None while it is empty."""
    cdef const char* p = reply.p
    if p[0] == c'_' or not memcmp(p, b":0", 2) or not memcmp(p, b"$-", 2) or not memcmp(p, b"-W", 2):
        if CHANGES_DEADLINE[id_of(&command)]:
            attempts = attempts or []
            attempts.append((place, addressed(bytes_of(&command), database) if database else bytes_of(&command)))
    return attempts


cdef class Run:
    """Neighbouring commands of a request that have one key each, in database 0.

    All are reads, or all are writes and ordered reads."""

    def __cinit__(self):
        self.steps, self.keys = Steps.__new__(Steps), Strings.__new__(Strings)
        self.probed, self.overwritten = Strings.__new__(Strings), Strings.__new__(Strings)

    cdef bint take(self, Slice command, int64_t now_ms) except -1:
        """Return whether the command is of that kind."""
        cdef RequestScan scan
        cdef CommandRow* row
        cdef Slice key
        if is_ordered(&command):
            command = part_of(&command, len(ORDERED_HEAD), command.n - len(ORDERED_HEAD))
            self.steps.push(text_at(&command), 0)
            self.is_write = True
            return True
        row = command_row(framed(command, &scan))
        if row == NULL or not (SIMPLE[row.id] or (FORMS[row.id] == FORM_DELETE and scan.argc == 2)):
            return False
        if not has_plain_key(command.p, &scan) or (row.id == XADD_ID and has_auto_id(command)):
            return False
        if row.access == ACCESS_WRITE:
            if absolute_expiry(row, command.p, &scan, now_ms, new_draft()) == EXPIRY_ABSOLUTE:
                _owner = take_draft(&command)
                row = command_row(framed(command, &scan))
            key, self.is_write = first_key(&command, &scan), True
            self.keys.push(key, self.steps.used)
            (self.overwritten if overwrites(row, command.p, &scan) else self.probed).push(key, 0)
        self.steps.push(command, 0)
        return True

    cdef Writes writes(self, Strings replies, effects):
        cdef Writes found = Writes.__new__(Writes)
        cdef Slice command, reply
        cdef Slice* key
        cdef Py_ssize_t at
        if replies.used != self.steps.used:
            raise ValueError(f"the datastore has given {replies.used} replies to {self.steps.used} commands")
        found.reserve(3 * self.keys.used)
        for at in range(self.keys.used):
            key = &self.keys.slices[at]
            command, reply = self.steps.slices[key.number], replies.slices[key.number]
            self.attempts = with_attempt(self.attempts, found.count, 0, command, reply)
            if reply.p[0] == c'-':
                found.extend(effects.of_error(0, bytes_of(&command), bytes_of(&reply)))
            elif not add_simple(found, 0, key, command, reply, 0):
                asked = bytes_of(&command)
                found.extend(effects.writes_of(0, BY_ID[id_of(&command)], words_in(asked), asked, bytes_of(&reply)))
        return found


cdef inline bint overwrites(const CommandRow* row, const char* p, const RequestScan* scan) noexcept:
    """Whether a write with an absolute expiry ends the same whatever its keys hold."""
    return row.conflict == CONFLICT_OVERWRITE and (
        row.leader_words == NULL or scan.argc == 3 or (scan.argc == 5 and arg_is(p, &scan.args[3], b"pxat")))
