"""The steps that the log takes for every single write, compiled. Everything else happens once for each request or
entry, and stays in Python.

What is rare leaves by the way of the general code: commands with several keys, other databases, scripts, and errors.
"""

from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport INT64_MAX, int64_t, uint32_t
from libc.string cimport memchr, memcmp, memcpy

from dynomite_mp.protocol.buffer cimport Buf, ByteBuffer, buf_clear, buf_len, buf_ptr
from dynomite_mp.protocol.command_lookup cimport (
    ACCESS_WRITE, CONFLICT_OVERWRITE, CommandRow, command_lookup, command_row
)
from dynomite_mp.protocol.frames cimport FRAME_OK, RequestScan, Span, arg_is, request_scan_reset
from dynomite_mp.protocol.redis.effects cimport effect_of
from dynomite_mp.protocol.redis.expiry cimport absolute_expiry
from dynomite_mp.protocol.redis.request_writer cimport put_array, put_bulk
from dynomite_mp.protocol.redis.resp cimport arg_integer, has_word, next_request, nth_arg
from dynomite_mp.protocol.verdicts cimport EFFECT_SAME, EXPIRY_ABSOLUTE

from dynomite_mp.datastore.interface import Executed
from dynomite_mp.protocol.log.entries import CANCELLED, EXPECT, MODIFY, NO_DEADLINE, OVERWRITE, RELOAD
from dynomite_mp.protocol.redis import transactions
from dynomite_mp.protocol.redis.commands import COMMAND_IDS, COMMANDS
from dynomite_mp.protocol.redis.databases import NAME_MARK, named, unaddressed
from dynomite_mp.protocol.redis.framer import frame_keys
from dynomite_mp.protocol.redis.transaction_commands import words_in

cdef enum:
    MSET_MOST = 2048
    JOINED_BYTES_MOST = 16384       # a larger command costs more by its size than by being a request of its own
    JOINED_SCRIPT_BYTES_MOST = 65536
    MARK = 0xff                     # the first byte of the keys of other databases, and of the log's own
    MISSING = -2                    # the reply of PTTL

    # How simple_writes gets from a command to its write
    FORM_OTHER = 0                  # it does not
    FORM_READ = 1
    FORM_ALWAYS = 2                 # followers run it as it is
    FORM_IF_CHANGED = 3             # the same, if the reply shows a change
    FORM_DEADLINE = 4               # the same, and it gives the key a deadline
    FORM_SET = 5
    FORM_POP = 6


cdef int form_of(row) except -1:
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


cdef Py_ssize_t HEAD_BYTES = len(NAME_MARK) + 2
cdef long KIND_OVERWRITE = OVERWRITE, KIND_RELOAD = RELOAD, KIND_CANCELLED = CANCELLED
cdef uint32_t SET_ID = COMMAND_IDS["set"], DEADLINE_ID = COMMAND_IDS["pexpireat"]
cdef uint32_t EVAL_ID = COMMAND_IDS["eval"], UNIT_ID = COMMAND_IDS["dyno:unit"], XADD_ID = COMMAND_IDS["xadd"]
cdef list BY_ID = [None, *COMMANDS]
cdef bytes JOINS = bytes([
    row is not None and row.key_spec != "none" and row.routing == "normal" and row.resp3_shape != "script"
    and ":" not in row.name and (row.access == "read" or row.replicate != "none") for row in BY_ID])
cdef bytes SIMPLE = bytes([JOINS[at] and row.key_spec == "1:1:1" for at, row in enumerate(BY_ID)])
cdef bytes ORDERED_HEAD = transactions.unit([], transactions.READ, [b""], transactions.ORDERED).rpartition(b"$")[0]
cdef bytes FORMS = bytes([form_of(row) for row in BY_ID])
cdef list SELECTS = [b"*2\r\n$6\r\nSELECT\r\n$%d\r\n%d\r\n" % (len(str(number)), number) for number in range(16)]


