"""All items of one shard in memcached: listing them, and deleting them."""

from collections.abc import Callable, Collection, Sequence
from typing import Final

from dynomite_mp.datastore.interface import Exchange, Job, Ranges, StoreOptions
from dynomite_mp.datastore.memcached.deadlines import shift_deadline
from dynomite_mp.datastore.memcached.delayed_flush import KEY
from dynomite_mp.datastore.memcached.merge import NO_COPY, beside_unknown, is_invalidation
from dynomite_mp.datastore.memcached.transactions import RECORD_SIZES, Transactions, trouble
from dynomite_mp.datastore.memcached.writes import FLUSH, MARKS, deletion, flushed_miss, repetition_in
from dynomite_mp.datastore.work import Work
from dynomite_mp.protocol.log.entries import (
    COMMAND,
    CREATE,
    EXPECT,
    EXPECTED,
    KIND,
    MODIFY,
    OVERWRITE,
    RESERVED,
    Write,
    unpack,
)
from dynomite_mp.protocol.log.packing import pack
from dynomite_mp.protocol.memcache.forms import relative_request, text_of
from dynomite_mp.protocol.memcache.items import item_in, put
from dynomite_mp.protocol.redis.transaction_commands import words_in

FLUSH_ALL: Final = b"flush_all\r\n"
RESTORED_BYTES_MOST, READ_AT_ONCE, STORED_AT_ONCE = 32 << 20, 64, 1024


class KeyPage(Exchange):
    """Asks for a page of memcached's keys. The payload is a cursor in decimal.

    memcached can only list all keys at once, which would block the replica's connection for seconds. So the io worker
    answers this exchange from a listing on another connection. The replies are the next cursor and then the keys, or
    one error line. A page is empty while the listing has not got that far.
    """


class Keyspace:
    """`owns(key)` says whether a key is of this shard. It also has the FlushRules of datastore.interface."""

    def __init__(self, transactions: Transactions, owns: Callable[[bytes], bool], options: StoreOptions) -> None:
        self._transactions = transactions
        self._owns = owns
        self._options = options
        self.is_flush_allowed = True
        self.item_bytes_most = 0
        self.record_bytes_most = RECORD_SIZES[-1]

    def scan(self, cursor: int) -> Job[tuple[int, list[bytes]]]:
        if not cursor:
            yield from self._transactions.delayed.keep()
        after, *keys = yield KeyPage(b"%d" % cursor, 1)
        if not after.isdigit():
            raise trouble(after, "it must list its keys, so start it without -X and with the LRU crawler")
        return int(after), [key for key in keys if not key.startswith(RESERVED) and self._owns(key)]

    def is_whole(self, write: Write) -> bool:
        is_change = write[KIND] == EXPECT or repetition_in(write) or not write[COMMAND]
        return not is_change and words_in(write[COMMAND])[0] not in MARKS

    def replaces(self, write: Write) -> bool:
        return write[KIND] in (OVERWRITE, CREATE, MODIFY) and (self.is_whole(write) or is_invalidation(write))

    def is_increment(self, write: Write) -> bool:
        return bool(repetition_in(write))

    def deletion(self, key: bytes) -> Write:
        return OVERWRITE, 0, (key,), deletion(key), b"", 0

    def beside_unknown(self, merged: Sequence[Write], is_earlier: bool) -> list[Write]:
        return beside_unknown(merged, is_earlier)

    def for_clock(self, write: Write, ahead_ms: int) -> Write:
        kind, database, keys, command, more, deadline = write
        return kind, database, keys, command and shift_deadline(command, round(ahead_ms / 1000)), more, deadline

    def outlives_flush(self, key: bytes) -> bool:
        return key == KEY

    def flush_except(self, kept: Collection[bytes], ranges: Ranges = ()) -> Write:
        """A follower of release 0.3.0 keeps nothing, as if it had evicted those items."""
        return OVERWRITE, 0, (), FLUSH, pack((sorted(kept), ranges)) if kept or ranges else b"", 0

    def miss(self, key: bytes) -> Write:
        return MODIFY, 0, (key,), flushed_miss(key), NO_COPY, 0

    def delay_of(self, command: bytes) -> tuple[int, int]:
        overdue_ms, _, flush_id = words_in(command)[1].partition(b" ")
        return 1000 * int(overdue_ms), int(flush_id or 0)

    def repeated_flush(self) -> Work:
        return Work(False, (), [], len(FLUSH), reply=b"OK\r\n")

    def finish_flush(self) -> Job[None]:
        """The keys that it was to keep are unknown, so they become misses."""
        return self.flush(self.flush_except(()))

    def flush(self, write: Write) -> Job[None]:
        """Delete the shard's items, within the transaction that is under way.

        Each replica lists its own keys, because it may hold items that the leader has evicted.
        """
        kept, ranges = unpack(write[EXPECTED]) if write[EXPECTED] else ((), ())
        is_in_range, spared, cursor = self._owns, {KEY, *kept}, 0
        if ranges:
            assert self._options.keys_in is not None
            is_in_range = self._options.keys_in(ranges)
        if self._transactions.delayed.flush:
            kept = [KEY, *kept]
        if self._options.is_only_shard and not ranges and (yield from self._flush_at_once(kept)):
            return
        while True:
            cursor, keys = yield from self.scan(cursor)
            if deletions := [text_of(deletion(key)) for key in keys if key not in spared and is_in_range(key)]:
                yield from self._transactions.write(deletions, None, is_last=False)
            if not cursor:
                return

    def _flush_at_once(self, kept: Sequence[bytes]) -> Job[bool]:
        """Use memcached's flush_all, and store the kept items again. Return False if that is not possible."""
        transactions, puts, size_bytes = self._transactions, list[bytes](), 0
        yield from transactions.delayed.keep()
        for start in range(0, len(kept), READ_AT_ONCE):
            keys = kept[start : start + READ_AT_ONCE]
            replies = yield from transactions.peek(keys)
            items = (item_in(reply, self._options.clock_ms() // 1000) for reply in replies)
            some = [put(key, item) for key, item in zip(keys, items, strict=True) if item]
            puts += some
            if (size_bytes := size_bytes + sum(map(len, some))) > RESTORED_BYTES_MOST:
                return False
        transactions.flushes.note_own()
        now_ms, commands = self._options.clock_ms(), [FLUSH_ALL]
        for start in range(0, len(puts) + 1, STORED_AT_ONCE):
            some = puts[start : start + STORED_AT_ONCE]
            commands += [text_of(relative_request(one, now_ms, transactions.ahead_s)) for one in some]
            replies = yield from transactions.write(commands, None, is_last=False)
            if not (start or replies[0].startswith(b"OK")):
                return False
            commands = []
        return True
