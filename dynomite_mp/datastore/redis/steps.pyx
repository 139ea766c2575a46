"""The commands of one exchange with Redis, each with its database, and the results of its transaction."""

from cpython.bytes cimport PyBytes_FromStringAndSize
from cpython.ref cimport Py_XDECREF
from libc.stdint cimport int64_t, uint32_t
from libc.string cimport memchr, memcpy

from dynomite_mp.protocol.buffer cimport Buf, buf_clear, buf_forget, buf_len, buf_ptr
from dynomite_mp.protocol.frames cimport FRAME_OK, ReplyScan, reply_scan_reset
from dynomite_mp.protocol.log.slices cimport (
    Slice, Slices, Strings, Writes, WriteView, as_strings, bytes_of, copy_into, next_write, part_of, slice_of
)
from dynomite_mp.protocol.redis.request_writer cimport put_array, put_bulk, put_word
from dynomite_mp.protocol.redis.resp cimport next_reply

from dynomite_mp.protocol.redis.databases import NAME_MARK
from dynomite_mp.protocol.redis.request_writer import request_of

cdef Py_ssize_t HEAD_BYTES = len(NAME_MARK) + 2
cdef list SELECTS = [request_of((b"SELECT", number)) for number in range(16)]
cdef Buf DRAFT                      # the command that is being built


cdef class Steps(Slices):
    """Commands, each with its database as its number."""

    cdef object item(self, Py_ssize_t at):
        return self.slices[at].number, bytes_of(&self.slices[at])

    cpdef uint32_t databases(self) noexcept:
        """Return a bit for each database."""
        cdef uint32_t found = 0
        cdef Py_ssize_t at
        for at in range(self.used):
            found |= 1U << min(self.slices[at].number, 31)
        return found


cdef Buf* new_draft() noexcept:
    buf_clear(&DRAFT)
    return &DRAFT


cdef object take_draft(Slice* command):
    """Make `command` a copy of the draft. Return its owner, which the caller keeps until a list has the slice."""
    copy_into(command, buf_ptr(&DRAFT), buf_len(&DRAFT), False)
    buf_forget(&DRAFT)
    owner = <object>command.owner
    Py_XDECREF(command.owner)
    return owner


cpdef tuple split_name(bytes name):
    """The database and the key in it."""
    if len(name) >= HEAD_BYTES and name[0] == MARK and name.startswith(NAME_MARK) and name[HEAD_BYTES - 1] == c':':
        return int(name[HEAD_BYTES - 2:HEAD_BYTES - 1], 16), name[HEAD_BYTES:]
    return 0, name


cdef object about(const char* word, Slice name, Slice* command):
    """Build that command for a key, with its database as its number. Return as take_draft does."""
    cdef Buf* out = new_draft()
    command.number = 0
    if name.n and <unsigned char>name.p[0] == MARK:
        command.number, key = split_name(bytes_of(&name))
        name = slice_of(key)
    if put_array(out, 2) < 0 or put_word(out, word) < 0 or put_bulk(out, name.p, name.n) < 0:
        raise MemoryError
    return take_draft(command)


cpdef Steps about_each(bytes word, names):
    """Return that command for each key."""
    cdef Strings keys = as_strings(names)
    cdef Steps found = Steps.__new__(Steps)
    cdef Slice command
    cdef Py_ssize_t at
    found.reserve(keys.used)
    for at in range(keys.used):
        _owner = about(word, keys.slices[at], &command)
        found.push(command, command.number)
    return found


cpdef Steps as_steps(steps):
    cdef Steps found
    if type(steps) is Steps:
        return <Steps>steps
    found = Steps.__new__(Steps)
    for database, command in steps:
        found.push(slice_of(<bytes?>command), database)
    return found


cpdef Steps steps_of(Writes writes):
    """Return a step for each write that has a command."""
    cdef Steps found = Steps.__new__(Steps)
    cdef WriteView write
    cdef Py_ssize_t at = 0
    found.reserve(writes.count)
    while next_write(writes, &at, &write):
        if write.command.n:
            found.push(write.command[0], write.database)
    return found


cpdef tuple in_turn(Steps steps, bytes head, bytes tail):
    """Join the steps' commands between `head` and `tail`, with SELECT wherever the database changes from 0 or back.

    Return those bytes, the number of commands between the two, and the places of the SELECTs among them.
    """
    cdef list selects = []
    cdef Steps commands = steps if steps.databases() <= 1 else with_selects(steps, selects)
    cdef bytes payload = PyBytes_FromStringAndSize(NULL, len(head) + commands.size_bytes + len(tail))
    cdef char* end = copied(payload, slice_of(head))
    cdef Py_ssize_t at
    for at in range(commands.used):
        end = copied(end, commands.slices[at])
    copied(end, slice_of(tail))
    return payload, commands.used, selects


cdef Steps with_selects(Steps steps, list places):
    cdef Steps found = Steps.__new__(Steps)
    cdef int64_t selected = 0, database
    cdef Py_ssize_t at
    for at in range(steps.used + 1):
        database = steps.slices[at].number if at < steps.used else 0
        if database != selected:
            if not 0 <= database < len(SELECTS):
                raise ValueError(f"there is no database {database}")
            selected = database
            places.append(found.used)
            found.push(slice_of(SELECTS[database]), database)
        found.push_range(steps, at, at + 1)
    return found


cdef inline char* copied(char* target, Slice source) noexcept:
    memcpy(target, source.p, source.n)
    return target + source.n


cpdef Strings elements_in(bytes reply):
    """Return the elements of an array reply."""
    return elements_at(slice_of(reply))


cdef Strings elements_at(Slice reply):
    cdef Strings found = Strings.__new__(Strings)
    cdef size_t at = behind_line(&reply)
    cdef ReplyScan scan
    while at < reply.n:
        reply_scan_reset(&scan)
        if next_reply(reply.p + at, reply.n - at, &scan) != FRAME_OK:
            break
        found.push(part_of(&reply, at, scan.pos), 0)
        at += scan.pos
    return found


cdef inline size_t behind_line(const Slice* text) noexcept:
    cdef const char* end = <const char*>memchr(text.p, c'\n', text.n)
    return text.n if end == NULL else end + 1 - text.p


cdef inline Slice text_at(const Slice* bulk) noexcept:
    """Return the contents of a bulk string."""
    cdef size_t start = behind_line(bulk)
    return part_of(bulk, start, bulk.n - start - 2 if bulk.n >= start + 2 else 0)