cpdef tuple split_name(bytes name):
    """The database and the key in it."""
    if len(name) >= HEAD_BYTES and name[0] == MARK and name.startswith(NAME_MARK) and name[HEAD_BYTES - 1] == c':':
        return int(name[HEAD_BYTES - 2:HEAD_BYTES - 1], 16), name[HEAD_BYTES:]
    return 0, name


cdef tuple about(bytes word, bytes name, ByteBuffer room):
    cdef Buf* out = &room.buf
    database = 0
    if len(name) and name[0] == MARK:
        database, name = split_name(name)
    buf_clear(out)
    if put_array(out, 2) < 0 or put_bulk(out, word, len(word)) < 0 or put_bulk(out, name, len(name)) < 0:
        raise MemoryError
    return database, buf_ptr(out)[:buf_len(out)]


def about_each(bytes word, names):
    """That command for each key, behind its database."""
    cdef ByteBuffer room = ByteBuffer()
    return [about(word, name, room) for name in names]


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


cpdef tuple expectation(bytes name, deadline):
    database, command = about(b"EXISTS", name, ByteBuffer())
    return EXPECT, database, (name,), command, b":1\r\n", deadline


cdef tuple removal(bytes name):
    database, command = about(b"UNLINK", name, ByteBuffer())
    return OVERWRITE, database, (name,), command, b"", 0


def steps_of(writes):
    """The database and the command of each write that has a command."""
    cdef tuple write
    return [(write[1], write[3]) for write in writes if len(<bytes?>write[3])]


def in_turn(steps, bytes head, bytes tail):
    """Join the steps' commands between `head` and `tail`, with SELECT wherever the database changes from 0 or back.

    Return those bytes, the number of commands between the two, and the places of the SELECTs among them.
    """
    cdef list commands = [], selects = []
    cdef tuple step
    cdef bytes command, payload
    cdef Py_ssize_t selected = 0, size = len(head) + len(tail)
    cdef char* at
    for step in steps:
        if <Py_ssize_t>step[0] != selected:
            selected = step[0]
            if not 0 <= selected < len(SELECTS):
                raise ValueError(f"there is no database {selected}")
            selects.append(len(commands))
            commands.append(SELECTS[selected])
        commands.append(step[1])
    if selected:
        selects.append(len(commands))
        commands.append(SELECTS[0])
    for command in commands:
        size += len(command)
    payload = PyBytes_FromStringAndSize(NULL, size)
    at = copied(payload, head)
    for command in commands:
        at = copied(at, command)
    copied(at, tail)
    return payload, len(commands), selects


cdef inline char* copied(char* target, bytes source) except NULL:
    memcpy(target, <char*>source, len(source))
    return target + len(source)


cdef uint32_t framed(bytes command, RequestScan* scan) except? 0:
    """Parse a request in array form, and return the id of its command; 0 if it is unknown."""
    request_scan_reset(scan)
    if next_request(command, len(command), scan) != FRAME_OK or scan.is_inline or scan.argc < 1:
        raise ValueError("not a request")
    return command_lookup(<char*>command + scan.args[0].off, scan.args[0].len)


cdef inline bint has_plain_key(const char* p, const RequestScan* scan) noexcept:
    return scan.argc > 1 and scan.args[1].len > 0 and <unsigned char>p[scan.args[1].off] != MARK


cdef inline bytes first_key(const char* p, const RequestScan* scan):
    return p[scan.args[1].off:scan.args[1].off + scan.args[1].len]


# ---- at the coordinator

