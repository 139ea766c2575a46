"""Applies a source's replication stream to the cluster, so that every write takes effect exactly once.

Most commands are sent as they are. Where that is impossible or its outcome is unknown, the keys are copied by value:
they are read from the source in a transaction that also gives its replication offset. The stream's commands up to that
offset are already in those values, and are skipped for those keys.

    offset    100       110       120       130
    stream    INCR n    INCR n    INCR n    INCR n
    cluster   sent, and the importer is killed
              after the restart, n is read at 120: skip, skip; send

Invariants:
- Before a batch is sent, the checkpoint has its end and its keys. A restart copies those keys and continues after it.
- A command is sent only if the cluster has all of its keys as the source had them just before that command. The
  cluster expires keys by its own clock, so it may have lost a key that the source still had. So a batch first reads the
  time to live of each key that has had an expiry. If the key was absent or about to expire, it is copied afterwards.
- A copy uses only values from the history that the spool receives, so none from a source that has restarted.
- A copy does not delete the keys of a flush. They stay until the stream reaches that flush, which may be refused.
- With --merge, a key belongs to the cluster until the import has overwritten it. No command builds on such a key or
  deletes it. It is copied by value, if the source has it.
"""

import itertools
import math
import time
from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

import hiredis

from dynomite_mp.backup.checkpoint import Checkpoint, Name
from dynomite_mp.backup.connection import Words, is_error
from dynomite_mp.backup.flushes import READ_BYTES, Flushes
from dynomite_mp.backup.load import Loader
from dynomite_mp.backup.rdb_file import Batch
from dynomite_mp.backup.replica import RECONNECT_S
from dynomite_mp.backup.servers import DELETES, RedisServer
from dynomite_mp.backup.source import RECONNECTS, Source, slot_of
from dynomite_mp.backup.spool import Spool
from dynomite_mp.backup.target import RedisTarget
from dynomite_mp.errors import BackupError
from dynomite_mp.protocol.redis.commands import command_of
from dynomite_mp.protocol.redis.framer import frame_keys
from dynomite_mp.protocol.redis.plain_values import has_ambiguous_element
from dynomite_mp.protocol.redis.request_writer import request_of

SPOOL_WAIT_S: Final = 0.001
BATCH_COMMANDS: Final = 5000
COPIED_AT_ONCE: Final = 64
CLOCK_MARGIN_MS: Final = 1000
FILTER_BITS: Final = 1 << 26

IGNORED: Final = frozenset({b"ping", b"replconf", b"multi", b"exec", b"publish", b"spublish", b"script"})
WITHOUT_KEYS: Final = frozenset({b"flushall", b"flushdb", b"swapdb", b"function"})
EACH_KEY: Final = {b"del": (b"DEL", 1), b"unlink": (b"UNLINK", 1), b"mset": (b"SET", 2), b"msetnx": (b"SET", 2)}
MOVES: Final = frozenset({b"lmove", b"rpoplpush", b"smove", b"rename", b"renamenx"})
"""Commands with two keys that fail visibly if the cluster has expired the first one too early."""
FAILS_WITH_ZERO: Final = frozenset({b"pexpireat", b"persist", b"smove", b"renamenx", b"setnx", b"hsetnx"})
BY_VALUE: Final = frozenset(
    {
        *(b"expire", b"pexpire", b"expireat", b"setex", b"psetex", b"getex"),  # older servers send relative times
        *(b"hpexpireat", b"hpersist", b"hsetex", b"hgetex"),  # Redis and Valkey differ
        *(b"eval", b"evalsha", b"sort", b"pfcount", b"restore"),
    }
)


class _Change(NamedTuple):
    end: int
    """The offset after it."""
    names: list[Name]
    """The keys that it writes."""
    words: Words | None
    """None: the keys are copied by value."""

    @property
    def database(self) -> int:
        database, _ = self.names[0]
        return database


