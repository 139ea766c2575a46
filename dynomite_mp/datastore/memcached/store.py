"""memcached as a replica's datastore: see datastore.interface.Datastore.

Every memcached evicts, so a missing item is a miss and no fault. A follower therefore checks only three things:

    memcached fails to store an item          the follower deletes the outdated item, and tries once more
    a new expiry finds no item                the key is dirty; the item may have expired before the entry arrived
    memcached executes an expiry late         the key is dirty; memcached counts the seconds from the execution
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from hashlib import blake2b
from itertools import accumulate, chain
from typing import Final

from dynomite_mp.datastore.interface import Exchange, Job, StoreOptions, TimedWrite
from dynomite_mp.datastore.memcached.deadlines import LONG_AGO, deadline_in, replace_deadline
from dynomite_mp.datastore.memcached.delayed_flush import KEY, DelayedFlushItem
from dynomite_mp.datastore.memcached.executor import MISSES, MemcacheExecutor
from dynomite_mp.datastore.memcached.flushes import Flushes, statistics
from dynomite_mp.datastore.memcached.keyspace import Keyspace
from dynomite_mp.datastore.memcached.merge import ItemConflicts, folded
from dynomite_mp.datastore.memcached.transactions import CLOCK_NOISE_S, NO_OP, RECORD_SIZES, Transactions
from dynomite_mp.datastore.memcached.writes import BLIND_BYTES_MOST, HIT, addition, deletion, is_miss
from dynomite_mp.datastore.work import Applied
from dynomite_mp.protocol.log.entries import (
    COMMAND,
    CREATE,
    EXPECT,
    EXPECTED,
    KEYS,
    KIND,
    OVERWRITE,
    WRITES,
    Entry,
    Operation,
    Write,
)
from dynomite_mp.protocol.memcache.cas_ids import MARKS, CasIds
from dynomite_mp.protocol.memcache.effects import FAILED
from dynomite_mp.protocol.memcache.forms import relative_request, text_of
from dynomite_mp.protocol.memcache.items import item_in, line_of, needs_base64, put

ITEM_OVERHEAD_BYTES: Final = 1024
MEASURED_MOST: Final = 64


class MemcacheStore:
    """`owns(key)` says whether a key is of this shard."""

    def __init__(self, shard: str, owns: Callable[[bytes], bool], options: StoreOptions) -> None:
        self._transactions = Transactions(shard, Flushes(options.own_flushes), DelayedFlushItem(options))
        self._keyspace = Keyspace(self._transactions, owns, options)
        self._owns = owns
        self.address = options.address
        self._seed = options.secret
        self._clock_ms = options.clock_ms
        self._clock_error_ms = options.clock_error_ms
        self._writers = options.writers
        self._ids = CasIds(1)
        self.partial_values = None
        self.evicts = True
        """False while memcached is far from its memory limit, so that no reads are sampled."""
        self.is_full = False
        """memcached may refuse a set that a coordinator would acknowledge by itself."""

    def link(self) -> bytes:
        return b""

    @property
    def has_room(self) -> bool:
        return True

    @property
    def merges_every_write(self) -> bool:
        return True

    @property
    def creates_only_if_absent(self) -> bool:
        return False

    @property
    def counts_by_node_clock(self) -> bool:
        return True

    @property
    def flush_rules(self) -> Keyspace:
        return self._keyspace

    @property
    def can_keep_all_keys(self) -> bool:
        return False

    @property
    def delayed(self) -> DelayedFlushItem:
        return self._transactions.delayed

    def yield_when_full(self, has_successor: bool) -> None:
        """A full memcached evicts, so its leader stays."""

    def executor(self, side: int = 0) -> MemcacheExecutor:
        return MemcacheExecutor(self._transactions, self._keyspace, self._ids)

    def marked_for_merge(self, operations: Sequence[Operation]) -> Sequence[Operation]:
        return operations

    def with_field_deadlines(self, writes: Sequence[Write]) -> Sequence[Write]:
        return writes

    def exceed(self, keys: Sequence[bytes], most_bytes: int) -> Job[bool]:
        yield from ()
        return False

    def for_any_version(self, write: Write) -> Write:
        return write

    def is_dump(self, write: Write) -> bool:
        return False

    def with_deadline(self, write: Write, deadline_ms: int) -> Write:
        return write

    def conflicts(self) -> ItemConflicts:
        return ItemConflicts()

    def attempt_of(self, command: bytes, now_ms: int) -> Write | None:
        return None

    def merge_late(self, history: Sequence[tuple[int, Write]], now_ms: int) -> list[Write]:
        rules = self.conflicts()
        for when, write in history[1:]:
            rules.note(when, write, False)
        return rules.merge(*history[0], 0, now_ms) or []

    def folded(self, run: list[TimedWrite]) -> list[TimedWrite]:
        return folded(run)

    def emptied_by(self, write: Write) -> Collection[int]:
        return (0,)

    def take_strays(self) -> Sequence[bytes]:
        return ()

    def spoiled_keys(self, entries: Sequence[Entry], now_ms: int) -> Sequence[bytes]:
        return ()

    def by_key(self, write: Write) -> list[Write]:
        return [write]

    def shows_field_deadline(self, write: Write) -> bool:
        return False

    def accumulates(self, write: Write) -> str:
        return ""

    def needs_history(self, write: Write, is_earlier: bool) -> bool:
        return True

    def copies_key(self, write: Write) -> bool:
        return False

    def changes_nothing(self, write: Write, deadline: int | None) -> bool:
        return False

    def discards_value(self, write: Write, now_ms: int) -> bool:
        return self._keyspace.is_whole(write) and not is_miss(write) and write[KIND] != CREATE

    def leaves_shard(self, write: Write) -> bool:
        return False

    def updates_in_place(self, write: Write) -> bool:
        return False

    def linked_keys(self, write: Write, keys: Collection[bytes]) -> list[tuple[bytes, bytes]]:
        return []

    def for_key(self, write: Write, key: bytes) -> Write:
        raise AssertionError("memcached has no command that copies a key")

    def pause(self) -> Job[None]:
        yield Exchange(NO_OP, 1)

    def touch(self, keys: Iterable[bytes]) -> Job[None]:
        # mg would take the recache flag of a stale item, which a client is to get.
        lines = [line_of(b"mg", key) if needs_base64(key) else b"get %b\r\n" % key for key in keys]
        yield from self._transactions.read(lines)

    def open(self) -> Job[bytes | None]:
        self._seed = blake2b(self._seed, digest_size=16).digest()
        self._ids.mark = int.from_bytes(self._seed) % MARKS + 1  # memcached may have restarted and reuse its ids
        settings = yield from statistics(b"stats settings\r\n")
        self._keyspace.item_bytes_most = int(settings.get(b"item_size_max", 0))
        if self._keyspace.item_bytes_most:
            self._transactions.padded_bytes_most = self._keyspace.item_bytes_most // 2
        is_small = self._keyspace.item_bytes_most < BLIND_BYTES_MOST + ITEM_OVERHEAD_BYTES
        self.is_full = is_small or settings.get(b"evictions") == b"off"
        self._transactions.writers = self._writers if settings.get(b"evictions") == b"off" else None
        padded, evicts = self._transactions.padded_bytes_most, self._transactions.writers is None
        self._keyspace.record_bytes_most = padded if evicts else min(padded, RECORD_SIZES[-1])
        self._keyspace.is_flush_allowed = settings.get(b"flush_enabled") != b"no"
        self.evicts = True  # the position may be missing for that reason
        yield from self._read_statistics()
        if self._owns(KEY):
            yield from self._transactions.delayed.read()
        return (yield from self._transactions.read_record())

    def save(self, record: bytes, remove: Sequence[bytes] = ()) -> Job[None]:
        yield from self._transactions.write([text_of(deletion(key)) for key in remove], record)

    def verify(self) -> Job[None]:
        return self._transactions.check()

    def check(self) -> Job[None]:
        told = yield from self._read_statistics()
        self._transactions.flushes.note_statistics(told)
        yield from self.verify()
        self._transactions.flushes.note_verified()
        evictions, used, limit = (int(told.get(name, 0)) for name in (b"evictions", b"bytes", b"limit_maxbytes"))
        self.evicts = evictions > 0 or 2 * used >= limit

    def _read_statistics(self) -> Job[dict[bytes, bytes]]:
        told = yield from statistics(b"stats\r\n")
        ahead_s = int(told[b"time"]) - self._clock_ms() // 1000 if b"time" in told else 0
        self._transactions.ahead_s = ahead_s if abs(ahead_s) > CLOCK_NOISE_S else 0
        return told

    def may_expire_early(self, skew_ms: int) -> Job[int]:
        """memcached counts time by a monotonic clock."""
        yield from ()
        return 0

    # ---- entries

    def apply(
        self,
        entries: Sequence[Entry],
        dirty: Collection[bytes],
        record: bytes,
        is_partial: bool,
    ) -> Job[Applied]:
        applied, unstored = Applied(), record
        writes: list[tuple[int, Write]] = []
        for entry in entries:
            writes += [(entry.seq, (OVERWRITE, 0, (key,), deletion(key), b"", 0)) for key in entry.absent]
            for write in [write for operation in entry.operations for write in operation[WRITES]]:
                if not write[KEYS]:
                    yield from self._apply_part(writes, unstored, applied, is_last=False)
                    yield from self._keyspace.flush(write)
                    writes, unstored = [], b""
                elif write[COMMAND] and write[KEYS][0] not in dirty:
                    writes.append((entry.seq, write))
        yield from self._apply_part(writes, unstored, applied, is_last=True)
        return applied

    def _apply_part(
        self, writes: Sequence[tuple[int, Write]], record: bytes, applied: Applied, *, is_last: bool
    ) -> Job[None]:
        """Apply writes, given with their sequence numbers, among which there is no flush.

        Deadlines count from the clock of the leader, which has set them. A reload cannot be relied on to correct
        them: if the other clocks follow this node's, it may lead first.
        """
        if offered := [write[KEYS][0] for _, write in writes if write[KIND] == EXPECT]:
            # memcached deletes an item if it has no room for an offer of the same.
            wanted = set((yield from self.missing(offered)))
            wanted.difference_update(write[KEYS][0] for _, write in writes if write[KIND] != EXPECT)
            writes = [(seq, write) for seq, write in writes if write[KIND] != EXPECT or write[KEYS][0] in wanted]
        sent_ms, error_ms = self._clock_ms(), self._clock_error_ms()
        now_ms, ahead_s = sent_ms - error_ms, self._transactions.ahead_s + round(error_ms / 1000)
        commands = [text_of(relative_request(write[COMMAND], now_ms, ahead_s)) for _, write in writes]
        replies = yield from self._transactions.write(commands, record, is_last=is_last)
        is_late = self._clock_ms() - sent_ms > 1000 * CLOCK_NOISE_S
        failed: dict[bytes, list[bytes]] = {}  # the old item may make room for the commands since the refusal
        for at, (seq, write) in enumerate(writes):
            reply = replies[at]
            if reply.startswith(FAILED):
                failed[write[KEYS][0]] = [text_of(deletion(write[KEYS][0])), commands[at]]
            elif failed and write[KEYS][0] in failed:
                failed[write[KEYS][0]].append(commands[at])
            elif write[EXPECTED] == HIT and reply.startswith(MISSES):
                applied.dirty.setdefault(write[KEYS][0], seq)
            elif is_late and relative_request(write[COMMAND], now_ms) != write[COMMAND]:
                applied.dirty.setdefault(write[KEYS][0], seq)
                applied.refusal = f"memcached took more than {CLOCK_NOISE_S} s to set its expiry time"
        if failed:
            replies = yield from self._transactions.write(list(chain(*failed.values())), None, is_last=is_last)
            keys = (key for key, own in failed.items() for _ in own) if self._transactions.writers is not None else ()
            applied.dropped += [key for key, reply in zip(keys, replies, strict=False) if reply.startswith(FAILED)]

    # ---- whole items

    def scan(self, cursor: int, count: int) -> Job[tuple[int, list[bytes]]]:
        return self._keyspace.scan(cursor)

    def positions(self) -> Job[dict[str, bytes]]:
        yield from self.pause()
        return {}

    @property
    def transaction_bytes(self) -> int:
        return 0

    @property
    def reading_bytes(self) -> int:
        return 0

    def fitting(self, keys: Sequence[bytes], size_bytes: int) -> Job[int]:
        """Measures a sample, because measuring a small item costs as much as reading it."""
        step = len(keys) // MEASURED_MOST + 1
        replies = yield from self._transactions.peek(keys[::step], b"s")
        sums = accumulate(int(reply.split()[1][1:]) if reply.startswith(b"HD s") else 0 for reply in replies)
        return next((at * step for at, total in enumerate(sums) if step * total > size_bytes), len(keys))

    def missing(self, keys: Sequence[bytes]) -> Job[list[bytes]]:
        replies = yield from self._transactions.peek(keys, b"s")
        return [key for key, reply in zip(keys, replies, strict=True) if reply.startswith(b"EN")]

    def expiring(self, keys: Sequence[bytes], until_ms: int, now_ms: int = 0) -> Job[list[bytes]]:
        replies = yield from self._transactions.peek(keys, b"t")
        return [key for key, reply in zip(keys, replies, strict=True) if b" t-1" not in reply]

    def functions(self) -> Job[list[Write]]:
        yield from self.pause()
        return []

    def values(self, keys: Iterable[bytes], is_portable: bool, now_ms: int) -> Job[list[Write]]:
        keys = list(keys)
        if KEY in keys:
            yield from self._transactions.delayed.keep()
        replies = yield from self._transactions.peek(keys)
        items = (item_in(reply, now_ms // 1000) for reply in replies)
        return [(OVERWRITE, 0, (key,), put(key, item), b"", 0) for key, item in zip(keys, items, strict=True)]

    def page_values(self, keys: Iterable[bytes], is_portable: bool, now_ms: int) -> Job[list[Write]]:
        return self.values(keys, is_portable, now_ms)

    def with_stored_deadlines(self, writes: Sequence[Write], now_ms: int) -> Job[list[Write]]:
        keys = list(dict.fromkeys(key for write in writes for key in write[KEYS]))
        replies = yield from self._transactions.peek(keys, b"t")
        yield from self.verify()
        deadlines = {key: deadline_in(reply, now_ms // 1000) for key, reply in zip(keys, replies, strict=True)}
        return [
            (kind, database, own, replace_deadline(command, deadlines[own[0]]) if own and command else command, more, 0)
            for kind, database, own, command, more, _ in writes
        ]

    def with_earlier_deadlines(self, writes: Sequence[Write], by_ms: int) -> list[Write]:
        return [
            (kind, database, keys, replace_deadline(command, max((at_ms - by_ms) // 1000, LONG_AGO)), more, at_ms)
            for kind, database, keys, command, more, at_ms in writes
        ]

    def if_absent(self, writes: Sequence[Write]) -> list[Write]:
        return [(CREATE, 0, write[KEYS], command, b"", 0) for write in writes if (command := addition(write[COMMAND]))]
