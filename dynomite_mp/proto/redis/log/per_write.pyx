"""The steps that the log takes for every single write, compiled. Everything else happens once for each request or
entry, and stays in Python.

What is rare leaves by the way of the general code: commands with several keys, other databases, scripts, and errors.
"""

from dynomite_mp.proto.log.datastore import Executed
from dynomite_mp.proto.log.entries import CANCELLED, EXPECT, MODIFY, NO_DEADLINE, OVERWRITE, RELOAD
from dynomite_mp.proto.redis.databases import NAME_MARK
from dynomite_mp.proto.redis.expiry import absolute
from dynomite_mp.proto.redis.requests import request
from dynomite_mp.proto.redis.transaction_commands import words_in

cdef enum:
    JOINED_BYTES_MOST = 16384       # a larger command costs more by its size than by being a request of its own
    MARK = 0xff                     # the first byte of the keys of other databases, and of the log's own
    MISSING = -2                    # the reply of PTTL

cdef Py_ssize_t HEAD_BYTES = len(NAME_MARK) + 2
# Followers run these as they are, and must get the same number. writes.writes_of says the same, more slowly.
cdef frozenset AS_THEY_ARE = frozenset({
    "incr", "incrby", "decr", "decrby", "hincrby", "sadd", "srem", "hset", "hdel", "lpush", "rpush", "append", "zrem",
})


cpdef tuple split_name(bytes name):
    """The database and the key in it."""
    if len(name) >= HEAD_BYTES and name[0] == MARK and name.startswith(NAME_MARK) and name[HEAD_BYTES - 1] == c':':
        return int(name[HEAD_BYTES - 2:HEAD_BYTES - 1], 16), name[HEAD_BYTES:]
    return 0, name


cdef tuple about(bytes word, bytes name):
    database, key = split_name(name)
    return database, request(word, key)


def about_each(bytes word, names):
    """That command for each key, behind its database."""
    return [about(word, name) for name in names]


cpdef tuple expectation(bytes name, deadline):
    database, command = about(b"EXISTS", name)
    return EXPECT, database, (name,), command, b":1\r\n", deadline


cdef tuple removal(bytes name):
    database, command = about(b"UNLINK", name)
    return OVERWRITE, database, (name,), command, b"", 0


# ---- at the coordinator

cdef bint has_plain_key(list words):
    return len(words) > 1 and len(<bytes>words[1]) > 0 and (<bytes>words[1])[0] != MARK


def joins(bytes command, dict rows):
    """Whether it can be part of a Run. `rows` has the commands that can, by their spellings."""
    if len(command) > JOINED_BYTES_MOST:
        return False
    cdef list words = words_in(command)
    return has_plain_key(words) and words[0] in rows


def plain_set(bytes command):
    """The write of a SET without options, or None."""
    if len(command) > JOINED_BYTES_MOST:
        return None
    cdef list words = words_in(command)
    if len(words) == 3 and has_plain_key(words) and (words[0] == b"SET" or words[0] == b"set"):
        return [(OVERWRITE, 0, (words[1],), command, b"", 0)]
    return None


# ---- at the leader

cdef class Run:
    """Commands with one key each, in database 0, that travel as one request."""

    cdef readonly list commands, keys, probed, overwritten
    cdef list words, rows

    def __init__(self, commands, dict rows, now_ms):
        cdef list words
        self.commands, self.keys, self.probed, self.overwritten, self.words, self.rows = [], [], [], [], [], []
        for asked in commands:
            command = absolute(asked, now_ms)
            words = words_in(command)
            row = rows[words[0]]
            self.commands.append(command)
            self.words.append(words)
            self.rows.append(row)
            self.keys.append(words[1])
            is_overwrite = row.conflict == "overwrite" and (
                row.leader_if is None or len(words) == 3 or (len(words) == 5 and words[3] == b"PXAT"))
            (self.overwritten if is_overwrite else self.probed).append(words[1])

    def writes(self, list replies, writes_of):
        cdef list found = []
        cdef bytes reply
        cdef Py_ssize_t at
        for at in range(len(replies)):
            reply, row = replies[at], self.rows[at]
            if reply[0] == c':' and row.name in AS_THEY_ARE:
                found.append((MODIFY, 0, (self.keys[at],), self.commands[at], reply, 0))
            elif reply[0] != c'-':                  # an error changes nothing
                found += writes_of(0, row, self.words[at], self.commands[at], reply)
        return found


def are_plain(writes, list replies):
    """Whether all are overwrites that have succeeded, and are their own effect."""
    cdef tuple write
    for write in writes:
        if write[0] != OVERWRITE or (<bytes>write[3]).endswith(b"ABSTTL\r\n"):
            return False
    return replies.count(b"+OK\r\n") == len(writes)


cdef class EntryKeys:
    """Collects what followers must expect of the keys of one entry."""

    cdef readonly object executed, started_ms
    cdef readonly dict before       # replies of PTTL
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

    def checked(self, writes):
        """The writes of one operation, with the checks that a follower needs between them."""
        cdef dict seen = self.executed.keys, present = self.executed.present
        cdef list found = [], absent = self.executed.absent
        cdef tuple write
        cdef bint builds
        for write in writes:
            builds = write[0] != OVERWRITE and write[0] != RELOAD and write[0] != CANCELLED
            for key in write[2]:
                deadline = self.deadlines.pop(key, 0) if self.deadlines else 0
                if deadline and builds:
                    found.append(self.after_deadline(key, deadline))
                elif builds and key not in seen:
                    left_ms = self.before.get(key)
                    if left_ms is None:
                        found.append((RELOAD, write[1], (key,), b"", b"", 0))
                    elif left_ms == MISSING:
                        absent.append(key)
                    else:
                        present[key] = NO_DEADLINE if left_ms < 0 else self.started_ms + left_ms
                seen[key] = None
            found.append(write)
            if write[5]:
                self.deadlines[write[2][0]] = write[5]
        return found

    cdef tuple after_deadline(self, bytes name, deadline):
        """A follower applies the entry at another time, so the key may have expired there and not here, or here and
        not there."""
        if deadline > self.ended_ms:
            return expectation(name, deadline)
        if deadline < self.started_ms:
            return removal(name)
        return RELOAD, split_name(name)[0], (name,), b"", b"", 0


# ---- at a follower

def to_apply(entry, bint checks_all):
    """The entry's writes behind its checks, and whether each of them is a command with keys."""
    cdef list writes = [removal(name) for name in entry.absent]
    cdef tuple write
    cdef bint are_commands = True
    for name, end in (<dict?>entry.present).items():
        if checks_all or end != NO_DEADLINE:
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
