"""Redis, Valkey and the disk store as a replica's datastore: see datastore.interface.Datastore."""

import re
from collections.abc import Callable, Collection, Iterable, Sequence
from itertools import accumulate
from typing import Final

from dynomite_mp.datastore.interface import (
    FUNCTIONS,
    DatastoreTrouble,
    Exchange,
    Job,
    JournalledRecord,
    StoreOptions,
    TimedWrite,
)
from dynomite_mp.datastore.redis import (
    elements,
    field_rewrites,
    late_overwrites,
    merge,
    merged_fields,
    renames,
    torn_file,
)
from dynomite_mp.datastore.redis.applier import Applier
from dynomite_mp.datastore.redis.elements import parsed
from dynomite_mp.datastore.redis.executor import RedisExecutor
from dynomite_mp.datastore.redis.fence import Fence
from dynomite_mp.datastore.redis.field_deadlines import EXPIRING_HASHES
from dynomite_mp.datastore.redis.folding import folded
from dynomite_mp.datastore.redis.key_conflicts import KeyConflicts, by_key, with_deadline
from dynomite_mp.datastore.redis.late_replay import spoiled_keys
from dynomite_mp.datastore.redis.own_clock import OwnClock
from dynomite_mp.datastore.redis.partial_values import PartialValues
from dynomite_mp.datastore.redis.per_write import joined_strings
from dynomite_mp.datastore.redis.pieces import PIECE_BYTES, WHOLE_BYTES_MOST, Pieces, strings_in
from dynomite_mp.datastore.redis.script_journal import TRIAL, record_in
from dynomite_mp.datastore.redis.steps import about_each, split_name
from dynomite_mp.datastore.redis.swaps import emptied_by
from dynomite_mp.datastore.redis.transactions import EXEC, Rejected, Transactions, trouble
from dynomite_mp.datastore.redis.value_writes import expiring, failing, for_any_version, length_check, value_writes
from dynomite_mp.datastore.redis.watches import Watches
from dynomite_mp.datastore.redis.writes import Effects
from dynomite_mp.protocol.log.entries import MODIFY, OVERWRITE, RESERVED, Entry, Operation, Write
from dynomite_mp.protocol.redis.blocking import BEFORE_REDIS_7_2
from dynomite_mp.protocol.redis.databases import NAME_MARK, named
from dynomite_mp.protocol.redis.plain_values import has_ambiguous_element, plain_value, search_for_ambiguous
from dynomite_mp.protocol.redis.replies import NULLS, is_error, text_of
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.script_probes import Position
from dynomite_mp.protocol.redis.script_rights import Rights
from dynomite_mp.protocol.redis.transaction_commands import words_in

CURSOR_BITS: Final = 4  # the database
CURSOR_END: Final = 1 << (64 - CURSOR_BITS)  # a message has 64 bits for both
KEYS_AT_ONCE: Final = 1000
IDS_PER_SIDE: Final = 1_000_000  # sequence numbers of a stream in one millisecond
MEASURED_MOST: Final = 64
PERSISTENT: Final = b":-1\r\n"
MSET_KEYS: Final = 2048  # a full datastore gets the command through a script, which takes 8,000 arguments
PAGE_BYTES: Final = 2 << 20
NONE_EXPIRE: Final = re.compile(rb"\ndb0:keys=\d+,expires=0\b")
LIMITS: Final = [request(b"CONFIG", b"GET", name) for name in (b"proto-max-bulk-len", b"client-query-buffer-limit")]
DEADLINES: Final = request(b"PEXPIRETIME", RESERVED), request(b"HPTTL", RESERVED, b"FIELDS", 1, b"f")
LARGEST_BYTES: Final = 512 << 20
TOO_LARGE: Final = (
    b"ERR its DUMP has %d bytes; shorten it, or raise proto-max-bulk-len and client-query-buffer-limit of all replicas"
)
UNREADABLE: Final = b"ERR the leader cannot read it: %b"
ROOM_SHARE: Final = 0.95
PAGE_TRIAL: Final = request(b"MSET", RESERVED, b""), request(b"APPEND", RESERVED, b""), request(b"STRLEN", RESERVED)
"""The optional commands that store a page. They are queued in TRIAL's transaction, and never executed."""
RESTORE: Final = request(b"RESTORE", RESERVED, 0, b"")  # it is tried in the same way
FORBIDDEN: Final = b"-NOPERM", b"-ERR unknown command"