def joins(bytes command):
    """See Commands.joins. A transaction with a watch stays alone, because it may have to wait for the next entry."""
    cdef RequestScan scan
    cdef Span how
    cdef int64_t keys
    cdef uint32_t found = framed(command, &scan)
    if found == EVAL_ID:
        return len(command) <= JOINED_SCRIPT_BYTES_MOST
    if found == UNIT_ID:
        return (len(command) <= JOINED_BYTES_MOST and scan.argc > 2 and arg_integer(command, &scan.args[1], &keys)
                and nth_arg(command, &scan, 2 + keys, &how) and (
                    arg_is(command, &how, b"plain") or arg_is(command, &how, b"read")))
    return len(command) <= JOINED_BYTES_MOST and JOINS[found] != 0


cdef bint is_simple(bytes command) except -1:
    """Whether it can be part of a Run."""
    cdef RequestScan scan
    cdef uint32_t found
    if is_ordered(command):
        return True
    found = framed(command, &scan)
    return SIMPLE[found] != 0 and has_plain_key(command, &scan) and not (found == XADD_ID and has_auto_id(command))


cdef bint has_auto_id(bytes command) except -1:
    """Whether it may be an XADD with IDMPAUTO."""
    cdef RequestScan scan
    return framed(command, &scan) == XADD_ID and has_word(command, &scan, 2, b"idmpauto")


def in_order(bytes read):
    """Return a request for this read that travels among writes. A leader of an earlier release understands it too."""
    cdef ByteBuffer room
    if memchr(<char*>read, MARK, len(read)) != NULL:
        return transactions.unit(frame_keys(read).keys, transactions.READ, [unaddressed(read)[1]], transactions.ORDERED)
    room = ByteBuffer()
    if put_bulk(&room.buf, read, len(read)) < 0:
        raise MemoryError
    return ORDERED_HEAD + buf_ptr(&room.buf)[:buf_len(&room.buf)]


cdef inline bint is_ordered(bytes command) noexcept:
    """Whether it is such a request, in database 0."""
    return len(command) > len(ORDERED_HEAD) and memcmp(<char*>command, <char*>ORDERED_HEAD, len(ORDERED_HEAD)) == 0


def plain_set(bytes command):
    """The write of a SET without options, or None."""
    cdef RequestScan scan
    if len(command) > JOINED_BYTES_MOST or framed(command, &scan) != SET_ID:
        return None
    if scan.argc == 3 and has_plain_key(command, &scan):
        return [(OVERWRITE, 0, (first_key(command, &scan),), command, b"", 0)]
    return None


# ---- at the leader

def simple_writes(int database, bytes command, bytes reply, int64_t now_ms):
    """The writes of one of the most frequent commands, or None for any other. writes.writes_of knows the others."""
    cdef list found = []
    return found if add_simple(found, database, None, command, reply, now_ms, ByteBuffer()) else None


cdef bint add_simple(list found, int database, name, bytes command, bytes reply, int64_t now_ms,
                     ByteBuffer room) except -1:
    """`name` is that of the key, if the caller has it."""
    cdef RequestScan scan
    cdef CommandRow* row
    cdef int form
    cdef int64_t deadline = 0
    request_scan_reset(&scan)
    if next_request(command, len(command), &scan) != FRAME_OK or scan.is_inline or scan.argc < 2:
        return False
    row = command_row(command_lookup(<char*>command + scan.args[0].off, scan.args[0].len))
    form = FORM_OTHER if row == NULL else FORMS[row.id]
    if form == FORM_OTHER or (form == FORM_SET and scan.argc != 3) or (form == FORM_POP and scan.argc != 2):
        return False
    if form == FORM_READ or reply[0] == c'-':       # an error changes nothing
        return True
    buf_clear(&room.buf)
    if form == FORM_DEADLINE:
        if absolute_expiry(row, command, &scan, now_ms, &room.buf) == EXPIRY_ABSOLUTE:
            command = buf_ptr(&room.buf)[:buf_len(&room.buf)]
            row = command_row(framed(command, &scan))
        if row.id != DEADLINE_ID or scan.argc < 3 or not arg_integer(command, &scan.args[2], &deadline):
            return False
        deadline = max(deadline, 1)
    if form == FORM_POP and (reply[0] != c'$' or reply[1] == c'-'):
        return True
    if form in (FORM_IF_CHANGED, FORM_DEADLINE) and (
            effect_of(row, command, &scan, reply, len(reply), &room.buf) != EFFECT_SAME):
        return True
    if name is None:
        name = named(database, first_key(command, &scan)) if database else first_key(command, &scan)
    expected = reply if reply[0] == c':' or form == FORM_POP else b""
    found.append((OVERWRITE if form == FORM_SET else MODIFY, database, (name,), command, expected, deadline))
    return True