class VolatileKeys:
    """A Bloom filter of the keys that have had an expiry. After a restart, every key may have had one."""

    def __init__(self, *, is_complete: bool) -> None:
        self._bits = bytearray(FILTER_BITS // 8) if is_complete else None

    def add(self, name: Name) -> None:
        if self._bits is not None:
            at = hash(name) % FILTER_BITS
            self._bits[at >> 3] |= 1 << (at & 7)

    def noted(self, batch: Batch) -> Batch:
        for entry in batch:
            if entry.expires_ms:
                self.add((entry.database, entry.key))
        return batch

    def __contains__(self, name: Name) -> bool:
        at = hash(name) % FILTER_BITS
        return self._bits is None or bool(self._bits[at >> 3] & 1 << (at & 7))


class Replay:
    def __init__(
        self, source: Source, spool: Spool, loader: Loader, checkpoint: Checkpoint, volatile: VolatileKeys
    ) -> None:
        self._volatile = volatile
        assert isinstance(loader.target, RedisTarget)
        self._source, self._spool, self._loader, self._checkpoint = source, spool, loader, checkpoint
        self._target = loader.target
        self.offset: int
        self._database: int
        self.offset, self._database, in_doubt = checkpoint.get(source.name) or (spool.snapshot_offset, 0, [])
        self.written_s = time.monotonic()
        """When a write of the source's clients was last applied. An expiry is none."""
        self._read = self.offset
        self._parser = hiredis.Reader()
        self._copied = checkpoint.copied(source.name)  # in the order of their offsets
        self._failures = self._target.tally.failed.count
        self._flushes = Flushes(spool.read)
        self._copy((database, key) for database, key in in_doubt)

    @property
    def awaits_flush(self) -> bool:
        """Whether a copy may have left keys to a flush that the stream has not reached."""
        return self._flushes.end > self.offset

    def step(self) -> bool:
        """Apply the next batch. Return False if the spool has nothing new."""
        progress, changes, count, before = self._loader.progress, list[_Change](), 0, (self.offset, self._read)
        most = BATCH_COMMANDS if progress.batch_keys >= 1000 else progress.batch_keys
        has_writes = False
        while count < most and self.offset < before[0] + 4 * READ_BYTES and (words := self._next_command()):
            name, end = words[0].lower(), self.offset + len(request_of(tuple(words)))
            if name == b"select":
                self._database = int(words[1])
            elif name in WITHOUT_KEYS:
                self._apply(changes)
                self._apply_without_keys(name, words, end)
                changes, self.offset, count = [], end, count + 1
                self._save([])  # only now: it is safe to repeat, as long as nothing later was sent
            elif name not in IGNORED:
                changes += self._changes(name, words, end)
                count += 1
            self.offset = end
            has_writes |= name != b"select" and name not in IGNORED and name not in DELETES
        self._apply(changes)
        if has_writes:
            self.written_s = time.monotonic()
        progress.advance(count)
        return before != (self.offset, self._read)

    def _next_command(self) -> list[bytes] | None:
        while (words := self._parser.gets()) is False:
            if not (data := self._spool.read(self._read, READ_BYTES)):
                return None
            self._read += len(data)
            self._parser.feed(data)
        assert isinstance(words, list)
        return words

    # ---- what a command does

    def _changes(self, name: bytes, words: list[bytes], end: int) -> Iterator[_Change]:
        if name in EACH_KEY:  # their keys may have different owners
            command, size = EACH_KEY[name]
            for at in range(1, len(words), size):
                yield from self._selected(end, [(self._database, words[at])], (command, *words[at : at + size]))
        else:
            names = self._written(name, words)
            yield from self._selected(
                end, names, self._to_send(name, words) if len(names) == 1 or name in MOVES else None
            )

    def _selected(self, end: int, names: list[Name], words: Words | None) -> Iterator[_Change]:
        selected = [name for name in names if self._loader.options.selects(*name) and self._source.owns(name[1])]
        self._loader.check_databases(database for database, _ in selected)
        if selected:
            yield _Change(end, selected, words if len(selected) == len(names) else None)

    def _written(self, name: bytes, words: list[bytes]) -> list[Name]:
        here, row = self._database, command_of(words)
        if name == b"restore-asking":
            raise BackupError("slots of the source are moving", "import again with --replace after the resharding")
        if name == b"move":
            return [(here, words[1]), (int(words[2]), words[1])]
        if name == b"copy":
            options = [word.lower() for word in words[3:]]
            return [(int(options[options.index(b"db") + 1]) if b"db" in options else here, words[2])]
        if row is not None and row.key_spec == "1:1:1":
            return [(here, words[1])]
        keys = frame_keys(request_of(tuple(words))).keys if row is not None and name != b"sort" else []
        if not keys:
            (keys,) = self._source.ask(lambda server: server.connection.pipeline([("COMMAND", "GETKEYS", *words)]))
        if is_error(keys) or not keys:
            self._target.tally.failed.add(f"the command {name[:50]!r} names no key, and was not applied")
            return []
        return [
            (here, key) for key in (keys[:1] if name.endswith(b"store") or name in (b"bitop", b"pfmerge") else keys)
        ]

    def _to_send(self, name: bytes, words: list[bytes]) -> Words | None:
        """Return None for a command that reads other keys, or that means something else when it runs later."""
        row = command_of(words)
        if name == b"restore" and words[2] == b"0" and not has_ambiguous_element(words[3]):
            return None if self._loader.options.drops_field_expiries else (*words[:4], b"REPLACE")
        if (
            row is None
            or name in BY_VALUE
            or not (row.key_spec in ("1:1:1", "2:2:1") or name in MOVES)
            or name == b"move"
        ):
            return None
        if name == b"set" and {b"ex", b"px"}.intersection(map(bytes.lower, words[3:])):
            return None
        return tuple(words[:3] if name == b"pexpireat" else words)

    # ---- applying

    def _apply(self, changes: list[_Change]) -> None:
        if not changes:
            return
        sent, by_value, overwritten = list[_Change](), set[Name](), set[Name]()
        for change in changes:
            included = [self._copied.get(name, 0) >= change.end for name in change.names]
            if all(included):
                continue
            if change.words is None or any(included) or not by_value.isdisjoint(change.names):
                by_value.update(change.names)
            elif not any(name not in overwritten and self._is_clusters_own(name) for name in change.names):
                sent.append(change)
            elif _is_overwrite(change.words):
                overwritten.update(change.names)
                sent.append(change)
            else:
                by_value.update(change.names)
        self._save(list(by_value.union(name for change in sent for name in change.names)))
        self._checkpoint.add_imported(overwritten)
        self._copy(by_value | self._send(self._with_entries_read(sent)))
        for name in list(itertools.takewhile(lambda name: self._copied[name] <= self.offset, self._copied)):
            del self._copied[name]
        self._checkpoint.drop_copied(self._source.name, self.offset)
        self._spool.release(self.offset)

    def _with_entries_read(self, changes: list[_Change]) -> list[_Change]:
        """Redis 7.0 sends a group's read as XCLAIM, which leaves its lag alone. So add the source's `entries-read`.

        If the source's group has read further meanwhile, the batch with that read sets the counter.
        """
        claims: dict[tuple[Any, ...], int] = {
            (*change.names[0], words[2], words[-1]): at
            for at, change in enumerate(changes)
            if (words := change.words) and words[0] == b"XCLAIM" and words[-2] == b"LASTID"
        }
        if not claims:
            return changes
        counters = self._source.ask(lambda server: server.entries_read(list({claim[:2] for claim in claims})))
        completed = list(changes)
        for claim in sorted(counters.keys() & claims.keys(), key=claims.__getitem__, reverse=True):
            setting = b"XGROUP", b"SETID", *claim[1:], b"ENTRIESREAD", counters[claim]
            completed.insert(claims[claim] + 1, changes[claims[claim]]._replace(words=setting))
        return completed

    def _is_clusters_own(self, name: Name) -> bool:
        return self._loader.options.merges and not self._checkpoint.is_imported(name)

    def _save(self, in_doubt: list[Name]) -> None:
        if self._failures != self._target.tally.failed.count:
            self._failures = self._target.tally.failed.count
            self._loader.save_tally(self._checkpoint)
        self._checkpoint.save(self._source.name, (self.offset, self._database, in_doubt))

    def _send(self, changes: list[_Change]) -> set[Name]:
        """Return the keys that may now differ from the source's."""
        commands, places = list[Words](), []
        probes: dict[Name, int | None] = {}  # where the reply to PTTL is; None if the key's expiry cannot matter
        groups = [(one, list(group)) for one, group in itertools.groupby(changes, lambda change: change.database)]
        for database, group in groups:  # first, because a read behind writes for several shards waits for them
            commands.append((b"SELECT", database))
            for change in group:
                assert change.words
                for name in (name for name in change.names if name not in probes):
                    probes[name] = len(commands) if name in self._volatile and not _is_overwrite(change.words) else None
                    commands += [] if probes[name] is None else [(b"PTTL", name[1])]
        for database, group in groups:
            commands.append((b"SELECT", database))
            for change in group:
                assert change.words
                fits = self._fits(change.words)
                places.append(len(commands) if fits else None)
                commands += [change.words] if fits else []
        field_ends_ms, deleted_ms = self._field_ends_ms(changes), 0.0  # the latest expiry of anything deleted
        sent_ms = self._loader.now_ms()
        replies = self._target.execute(commands) if commands else []
        if replies is None:
            self.written_s = time.monotonic()  # without replies, no deletion is known to be an expiry
            return set(probes)  # copying them shows their expiries
        unsure_ms, wrong = self._loader.now_ms() + CLOCK_MARGIN_MS, set[Name]()
        ends_ms = {name: math.inf if at is None else _end_ms(replies[at], sent_ms) for name, at in probes.items()}
        for change, place in zip(changes, places, strict=True):
            assert change.words and isinstance(change.words[0], bytes)
            command, may_have_expired = change.words[0].lower(), any(ends_ms[one] <= unsure_ms for one in change.names)
            if place is None or _has_failed(change, replies[place]) or wrong.intersection(change.names):
                wrong.update(change.names)
            elif command in DELETES:
                end_ms = min(ends_ms[change.names[0]], field_ends_ms.get(change.end, math.inf))
                deleted_ms = max(deleted_ms, end_ms if replies[place] else 0)
            elif may_have_expired and not _is_overwrite(change.words):
                wrong.update(change.names)
            ends_ms[change.names[-1]] = _end_after(change.words, min(ends_ms[one] for one in change.names))
            if ends_ms[change.names[-1]] < math.inf:
                self._volatile.add(change.names[-1])
        if deleted_ms > unsure_ms and not self._is_due_at_source(deleted_ms):
            self.written_s = time.monotonic()
        return wrong

    def _is_due_at_source(self, end_ms: float) -> bool:
        return end_ms < math.inf and end_ms <= (self._source.ask(RedisServer.time_ms) or 0) + CLOCK_MARGIN_MS

    def _field_ends_ms(self, changes: list[_Change]) -> dict[int, float]:
        """Return when the fields of each HDEL expire, by its offset. The reply to HDEL can count expired fields."""
        offsets, commands = [], list[Words]()
        for change in changes:
            assert change.words
            command, _ = _command_and_options(change.words)
            if command not in DELETES:
                return {}  # the batch has a write in any case
            (database, key), fields = change.names[0], change.words[2:]
            if command == b"hdel" and self._fits(change.words):
                offsets.append(change.end)
                commands += (b"SELECT", database), (b"HPTTL", key, b"FIELDS", len(fields), *fields)
        asked_ms, replies = self._loader.now_ms(), self._target.ask(commands)[1::2] if commands else []
        pairs = zip(offsets, replies, strict=True)  # a datastore without expiring fields answers with an error
        return {at: max(_end_ms(one, asked_ms) for one in ttls) for at, ttls in pairs if isinstance(ttls, list)}

    def _fits(self, words: Words) -> bool:
        return all(len(word) <= self._target.largest_bytes for word in words if isinstance(word, bytes))

    def _copy(self, names: Iterable[Name]) -> None:
        """Copy keys by value. A transaction of Redis Cluster can read only keys of one slot."""

        def group_of(name: Name) -> tuple[int, int]:
            return name[0], slot_of(name[1]) if self._source.slots else 0

        ordered = sorted(names, key=group_of)
        for at in range(0, len(ordered), COPIED_AT_ONCE):
            grouped = itertools.groupby(ordered[at : at + COPIED_AT_ONCE], group_of)
            groups = [(database, [key for _, key in group]) for (database, _), group in grouped]
            clock, options = self._loader.now_ms, self._loader.options
            found = self._fetch(groups)
            entries = options.selected([entry for batch, _ in found for entry in batch], clock())
            if options.merges:
                self._checkpoint.add_imported((entry.database, entry.key) for entry in entries if entry.dump)
            self._target.write([[entry for entry in entries if not self._is_clusters_own((entry.database, entry.key))]])
            for batch, offset in found:
                copied = [(entry.database, entry.key) for entry in self._volatile.noted(batch)]
                self._checkpoint.add_copied(self._source.name, offset, copied)
                for name in copied:
                    self._copied.pop(name, None)
                    self._copied[name] = offset

    def _fetch(self, groups: list[tuple[int, list[bytes]]]) -> list[tuple[Batch, int]]:
        """Read keys with their offsets. Leave out those of a database that is found to be flushed."""

        def read(server: RedisServer) -> tuple[list[tuple[Batch, int]], str]:
            return server.fetch_at_offsets(groups, self._loader.now_ms), server.info("replication")["master_replid"]

        spool, wait = self._spool, self._loader.progress.wait
        for _ in range(RECONNECTS):
            found, history = self._source.ask(read)
            last_absent = max((offset for batch, offset in found if not all(one.dump for one in batch)), default=0)
            while history == spool.replication_id and not spool.has_received(last_absent):
                wait(SPOOL_WAIT_S)
            if history == spool.replication_id:
                self._flushes.search(self.offset, self._database, last_absent)
                return [(batch, at) for batch, at in found if self._flushes.end_in(batch[0].database) <= self.offset]
            wait(RECONNECT_S)  # after a failover the spool gets the new id, and after a restart it fails
            spool.check()
        raise BackupError(
            f"{self._source.server.connection.name} leads to several servers", "name one server by its own address"
        )

    def _apply_without_keys(self, name: bytes, words: list[bytes], end: int) -> None:
        options = self._loader.options
        if name == b"swapdb":
            raise BackupError("the source has run SWAPDB, which a cluster cannot follow", "add --restart --replace")
        is_flush = name != b"function" or words[1].lower() == b"flush"
        if is_flush and options.merges:
            self._target.tally.failed.add(f"the source ran {name.decode().upper()}; with --merge nothing is flushed")
        elif name != b"function":
            databases = [n for n in range(self._target.databases) if name == b"flushall" or n == self._database]
            owns = self._source.owns
            self._loader.follow_flush(databases, lambda *key: owns(key[1]) and self._copied.get(key, 0) < end)
        elif options.selects_all:
            if is_flush and self._target.libraries():
                self._loader.check_function_flush()
            if words[1].lower() in (b"delete", b"flush"):
                self._target.call(*words)  # the library may be gone already
            self._target.load_libraries(self._source.ask(lambda server: server.libraries()))


def _command_and_options(words: Words) -> tuple[bytes, list[bytes]]:
    """Return the name in lower case, and the options if it is SET."""
    assert isinstance(words[0], bytes)
    command = words[0].lower()
    return command, [word.lower() for word in words[3:] if isinstance(word, bytes)] if command == b"set" else []


def _is_overwrite(words: Words) -> bool:
    """Return whether the result is the same whatever the key was before."""
    command, options = _command_and_options(words)
    return command == b"restore" or (command == b"set" and not {b"keepttl", b"nx", b"xx"}.intersection(options))


def _end_ms(ttl_ms: Any, asked_ms: int) -> float:
    """Return the earliest time at which a key with this reply to PTTL can be gone."""
    return 0 if is_error(ttl_ms) or ttl_ms == -2 else math.inf if ttl_ms == -1 else asked_ms + int(ttl_ms)


def _end_after(words: Words, before_ms: float) -> float:
    """Return the earliest time at which the key can expire after this command."""
    command, options = _command_and_options(words)
    if command == b"pexpireat":
        return int(words[2])
    for unit, factor in (b"pxat", 1), (b"exat", 1000):
        if unit in options:
            return int(options[options.index(unit) + 1]) * factor
    return math.inf if command in (b"del", b"unlink") or _is_overwrite(words) else before_ms


def _has_failed(change: _Change, reply: Any) -> bool:
    """The source sends only commands that changed something, so they must do so here too."""
    assert change.words and isinstance(change.words[0], bytes)
    return reply is None or is_error(reply) or (reply == 0 and change.words[0].lower() in FAILS_WITH_ZERO)