class RedisStore:
    """`owns(key)` says whether a key is of this shard."""

    def __init__(self, shard: str, owns: Callable[[bytes], bool], options: StoreOptions) -> None:
        self.address = options.address
        self._own_clock = OwnClock(options)
        self._fence = Fence(shard, is_external=options.is_external)
        self._transactions = Transactions(shard, self._own_clock, self._fence)
        self._owns = owns
        self._logs = lambda key: owns(key) or options.keeps_strays()  # a script's write of that key
        self._options = options
        self._rights = Rights(options.secret, options.user, options.password)
        self._applier = Applier(self._transactions, self._rights)
        self.apply, self.link = self._applier.apply, self._transactions.link
        self.partial_values = PartialValues(self._transactions, self._applier.keep_applying)
        self._has_expiretime = self._creates_consumers = self._has_exact_counts = self._has_page_commands = True
        self._is_near_limit = self._is_on_disk = self._can_evict = self._may_restore = self._has_hpttl = False
        self._largest_bytes, self.reading_bytes, self.transaction_bytes = LARGEST_BYTES, 0, 0
        self._strays: list[bytes] = []

    @property
    def evicts(self) -> bool:
        return self._transactions.evicts

    @property
    def is_full(self) -> bool:
        return self._transactions.is_full

    @property
    def has_room(self) -> bool:
        return not (self._is_near_limit or self._transactions.full_checks)

    def yield_when_full(self, has_successor: bool) -> None:
        self._transactions.has_successor = has_successor

    @property
    def merges_every_write(self) -> bool:
        return False

    @property
    def creates_only_if_absent(self) -> bool:
        return True

    @property
    def counts_by_node_clock(self) -> bool:
        return False

    @property
    def flush_rules(self) -> None:
        return None

    @property
    def can_keep_all_keys(self) -> bool:
        return True

    def executor(self, side: int = 0) -> RedisExecutor:
        owns = self._logs
        effects = Effects(owns, self._creates_consumers)
        position = Position(self._transactions.key, self._options.is_only_shard, side * IDS_PER_SIDE)
        return RedisExecutor(
            self._transactions, owns, self._rights, Watches(), effects, position, self._results, self._applier.write
        )

    def _results(self, keys: Iterable[bytes], is_portable: bool, now_ms: int) -> Job[list[Write]]:
        """Return the values for the entry of a transaction that has just ended."""
        writes = yield from self.values(keys, is_portable, now_ms)
        yield from self.verify()
        return writes

    def conflicts(self) -> KeyConflicts:
        return KeyConflicts(self._has_expiretime, True, self._has_hpttl)  # partial ids came with Redis 7.0 too

    def take_strays(self) -> Sequence[bytes]:
        strays, self._strays = self._strays, []
        return strays

    def spoiled_keys(self, entries: Sequence[Entry], now_ms: int) -> Sequence[bytes]:
        return spoiled_keys(entries, now_ms)

    def by_key(self, write: Write) -> list[Write]:
        return by_key(write)

    def marked_for_merge(self, operations: Sequence[Operation]) -> Sequence[Operation]:
        return merged_fields.marked(operations)

    def with_field_deadlines(self, writes: Sequence[Write]) -> Sequence[Write]:
        return merged_fields.with_field_deadlines(writes)

    def is_dump(self, write: Write) -> bool:
        return merge.name_of(write) == b"restore"

    def for_any_version(self, write: Write) -> Write | None:
        """The receiver's user usually has the same rights, and its datastore the same limit."""
        return for_any_version(write, self._largest_bytes if self._may_restore else 0)

    def with_deadline(self, write: Write, deadline_ms: int) -> Write:
        return with_deadline(write, deadline_ms)

    def shows_field_deadline(self, write: Write) -> bool:
        return any(deadline > 0 for deadline in merged_fields.deadlines_in(write).values())

    def accumulates(self, write: Write) -> str:
        return merge.accumulates(write)

    def needs_history(self, write: Write, is_earlier: bool) -> bool:
        return merge.needs_history(write, is_earlier)

    def copies_key(self, write: Write) -> bool:
        return renames.copies_key(write)

    def changes_nothing(self, write: Write, deadline: int | None) -> bool:
        return late_overwrites.changes_nothing(write, deadline)

    def discards_value(self, write: Write, now_ms: int) -> bool:
        return late_overwrites.discards_value(write, now_ms)

    def leaves_shard(self, write: Write) -> bool:
        return renames.leaves_shard(write)

    def updates_in_place(self, write: Write) -> bool:
        return renames.updates_in_place(write)

    def linked_keys(self, write: Write, keys: Collection[bytes]) -> list[tuple[bytes, bytes]]:
        return renames.linked_keys(write, keys)

    def for_key(self, write: Write, key: bytes) -> Write:
        return renames.for_key(write, key)

    def attempt_of(self, command: bytes, now_ms: int) -> Write | None:
        return late_overwrites.attempt_of(command, now_ms)

    def merge_late(self, history: Sequence[tuple[int, Write]], now_ms: int) -> list[Write]:
        return late_overwrites.merge_late(KeyConflicts(self._has_expiretime, folds=False), history, now_ms)

    def folded(self, run: list[TimedWrite]) -> list[TimedWrite]:
        return folded(run)

    def emptied_by(self, write: Write) -> Collection[int]:
        return emptied_by(write)

    def pause(self) -> Job[None]:
        return self._transactions.pause()

    def touch(self, keys: Iterable[bytes]) -> Job[None]:
        yield from self._transactions.one_by_one(about_each(b"TOUCH", list(keys)))

    def open(self) -> Job[bytes | None]:
        self._transactions.reset()
        sections = request(b"INFO", b"server"), request(b"INFO", b"persistence")
        questions = *DEADLINES, *LIMITS, *sections, *TRIAL[:-1], *PAGE_TRIAL, RESTORE, TRIAL[-1]
        replies = yield Exchange(b"".join(questions), len(questions))
        expiretime, hpttl, largest, buffer, server, persistence, *trial = replies
        if is_error(trial.pop()):  # a refused DISCARD leaves the transaction open, and makes EXEC abort it
            yield Exchange(EXEC, 1)
        self._may_restore = not trial.pop().startswith(FORBIDDEN)
        self._is_on_disk = b"\ndisk_" in persistence
        self._has_exact_counts = b"\nkvrocks_version:" not in server  # its INFO gives the result of its last count
        self._creates_consumers = not BEFORE_REDIS_7_2.search(server)
        self._transactions.may_journal = not any(map(is_error, trial[: -len(PAGE_TRIAL)]))
        self._has_page_commands = not any(reply.startswith(FORBIDDEN) for reply in trial[-len(PAGE_TRIAL) :])
        self._note_largest(largest, buffer)
        self._has_expiretime, self._has_hpttl = not is_error(expiretime), not is_error(hpttl)
        self._transactions.is_redis_6 = not self._has_expiretime
        yield from self._read_policy()
        rewrites = field_rewrites.are_needed(server, persistence, is_external=self._options.is_external)
        self._transactions.rewrites_fields = not self._is_on_disk and (yield from rewrites)
        yield from self._own_clock.open()
        yield from self._fence.close_older_connections()
        stored = yield from self._transactions.first_record(self._can_evict)
        if stored and self._options.is_external:
            yield from torn_file.replace_loaded_file(persistence)
        record = stored and record_in(stored, self._logs)
        self._strays += record.strays if isinstance(record, JournalledRecord) else ()
        return record

    def _note_largest(self, reply: bytes, buffer: bytes) -> None:
        self._largest_bytes = _number(rb"len\r\n\$\d+\r\n", reply) or LARGEST_BYTES
        self.transaction_bytes = _number(rb"limit\r\n\$\d+\r\n", buffer)

    def _read_policy(self, has_evicted: bool = False) -> Job[None]:
        (memory,) = yield Exchange(request(b"INFO", b"memory"), 1)
        self._can_evict = b"\nmaxmemory:" in memory and not self._is_on_disk
        is_bounded = b"\nmaxmemory:" in memory and b"\nmaxmemory:0\r" not in memory
        self._transactions.evicts = has_evicted or (is_bounded and b"maxmemory_policy:noeviction" not in memory)
        self._transactions.evicts_record = is_bounded and b"maxmemory_policy:allkeys" in memory
        limit_bytes = _number(rb"\nmaxmemory:", memory) * (1 if self.evicts else ROOM_SHARE)
        is_near = _number(rb"\nused_memory:", memory) > limit_bytes
        self._is_near_limit = is_bounded and is_near and not self._transactions.evicts_record

    def save(self, record: bytes, remove: Sequence[bytes] = ()) -> Job[None]:
        groups = (remove[at : at + MSET_KEYS] for at in range(0, len(remove), MSET_KEYS))
        is_mixed = NAME_MARK in b"".join(remove)  # it has keys of other databases
        steps = about_each(b"UNLINK", remove) if is_mixed else [(0, request(b"UNLINK", *keys)) for keys in groups]
        try:
            replies = list((yield from self._applier.write(steps, record)))
        except Rejected as rejection:
            replies = list(rejection.replies.values())
        if failure := next(filter(is_error, replies), None):
            raise trouble(failure)

    def check(self) -> Job[None]:
        self._transactions.full_checks = max(self._transactions.full_checks - 1, 0)
        has_evicted = yield from self._transactions.check(self._can_evict)
        yield from self._read_policy(has_evicted)

    def verify(self) -> Job[None]:
        return self._transactions.verify()

    def may_expire_early(self, skew_ms: int) -> Job[int]:
        return self._own_clock.doubt(skew_ms, evicts=self.evicts)

    # ---- whole values

    def scan(self, cursor: int, count: int) -> Job[tuple[int, list[bytes]]]:
        """A cursor of Kvrocks leaves no room for the database, which is always 0. It is negated instead."""
        inner, database = (-cursor, 0) if cursor < 0 else divmod(cursor, 1 << CURSOR_BITS)
        steps = [(database, request(b"SCAN", inner, b"COUNT", count)), (0, request(b"INFO", b"keyspace"))]
        page, sizes = yield from self._transactions.one_by_one(steps, 2)
        if is_error(page) or is_error(sizes):
            raise trouble(page if is_error(page) else sizes)
        after, names = parsed(page)
        names = [named(database, key) for key in names] if database else names
        names = [name for name in names if not name.startswith(RESERVED)] if RESERVED in page else names
        keys = list(filter(self._owns, names))
        if inner := int(after):
            return -inner if inner >= CURSOR_END and not database else inner << CURSOR_BITS | database, keys
        later = range(database + 1, self._options.databases)
        return next((number for number in later if b"\ndb%d:" % number in sizes), 0), keys

    def positions(self) -> Job[dict[str, bytes]]:
        cursor, found = b"0", {}
        while True:
            asked = request(b"SCAN", cursor, b"MATCH", RESERVED + b"*", b"COUNT", KEYS_AT_ONCE)
            (page,) = yield from self._transactions.one_by_one([(0, asked)], 2)
            if is_error(page):
                raise trouble(page)
            cursor, keys = parsed(page)
            for key in (one for one in keys if one.startswith(RESERVED)):
                (reply,) = yield from self._about_each(b"GET", [key])
                if reply not in NULLS:
                    found[key.removeprefix(RESERVED).decode(errors="replace")] = record_in(text_of(reply), self._owns)
            if cursor == b"0":
                return found

    def fitting(self, keys: Sequence[bytes], size_bytes: int) -> Job[int]:
        """Measures a sample, because measuring a small value costs more than reading it."""
        step = -(-len(keys) // MEASURED_MOST)
        sums = accumulate((yield from self._sizes(keys[::step])))
        return next((at * step for at, total in enumerate(sums) if step * total > size_bytes), len(keys))

    def _sizes(self, keys: Sequence[bytes]) -> Job[list[int]]:
        steps = [(database, request(b"MEMORY", b"USAGE", key)) for database, key in map(split_name, keys)]
        replies = yield from self._transactions.one_by_one(steps, 2)
        return [int(reply[1:]) if reply.startswith(b":") else 0 for reply in replies]

    def exceed(self, keys: Sequence[bytes], most_bytes: int) -> Job[bool]:
        return (yield from self._size_of(keys)) > most_bytes

    def _size_of(self, keys: Sequence[bytes]) -> Job[int]:
        """The disk store is not asked, because it would have to load each value into its workbench."""
        return 0 if self._is_on_disk else sum((yield from self._sizes(keys)))

    def missing(self, keys: Sequence[bytes]) -> Job[list[bytes]]:
        replies = yield from self._about_each(b"EXISTS", keys)
        return [key for key, reply in zip(keys, replies, strict=True) if reply == b":0\r\n"]

    def expiring(self, keys: Sequence[bytes], until_ms: int, now_ms: int = 0) -> Job[list[bytes]]:
        """Any hash may have fields with deadlines, if the datastore has that feature and does not count none."""
        steps = [(0, request(b"HPTTL", RESERVED, b"FIELDS", 1, b"f")), (0, request(b"INFO", b"keyspace"))]
        feature, sizes = yield from self._transactions.one_by_one(steps, 2)
        counts = EXPIRING_HASHES.findall(sizes)
        has_fields = not (now_ms or is_error(feature)) and (until_ms < 0 or not counts or any(map(int, counts)))
        kinds = (yield from self._about_each(b"TYPE", keys)) if has_fields else [b""] * len(keys)
        ends = yield from self._about_each(b"PEXPIRETIME" if self._has_expiretime else b"PTTL", keys)
        found, most_ms = zip(keys, kinds, ends, strict=True), until_ms - (0 if self._has_expiretime else now_ms)
        return [key for key, kind, end in found if kind == b"+hash\r\n" or 0 <= int(end[1:]) <= most_ms]

    def _about_each(self, word: bytes, keys: Sequence[bytes]) -> Job[list[bytes]]:
        replies = yield from self._transactions.one_by_one(about_each(word, keys), 2)
        if failure := next(filter(is_error, replies), None):
            raise trouble(failure)
        return replies

    def functions(self) -> Job[list[Write]]:
        """As source code, which datastores of any version can load. One that refuses to list them has none to copy."""
        (reply,) = yield from self._transactions.one_by_one([(0, request(b"FUNCTION", b"LIST", b"WITHCODE"))], 2)
        codes = () if is_error(reply) else (one[one.index(b"library_code") + 1] for one in parsed(reply))
        return [(MODIFY, 0, (FUNCTIONS,), request(b"FUNCTION", b"LOAD", b"REPLACE", code), b"", 0) for code in codes]

    def values(self, keys: Iterable[bytes], is_portable: bool, now_ms: int) -> Job[list[Write]]:
        return self._dumps(keys, is_portable, now_ms, None)

    def _dumps(self, keys: Iterable[bytes], is_portable: bool, now_ms: int, pieces: Pieces | None) -> Job[list[Write]]:
        names = [(name, *split_name(name)) for name in keys]
        words = (b"PEXPIRETIME" if self._has_expiretime else b"PTTL", b"DUMP", *([b"TYPE"] if is_portable else ()))
        steps = [(database, request(word, key)) for _, database, key in names for word in words]
        replies = yield from self._transactions.one_by_one(steps, 2)
        writes: list[Write] = []
        for at, (name, database, key) in enumerate(names):
            expiry, dump, *kind = replies[at * len(words) : (at + 1) * len(words)]
            if is_error(dump) and not is_portable:  # the datastore's user may not DUMP
                return (yield from self.values([one for one, _, _ in names], True, now_ms))
            if is_error(expiry):
                raise trouble(expiry)
            end = int(expiry[1:])
            deadline = 0 if end < 0 else end if self._has_expiretime else now_ms + end
            if dump in NULLS:
                commands = [request(b"UNLINK", key)]
            elif len(dump) > self._largest_bytes and not is_portable:  # RESTORE would close the connection
                writes += yield from self.values([name], True, now_ms)
                continue
            elif is_portable:
                commands = yield from self._portable(database, key, kind[0], dump, deadline)
            elif (yield from search_for_ambiguous(dump, self.pause, PIECE_BYTES)):  # it could crash another version
                plain = plain_value(text_of(dump)) if len(dump) <= PIECE_BYTES else None
                if plain is None or len(plain) > min(self._largest_bytes, WHOLE_BYTES_MOST):
                    writes += yield from self.values([name], True, now_ms)
                    continue
                commands = [request(b"RESTORE", key, deadline, plain, b"REPLACE", b"ABSTTL")]
            elif pieces is not None and len(dump) > WHOLE_BYTES_MOST:
                commands = yield from pieces.of_dump(key, dump, deadline)
            else:
                commands = [request(b"RESTORE", key, deadline, text_of(dump), b"REPLACE", b"ABSTTL")]
            writes += value_writes(database, name, commands, deadline)
        return writes

    def page_values(self, keys: Iterable[bytes], is_portable: bool, now_ms: int) -> Job[list[Write]]:
        """Reads the strings of database 0 with MGET, because DUMP would compress and checksum each of them. Those
        without a deadline become MSETs, so that neither side takes a step of Python for each."""
        left, pieces = list(keys), Pieces(self.pause)
        if not self._has_page_commands:  # the receiver's user usually has the same rights
            return (yield from self._measured_dumps(left, is_portable, now_ms, None))
        if not left or is_portable or not self._has_expiretime or NAME_MARK in b"".join(left):
            return (yield from self._measured_dumps(left, is_portable, now_ms, pieces))
        groups = [left[at : at + MSET_KEYS] for at in range(0, len(left), MSET_KEYS)]
        steps = [(0, request(b"INFO", b"keyspace")), *((0, request(b"MGET", *names)) for names in groups)]
        sizes, *replies = yield from self._transactions.one_by_one(steps, 2)
        if any(map(is_error, replies)):
            return (yield from self._measured_dumps(left, is_portable, now_ms, pieces))
        writes, left = list[Write](), []
        none_expire = self._has_exact_counts and NONE_EXPIRE.search(sizes)
        for names, found in zip(groups, replies, strict=True):
            if len(found) >= PAGE_BYTES:
                writes += yield from self._large_page(names, found, now_ms, pieces)
                continue
            ends = [] if none_expire else (yield from self._about_each(b"PEXPIRETIME", names))
            keys, command, others = joined_strings(names, found, ends)
            writes += [(OVERWRITE, 0, keys, command, b"", 0)] if keys else ()
            writes += [expiring(names[at], value, int(ends[at][1:])) for at, value in others if value is not None]
            left += [names[at] for at, value in others if value is None]
        return writes + (yield from self._measured_dumps(left, is_portable, now_ms, pieces))

    def _measured_dumps(
        self, keys: list[bytes], is_portable: bool, now_ms: int, pieces: Pieces | None
    ) -> Job[list[Write]]:
        """Every key is measured, because a sample would miss the one value whose DUMP takes seconds."""
        self.reading_bytes = yield from self._size_of(keys)
        try:
            return (yield from self._dumps(keys, is_portable, now_ms, pieces))
        finally:
            self.reading_bytes = 0

    def _large_page(self, names: list[bytes], found: bytes, now_ms: int, pieces: Pieces) -> Job[list[Write]]:
        ends = yield from self._about_each(b"PEXPIRETIME", names)
        writes, left = list[Write](), []
        for name, value, end in zip(names, strings_in(found, found.index(b"\n") + 1), ends, strict=True):
            deadline = 0 if end == PERSISTENT else int(end[1:])
            if value is None or deadline < 0:  # it is no string, or it has expired since it was read
                left.append(name)
            else:
                writes += value_writes(0, name, (yield from pieces.of_string(name, value, deadline)), deadline)
                if len(value) > PIECE_BYTES:  # the receiver may evict the key between two pieces
                    writes.insert(len(writes) - bool(deadline), length_check(name, len(value)))
        return writes + (yield from self._measured_dumps(left, False, now_ms, pieces))

    def _portable(self, database: int, key: bytes, kind: bytes, dump: bytes, deadline: int) -> Job[list[bytes]]:
        """A value as ordinary commands. A stream is restored from its oldest form, unless that is too large or not all
        servers read it. Redis and Valkey have no common form of a hash with expiring fields."""

        def ask(commands: Sequence[bytes]) -> Job[list[bytes]]:
            return self._transactions.one_by_one([(database, command) for command in commands], 2)

        plain = None if is_error(dump) else plain_value(text_of(dump), keeps_counters=True)
        is_special = not (plain or is_error(dump))
        is_collection = kind in (elements.HASH, elements.STREAM)
        needs_commands = is_special and (is_collection or has_ambiguous_element(text_of(dump)))
        if (is_special or kind not in elements.TYPES) and not needs_commands:
            if is_error(dump):
                return [failing(UNREADABLE % dump[1:-2])]
            payload = plain or text_of(dump)
            if len(payload) > self._largest_bytes:  # an operator may have raised the limit
                self._note_largest(*(yield from ask(LIMITS)))
            if len(payload) <= self._largest_bytes:  # otherwise RESTORE would close the connection
                return [request(b"RESTORE", key, deadline, payload, b"REPLACE", b"ABSTTL")]
            if not is_collection:
                return [failing(TOO_LARGE % len(payload))]
        try:
            commands = yield from elements.commands_for(key, kind, ask, has_field_deadlines=is_special)
        except elements.Unreadable as failure:
            return [failing(UNREADABLE % failure.args[0][1:-2])]
        return [request(b"UNLINK", key), *commands, *([request(b"PEXPIREAT", key, deadline)] if deadline else ())]

    def with_stored_deadlines(self, writes: Sequence[Write], now_ms: int) -> Job[list[Write]]:
        yield from ()
        return list(writes)

    def with_earlier_deadlines(self, writes: Sequence[Write], by_ms: int) -> list[Write]:
        return list(writes)

    def if_absent(self, writes: Sequence[Write]) -> list[Write]:
        found: list[Write] = []
        for _, database, keys, command, _, deadline in writes:
            words = words_in(command)
            if words[0] == b"RESTORE":
                found.append((OVERWRITE, database, keys, request(*words[:4], b"ABSTTL"), b"", deadline))
            elif words[0] != b"UNLINK":  # the caller is about to delete these keys
                raise DatastoreTrouble("its keys cannot be merged without DUMP", "allow DUMP for the datastore's user")
        return found


def _number(before: bytes, text: bytes) -> int:
    found = re.search(before + rb"(\d+)", text)
    return int(found[1]) if found else 0