cdef class Run:
    """Commands with one key each, in database 0, that travel as one request.

    All are reads, or all are writes and ordered reads."""

    cdef readonly list steps, keys, probed, overwritten
    cdef readonly bint is_write
    cdef list places                # of the step of each of `keys`

    def __init__(self, commands, int64_t now_ms):
        cdef RequestScan scan
        cdef ByteBuffer room = ByteBuffer()
        cdef CommandRow* row
        cdef bytes command
        self.steps, self.keys, self.probed, self.overwritten, self.places = [], [], [], [], []
        for command in commands:
            if is_ordered(command):
                self.steps.append((0, command[command.index(b"\n", len(ORDERED_HEAD)) + 1:len(command) - 2]))
                self.is_write = True
                continue
            row = command_row(framed(command, &scan))
            if row == NULL or scan.argc < 2:
                raise ValueError("a command of a run is unknown, or has no key")
            buf_clear(&room.buf)
            if row.access == ACCESS_WRITE and (
                    absolute_expiry(row, command, &scan, now_ms, &room.buf) == EXPIRY_ABSOLUTE):
                command = buf_ptr(&room.buf)[:buf_len(&room.buf)]
                row = command_row(framed(command, &scan))
            self.steps.append((0, command))
            if row.access != ACCESS_WRITE:
                continue
            key, self.is_write = first_key(command, &scan), True
            self.keys.append(key)
            self.places.append(len(self.steps) - 1)
            if row.conflict == CONFLICT_OVERWRITE and (
                    row.lead_words == NULL or scan.argc == 3
                    or (scan.argc == 5 and arg_is(command, &scan.args[3], b"pxat"))):
                self.overwritten.append(key)
            else:
                self.probed.append(key)

    def writes(self, list replies, writes_of):
        cdef list found = []
        cdef ByteBuffer room = ByteBuffer()
        cdef RequestScan scan
        cdef bytes command, reply
        cdef Py_ssize_t at
        for at, key in zip(self.places, self.keys):
            command, reply = (<tuple>self.steps[at])[1], replies[at]
            if reply[0] != c'-' and not add_simple(found, 0, key, command, reply, 0, room):
                found += writes_of(0, BY_ID[framed(command, &scan)], words_in(command), command, reply)
        return found


def survey(writes):
    """Return the keys of the writes, those of them that a write builds on, and the size of the commands."""
    cdef list keys = [], probed = []
    cdef tuple write
    cdef size_t size = 0
    for write in writes:
        keys += write[2]
        if <long>write[0] != KIND_OVERWRITE:
            probed += write[2]
        size += len(write[3])
    return keys, probed, size


def are_plain(writes, list replies):
    """Whether all are overwrites that have succeeded, and are their own effect."""
    cdef tuple write
    cdef bytes reply
    for write in writes:
        if <long>write[0] != KIND_OVERWRITE or (<bytes>write[3]).endswith(b"ABSTTL\r\n"):
            return False
    for reply in replies:
        if reply != b"+OK\r\n":
            return False
    return len(replies) == len(writes)


