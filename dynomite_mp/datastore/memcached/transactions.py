"""A replica's pipelines to memcached, which stand in for the transactions that memcached lacks.

    ma counter      odd: a transaction is under way
    ms record       first, because it names the keys that the writes may leave different from the log
    the writes
    ma counter      even: the transaction is complete

The counter is a sequence lock. It tells three things:

- It is odd on a new connection: the last transaction was interrupted.
- It differs from what this connection expects: memcached has executed a pipeline of an earlier connection late.
  Nothing can stop such a pipeline, so the replica gives up its position and gets a full sync.
- It is missing: memcached has evicted or flushed it. A restart ends every connection, so within one connection the
  position still holds and is stored again, unless another client has sent a flush (flushes.py). On a new connection it
  is unknown.

Invariant: the counter is never stored beside an outdated record.
"""

import base64
from bisect import bisect_left
from collections.abc import Sequence
from itertools import takewhile
from typing import Final

from dynomite_mp.datastore.interface import DatastoreTrouble, Exchange, InterruptedRecord, Job
from dynomite_mp.datastore.memcached.delayed_flush import KEY_IN_LINE, DelayedFlushItem
from dynomite_mp.datastore.memcached.flushes import Flushes
from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.protocol.memcache.items import ITEM_FLAGS, flag_returned, item_in, line_of

ITEMS_PER_SHARD: Final = 2
CLOCK_NOISE_S: Final = 2  # memcached advances its clock once a second, in whole seconds
NO_OP: Final = b"mn\r\n"
RECORD_SIZES: Final = (4 << 10, 32 << 10, 256 << 10)
"""memcached gives each size class that it meets a page of 1 MiB, so a record of any length would waste dozens."""
FIRST_COUNT: Final = 10**15  # the counter keeps its length, so memcached never has to allocate for it


def trouble(reply: bytes, hint: str = "see its log") -> DatastoreTrouble:
    said = reply.partition(b"\r\n")[0].decode(errors="replace")
    return DatastoreTrouble(f"memcached answers {said!r}", hint)


def position_keys(shard: str) -> tuple[bytes, bytes]:
    """Return the keys of a shard's counter and record. Each has a space, so that no text command can name it."""
    return RESERVED + shard.encode() + b" counter", RESERVED + shard.encode() + b" record"


