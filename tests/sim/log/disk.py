"""A simulated disk with the files of one shard. It finds damage by the product's own checksums."""

import errno

from dynomite_mp.replication.log import checksums
from dynomite_mp.workers.io.log.scratch import ScratchFile


def _no_space():
    return OSError(errno.ENOSPC, "No space left on device")


def flipped(content, rng):
    at = rng.randrange(len(content))
    return content[:at] + bytes([content[at] ^ 1 << rng.randrange(8)]) + content[at + 1 :]


class MemoryRecords:
    def __init__(self):
        self.is_full = self.was_damaged = False
        self.first = 1
        self.items = []  # each record with its checksum
        self.before_read = lambda size_bytes: None

    @property
    def last(self):
        return self.first + len(self.items) - 1

    def __getstate__(self):
        return vars(self) | {"before_read": lambda size_bytes: None}  # a copy of the files has no process

    def reopened(self):
        self.before_read = lambda size_bytes: None
        intact = [checksums.is_intact(*item) for item in self.items]
        self.was_damaged = not all(intact)
        while intact and not intact.pop():
            self.items.pop()
        return self

    def append(self, records):
        if self.is_full:
            raise _no_space()
        self.items += [(record, checksums.checksum_of(record)) for record in records]

    def peek(self, number, size_bytes):
        at, found = number - self.first, []
        for record, checksum in self.items[at : at + 1 + size_bytes // 8192]:
            self.before_read(len(record))
            if not checksums.is_intact(record, checksum):
                break
            found.append(record)
        return found

    def read(self, number, size_bytes):
        if not (found := self.peek(number, size_bytes)):
            self.first, self.items = number + 1, self.items[number - self.first + 1 :]
        return found

    def truncate(self, last):
        del self.items[max(last + 1 - self.first, 0) :]
        self.first = min(self.first, last + 1)

    def reset(self, last):
        self.first, self.items = last + 1, []

    def trim(self, keep_from, least_bytes, most_bytes):
        size = sum(len(record) for record, _ in self.items)
        while self.items and (
            size > most_bytes or (size - len(self.items[0][0]) >= least_bytes and self.first < keep_from)
        ):
            size -= len(self.items.pop(0)[0])
            self.first += 1

    def first_within(self, most_bytes):
        size, first = sum(len(record) for record, _ in self.items), self.first
        for record, _ in self.items[:-1]:
            if size <= most_bytes:
                break
            size, first = size - len(record), first + 1
        return first


class MemoryChanges:
    def __init__(self):
        self.is_full = False
        self.reset(0)

    @property
    def size_bytes(self):
        return sum(len(key) + 16 for key in self.rows)

    def add(self, through, rows):
        if self.is_full:
            raise _no_space()
        self.rows |= rows
        self.span = self.span[0], through

    def reset(self, seq):
        self.rows, self.span = {}, (seq, seq)

    def get(self, keys):
        return {key: self.rows[key] for key in keys if key in self.rows}

    def page(self, start, count):
        return {key: self.rows[key] for key in sorted(key for key in self.rows if key >= start)[:count]}


class MemoryDisk:
    def __init__(self):
        self.logs, self.files, self.synced = {}, {}, {}
        self.table = MemoryChanges()
        self.is_copy = False
        self.noted_clock_ms = 0
        self._room_bytes = None

    def fill(self, room_bytes):
        """No record fits, and no file above `room_bytes`: a real disk often has room for a small one. None ends it."""
        self._room_bytes, self.table.is_full = room_bytes, room_bytes == 0
        for records in self.logs.values():
            records.is_full = room_bytes is not None

    def claim(self):
        self.is_copy = False

    def note_clock(self, reading_ms):
        self.noted_clock_ms = reading_ms

    def records(self, name):
        return self.logs.setdefault(name, MemoryRecords()).reopened()

    def changes(self):
        return self.table

    def scratch(self):
        return ScratchFile(None)

    def load(self, name):
        return self.files.get(name)

    def save(self, name, content, *, sync):
        if self._room_bytes is not None and len(content) > self._room_bytes:
            raise _no_space()
        self.files[name] = content
        if sync:
            self.synced[name] = content