cdef class EntryKeys:
    """Collects what followers must expect of the keys of one entry."""

    cdef readonly object executed, started_ms
    cdef readonly dict before       # replies of PTTL
    cdef readonly bint has_unknown  # a write is a RELOAD
    cdef object ended_ms
    cdef dict deadlines             # set by a write of this entry

    def __init__(self, started_ms, ended_ms):
        self.executed, self.started_ms, self.ended_ms = Executed(), started_ms, ended_ms
        self.before, self.deadlines = {}, {}

    def note_probes(self, list names, list replies):
        cdef bytes reply
        cdef Py_ssize_t at
        for at in range(len(names)):
            reply = replies[at]
            if reply[0] == c':':
                self.before[names[at]] = -(reply[2] - c'0') if reply[1] == c'-' else int(reply[1:])

    cdef list note_missing(self, names):
        """Let the followers delete those of the probed keys that did not exist. Return their removals."""
        cdef dict seen = self.executed.keys
        cdef list missing = [name for name in dict.fromkeys(names) if self.before.get(name) == MISSING]
        for name in missing:
            if name not in seen:
                seen[name] = None
                self.executed.absent.append(name)
        return [removal(name) for name in missing]

    cpdef list checked(self, writes, removal_kind=OVERWRITE):
        """The writes of one operation, with the checks that a follower needs between them. A key that has expired
        in between is deleted by a write of `removal_kind`."""
        cdef dict seen = self.executed.keys, present = self.executed.present
        cdef list found = [], absent = self.executed.absent
        cdef tuple write
        cdef bint builds
        cdef long kind
        cdef Py_ssize_t known
        for write in writes:
            kind = write[0]
            builds = kind != KIND_OVERWRITE and kind != KIND_RELOAD and kind != KIND_CANCELLED
            for key in write[2]:
                deadline = self.deadlines.pop(key, 0) if self.deadlines else 0
                known = len(seen)
                seen[key] = None
                if deadline and builds:
                    found.append(self.after_deadline(key, deadline, removal_kind))
                elif builds and len(seen) > known:
                    left_ms = self.before.get(key)
                    if left_ms is None:
                        found.append((RELOAD, write[1], (key,), b"", b"", 0))
                        self.has_unknown = True
                    elif <int64_t>left_ms == MISSING:
                        absent.append(key)
                    elif <int64_t>left_ms < 0:
                        present[key] = NO_DEADLINE
                    else:           # Lua rounds `left_ms`, and the datastore has its own clock
                        present[key] = min(self.started_ms + left_ms, <object>INT64_MAX)
            found.append(write)
            self.has_unknown |= kind == KIND_RELOAD
            if <int64_t>write[5] > 0 and kind != KIND_CANCELLED:
                self.deadlines[write[2][0]] = write[5]
        return found

    cdef tuple after_deadline(self, bytes name, deadline, removal_kind):
        """A follower applies the entry at another time, so the key may have expired there and not here, or here and
        not there."""
        if deadline > self.ended_ms:
            return expectation(name, deadline)
        if deadline < self.started_ms:
            return removal_kind, *removal(name)[1:]
        self.has_unknown = True
        return RELOAD, split_name(name)[0], (name,), b"", b"", 0


# ---- at a follower

def to_apply(entry, bint checks_all):
    """The entry's writes behind its checks, and whether each of them is a command with keys."""
    cdef list writes = [removal(name) for name in entry.absent]
    cdef tuple write
    cdef bint are_commands = True
    for name, end in (<dict?>entry.present).items():
        if checks_all or end >= 0:  # in an entry of an earlier release, it may exceed 64 bits
            writes.append(expectation(name, 0))
    for operation in entry.operations:
        for write in operation[4]:
            writes.append(write)
            are_commands = are_commands and len(<bytes>write[3]) and len(write[2])
    return writes, are_commands


def are_expected(list writes, list replies):
    """Whether no reply is an error, or another one than the leader's."""
    cdef bytes reply, expected
    cdef Py_ssize_t at
    if len(writes) != len(replies):
        return False
    for at in range(len(writes)):
        reply, expected = replies[at], (<tuple?>writes[at])[4]
        if reply[0] == c'-' or (len(expected) and reply != expected):
            return False
    return True