class Transactions:
    """The pipelines of one replica."""

    def __init__(self, shard: str, flushes: Flushes, delayed: DelayedFlushItem) -> None:
        self.flushes = flushes
        self.delayed = delayed
        self.ahead_s = 0
        """How far memcached's clock is ahead of the node's."""
        self._counter_key, self._record_key = position_keys(shard)
        self._record_key_in_line = base64.b64encode(self._record_key)
        self._add = [line_of(b"ma", self._counter_key, b"v D%d" % step) for step in range(3)]
        self._count = FIRST_COUNT
        self._record: bytes | None = None
        self.padded_bytes_most = RECORD_SIZES[-1]
        self.writers: dict[object, bool] | None = None
        """See StoreOptions. None: memcached may evict any item, so no job needs the lock."""
        self._exclusive: object = None

    def read_record(self) -> Job[bytes | None]:
        """Read the stored record on a new connection."""
        yield from self.flushes.begin()
        counter, reply = yield Exchange(self._add[0] + line_of(b"mg", self._record_key, b"v f t"), 2)
        if not (counter.startswith((b"VA ", b"NF")) and reply.startswith((b"VA ", b"EN"))):
            raise trouble(reply if counter.startswith((b"VA ", b"NF")) else counter, "use memcached 1.6.10 or later")
        count, item = _count_in(counter), item_in(reply, 0)
        self._count = FIRST_COUNT if count is None else count
        self._record = None if count is None or item is None else item.value[: item.flags] or None
        return InterruptedRecord(self._record) if self._record and self._count % 2 else self._record

    def read(self, commands: Sequence[bytes]) -> Job[list[bytes]]:
        """Run commands that change no item."""
        return (yield Exchange(b"".join(commands), len(commands))) if commands else []

    def peek(self, keys: Sequence[bytes], flags: bytes = ITEM_FLAGS) -> Job[list[bytes]]:
        """Read items without counting as a client."""
        replies = yield from self.read([line_of(b"mg", key, flags, b"c u") for key in keys])
        yield from self.read(list(filter(None, map(flag_returned, keys, replies))))
        return replies

    def write(self, commands: Sequence[bytes], record: bytes | None, *, is_last: bool = True) -> Job[list[bytes]]:
        """Store the record, if there is one, and then run the commands. Return one reply for each command.

        Without `is_last`, the next call continues the same transaction.
        """
        job = self._write(commands, record, is_last)
        return job if self.writers is None or self._exclusive in self.writers else self.locked(job, is_exclusive=False)

    def locked(self, job: Job[list[bytes]], *, is_exclusive: bool) -> Job[list[bytes]]:
        """Run the job in its turn. During an exclusive one, no other replica of the node takes any of the memory."""
        writers, ticket = {} if self.writers is None else self.writers, object()
        writers[ticket] = is_exclusive
        try:
            while any(is_exclusive or writers[one] for one in takewhile(lambda one: one is not ticket, writers)):
                yield Exchange(NO_OP, 1)
            self._exclusive = ticket if is_exclusive else None
            return (yield from job)
        finally:
            writers.pop(ticket, None)

    def _write(self, commands: Sequence[bytes], record: bytes | None, is_last: bool) -> Job[list[bytes]]:
        self._record = record or self._record
        if record and self.writers is not None:  # a write in the same pipeline could take the room of a refused record
            yield from self._write((), None, False)
            yield from self._store_record(record)
            record = None
        begin = 1 + self._count % 2
        head = [self._add[begin], self._put_record(record)] if record else [self._add[begin]]
        payload = b"".join((*head, *commands, self._add[is_last]))
        replies = yield Exchange(payload, len(head) + len(commands) + 1)
        first, last = _count_in(replies[0]), _count_in(replies[-1])
        expected, self._count = self._count + begin, self._count + begin + is_last
        if first not in (None, expected) or last not in (None, self._count):
            yield Exchange(line_of(b"md", self._counter_key), 1)
            raise DatastoreTrouble("another connection has changed the stored position, so this replica needs a sync")
        if last is None or (record and not replies[1].startswith(b"HD")):
            yield from self._store_position()
        if KEY_IN_LINE in payload:
            yield from self.delayed.read()
        return replies[len(head) : -1]

    def check(self) -> Job[None]:
        """Verify the position, and mark its items as recently used."""
        replies = yield from self.write([line_of(b"mg", key) for key in (self._record_key, self._counter_key)], None)
        if replies[0].startswith(b"EN"):
            yield from self._store_position()
        yield from self.delayed.keep()

    def _put_record(self, record: bytes) -> bytes:
        """Return the command that stores the padded record. The item's flags are the record's length."""
        return self._put_padded(record, RECORD_SIZES[bisect_left(RECORD_SIZES, min(len(record), RECORD_SIZES[-1]))])

    def _put_padded(self, record: bytes, padded_bytes: int) -> bytes:
        padded = record.ljust(min(padded_bytes, self.padded_bytes_most))
        return b"ms %b %d F%d b\r\n%b\r\n" % (self._record_key_in_line, len(padded), len(record), padded)

    def _store_record(self, record: bytes) -> Job[None]:
        """Store it in any size class that has room, which with `-M` may be only the room of the old record.

        So with `-M` it takes the largest class. If the record needs more, an empty one keeps that room."""
        removal = line_of(b"md", self._record_key)
        sizes = RECORD_SIZES if self.writers is None else RECORD_SIZES[::-1]
        tries = [(record, size_bytes) for size_bytes in sizes if size_bytes >= len(record)] or [(record, 0)]
        for content, size_bytes in tries + [(b"", size_bytes) for size_bytes in sizes]:
            _, reply = yield Exchange(removal + self._put_padded(content, size_bytes), 2)
            if reply.startswith(b"HD"):
                return

    def _store_position(self) -> Job[None]:
        """Store both items again."""
        if self._record is None:
            return
        if (yield from self.flushes.has_foreign()):
            yield Exchange(line_of(b"md", self._counter_key), 1)
            raise DatastoreTrouble("another client has flushed memcached, so this replica needs a full sync")
        yield from self._store_record(self._record)
        yield Exchange(_put(self._counter_key, b"%d" % self._count), 1)


def _put(key: bytes, value: bytes) -> bytes:
    return b"%b%b\r\n" % (line_of(b"ms", key, b"%d F0" % len(value)), value)


def _count_in(reply: bytes) -> int | None:
    return int(reply.partition(b"\n")[2]) if reply.startswith(b"VA ") else None
