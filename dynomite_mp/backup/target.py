"""Writes keys to a cluster as an ordinary client, in pipelines.

Writing a key replaces it, so it is safe to repeat. After a temporary error or a lost connection the key is written
again, through another node if necessary. A payload that the datastore refuses is tried in each of its other forms.

Invariant: when `write` returns, each entry was either acknowledged or counted in `tally`.
"""

import functools
import itertools
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, TypeVar

from dynomite_mp.backup import libraries, values
from dynomite_mp.backup.cluster import Cluster, Member, members_of
from dynomite_mp.backup.connection import Connection, Unavailable, Words, is_error
from dynomite_mp.backup.create import doubts
from dynomite_mp.backup.key_set import KeySet
from dynomite_mp.backup.listing import keys_of_ring
from dynomite_mp.backup.manifest import Ranges
from dynomite_mp.backup.progress import Problems, Progress
from dynomite_mp.backup.rdb_file import Batch, packed_string, sealed, version_of
from dynomite_mp.backup.servers import Memcached, RedisServer, is_temporary, item_line
from dynomite_mp.errors import BackupError, StoreError
from dynomite_mp.membership.token import KeysIn, hash_key, tagged
from dynomite_mp.protocol.memcache.items import EXPIRY_MOST
from dynomite_mp.protocol.redis import patterns
from dynomite_mp.protocol.redis.databases import anchor
from dynomite_mp.protocol.redis.plain_values import has_ambiguous_element, plain_value
from dynomite_mp.protocol.redis.request_writer import request_of
from dynomite_mp.protocol.redis.snapshot import RdbEntry

PATIENCE_S: Final = 60.0
RETRY_S: Final = 0.2
BACKLOG_BYTES: Final = 256 << 20
BACKLOG_CHECK_S: Final = 2.0
NATIVE, PORTABLE, PLAIN, COMMANDS = range(4)  # the forms of a value, in the order in which they are tried
FLAGS_BYTES: Final = 4  # of a memcached item whose flags are not 0
OTHER_VERSION: Final = "DUMP payload version"

T = TypeVar("T")


@dataclass(slots=True)
class Tally:
    written: int = 0
    expired: int = 0
    failed: Problems = field(default_factory=Problems)


class _Write(NamedTuple):
    entry: RdbEntry
    form: int
    requests: list[bytes]


class _Unwritable(Exception):
    """The value has no form that this cluster takes."""


class Target(ABC):
    """What writing to Redis and to memcached have in common. An entry with an empty payload deletes its key."""

    expiry_tolerance_ms = 0
    last_expiry_ms = (1 << 63) - 1
    keeps_flags = False

    def __init__(self, cluster: Cluster, consistency: str, progress: Progress) -> None:
        self.cluster = cluster
        self.databases: int = cluster.settings["databases"]
        self.tally = Tally()
        self.consistency, self._progress = consistency, progress
        reports = [one for one in cluster.reports(cluster.neighbours()).values() if isinstance(one, dict)]
        self.largest_bytes: int = min(one["max_value_bytes"] for one in (cluster.settings, *reports))
        """Of an argument. Any node of the datacenter may get the writes."""
        self._has_slots = any(one["has_slots"] for one in (cluster.settings, *reports))
        datastores = cluster.datastores(cluster.neighbours()).values()
        self.most_databases: int = max(self.databases, *(one.databases for one in datastores))
        self._has_local_keys: bool = cluster.settings["has_local_tags"] and len(cluster.members) > 1
        self._hash_tag: bytes = cluster.settings["hash_tag"].encode("latin-1")
        self._members = itertools.cycle(cluster.neighbours())
        self._member = next(self._members)
        self._connection: Connection | None = None
        self._backlog_s = time.monotonic()
        self._link()

    # ---- by protocol

    @abstractmethod
    def _greet(self, connection: Connection) -> None: ...

    @abstractmethod
    def _encode(self, entry: RdbEntry, form: int) -> _Write:
        """Use the first form from `form` on that the value has. Raise _Unwritable or StoreError."""

    @abstractmethod
    def _send(self, writes: list[_Write]) -> None: ...

    @abstractmethod
    def _errors(self, writes: list[_Write]) -> list[tuple[_Write, str, bool]]:
        """Read the replies. Return each refused write, its error, and whether that is temporary."""

    @abstractmethod
    def _refused(self, write: _Write, error: str) -> list[_Write]:
        """Return what to send instead of a write that was refused for good."""

    @abstractmethod
    def keys(self, database: int, pattern: bytes | None) -> Iterator[bytes]:
        """A key may come twice."""

    @abstractmethod
    def fetch(self, database: int, keys: Sequence[bytes]) -> Batch: ...

    @abstractmethod
    def load_libraries(self, codes: Iterable[bytes]) -> None: ...

    def token_of(self, database: int, key: bytes) -> int | None:
        """Return None for a key with an empty hash tag that stays at the node that was asked."""
        hashed = tagged(anchor(database) if database else key, self._hash_tag)
        return None if self._has_local_keys and key and not hashed else hash_key(self.cluster.settings["hash"], hashed)

    def size_of(self, entry: RdbEntry) -> int:
        """Return the size to which the datastore's limit for one key applies."""
        return len(entry.key) + len(entry.dump)

    def renamed(self, entry: RdbEntry, name: bytes, expires_ms: int) -> RdbEntry:
        """Return an entry under a scratch name that the datastore accepts only if it accepts this one."""
        return RdbEntry(entry.database, name, entry.dump, expires_ms, entry.flags)

    # ---- the connection

    def _link(self) -> Connection:
        if self._connection is None:
            connection = self.cluster.open_client(self._member)
            with connection.closed_on_error():
                self._greet(connection)
            self._connection = connection
        return self._connection

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _fail_over(self) -> None:
        self.close()
        self._member = next(self._members)

    def _wait_to_retry(self, since_s: float, error: object) -> None:
        if time.monotonic() > since_s + PATIENCE_S:
            raise BackupError(f"the cluster has failed for {PATIENCE_S:.0f} s: {error}", "fix that, and run this again")
        self._progress.wait(RETRY_S)

    def _retrying(self, action: Callable[[], T]) -> T:
        since_s = time.monotonic()
        while True:
            try:
                self._link()
                return action()
            except Unavailable as error:
                self._fail_over()
                self._wait_to_retry(since_s, error)

    def _check_topology(self) -> None:
        """A listing that asks each node misses the keys that have moved to a new one."""
        members = members_of(self._retrying(lambda: self.cluster.report(self._member)))
        if [one.tokens for one in members] != [one.tokens for one in self.cluster.members]:
            raise BackupError("the topology has changed, so some keys were not listed", "run the same command again")

    # ---- writing

    def write(self, batches: Iterable[Batch], on_written: Callable[[], None] = lambda: None) -> None:
        """Call `on_written` for each batch, in order. The next batch is prepared while one is in flight."""
        in_flight: list[_Write] | None = None
        for batch in batches:
            writes = self._encode_all((entry, NATIVE) for entry in batch)
            if in_flight is not None:
                self._settle(in_flight)
                on_written()
            self._wait_for_backlog()
            self._start(in_flight := writes)
        if in_flight is not None:
            self._settle(in_flight)
            on_written()

    def delete(self, database: int, keys: Iterable[bytes]) -> Iterator[int]:
        """Yield how many keys each step has deleted."""
        keys = iter(keys)
        while batch := [RdbEntry(database, key, b"") for key in itertools.islice(keys, self._progress.batch_keys)]:
            self.write([batch])
            yield len(batch)

    def objection(self, entry: RdbEntry) -> str:
        """Return why the entry cannot be written, as far as that is known without asking the cluster."""
        self._note_if_local(entry)
        try:
            self._encode(entry, NATIVE)
        except (_Unwritable, StoreError) as error:
            return str(error)
        return ""

    def _note_if_local(self, entry: RdbEntry) -> None:
        if self._has_local_keys and self.token_of(entry.database, entry.key) is None:
            self._progress.note(
                "keys with an empty hash tag are written and deleted at only one node, and clients of the others do not"
                " see that; a new cluster with replicate_empty_tags replicates them"
            )

    def _encode_all(self, entries: Iterable[tuple[RdbEntry, int]]) -> list[_Write]:
        writes = []
        for entry, form in entries:
            self._note_if_local(entry)
            try:
                if entry.database >= self.databases:
                    raise _Unwritable(f"the cluster has `databases: {self.databases}`")
                writes.append(self._encode(entry, form))
            except (_Unwritable, StoreError) as error:
                self.tally.failed.add_key(entry.database, entry.key, str(error))
        return writes

    def _start(self, writes: list[_Write]) -> None:
        self._unsent: Unavailable | None = None
        try:
            self._link()
            self._send(writes)
        except Unavailable as error:
            self._unsent = error

    def _settle(self, writes: list[_Write]) -> None:
        since_s = time.monotonic()
        while True:
            try:
                if self._unsent:
                    raise self._unsent
                errors = self._errors(writes)
            except Unavailable as error:
                self._fail_over()
                errors = [(write, str(error), True) for write in writes]
            self.tally.written += sum(1 for w in writes if w.entry.dump) - sum(1 for w, *_ in errors if w.entry.dump)
            since_s = time.monotonic() if len(errors) < len(writes) else since_s
            writes = [new for old, text, again in errors for new in ([old] if again else self._refused(old, text))]
            if not writes:
                return
            if temporary := next((text for _, text, again in errors if again), ""):
                self._wait_to_retry(since_s, temporary)
                self._fail_over()
            self._start(writes)

    def _wait_for_backlog(self) -> None:
        """Let lagging replicas and datacenters catch up before their logs overflow. Do not wait for a dead one."""
        before = None
        while time.monotonic() >= self._backlog_s + BACKLOG_CHECK_S:
            self._backlog_s = time.monotonic()
            try:
                backlog = sum(row["size_bytes"] for row in self.cluster.report(self._member)["backlog"])
            except Unavailable:
                return  # the next write finds out whether the node is gone
            if backlog > BACKLOG_BYTES and (before is None or backlog < before):
                self._progress.note("slowing down, because a replica or datacenter lags")
                self._progress.wait(BACKLOG_CHECK_S)
            before = backlog


class RedisTarget(Target):
    def __init__(self, cluster: Cluster, consistency: str, progress: Progress) -> None:
        self._first_forms: dict[int, tuple[int, int]] = {}  # by type: the version that was refused, the form to use
        self.datastore_ids: set[str] = set()
        """Of the first node that was written to."""
        super().__init__(cluster, consistency, progress)

    def _check_client_port(self) -> None:
        """Refuse a client port of another server. Behind a tunnel or NAT, the port that a node names may be one."""
        found = self._server.run_ids()
        expected = set(self.cluster.report(self._member).get("datastore_ids", ())) if found else set()
        if expected and found.isdisjoint(expected):
            raise BackupError(
                f"{self._server.connection.name} belongs to another server than {self.cluster}",
                "run the command where the node's client port has the address that the node itself uses",
            )
        self.datastore_ids = found

    def _greet(self, connection: Connection) -> None:
        connection.call("dyno_config:conn_consistency", self.consistency)
        self._server = RedisServer(connection)
        if not self.datastore_ids:
            self._check_client_port()
        self._portable_types = self._server.portable_stream_types()
        self.expiry_tolerance_ms = 0 if self._server.has_exact_expiry else 1000

    def _encode(self, entry: RdbEntry, form: int) -> _Write:
        key, dump = entry.key, entry.dump
        if len(key) > self.largest_bytes:
            raise _Unwritable("its name is longer than the cluster's max_value_bytes")
        if not dump:
            return _Write(entry, COMMANDS, [request_of((b"UNLINK", key))])
        refused_version, first_form = self._first_forms.get(dump[0], (None, form))
        if refused_version is not None and version_of(dump) == refused_version:
            form = max(form, first_form)
        if dump[0] in self._portable_types:
            form = max(form, PORTABLE)  # a node that converts a refused version drops the counters without an error
        payload = dump if form == NATIVE and not (dump[0] and has_ambiguous_element(dump)) else None
        while payload is None and (form := max(form, PORTABLE)) < COMMANDS:
            payload = values.portable(dump)
            payload = plain_value(payload) if payload and form == PLAIN else payload
            form += payload is None
        if payload is not None and len(payload) <= self.largest_bytes:
            return _Write(
                entry, form, [request_of((b"RESTORE", key, entry.expires_ms, payload, b"REPLACE", b"ABSTTL"))]
            )
        part_bytes = min(values.PART_BYTES, self.largest_bytes)
        commands = values.as_commands(key, dump, part_bytes, has_counters=self._server.has_exact_expiry)
        if commands is None:
            raise _Unwritable(f"the datastore does not accept values of RDB type {dump[0]} (an array or a module's)")
        if any(isinstance(word, bytes) and len(word) > self.largest_bytes for words in commands for word in words):
            raise _Unwritable("one of its elements is larger than the cluster's max_value_bytes")
        expiry: list[values.Words] = [(b"PEXPIREAT", key, entry.expires_ms)] if entry.expires_ms else []
        return _Write(entry, COMMANDS, [request_of(words) for words in ((b"UNLINK", key), *commands, *expiry)])

    def _send(self, writes: list[_Write]) -> None:
        parts: list[bytes] = []
        for database, group in itertools.groupby(writes, lambda write: write.entry.database):
            parts.append(request_of((b"SELECT", database)))
            for write in group:
                parts += write.requests
        self._link().send(b"".join(parts))
        self._awaited = len(parts)

    def _errors(self, writes: list[_Write]) -> list[tuple[_Write, str, bool]]:
        replies = self._link().replies(self._awaited)
        if not any(map(is_error, replies)):
            return []
        unread, errors = iter(replies), []
        for database, group in itertools.groupby(writes, lambda write: write.entry.database):
            if is_error(reply := next(unread)):
                raise BackupError(f"the cluster refuses SELECT {database}: {reply}")
            for write in group:
                refusals = list(filter(is_error, itertools.islice(unread, len(write.requests))))
                errors += [(write, str(refusals[0]), any(map(is_temporary, refusals)))] if refusals else []
        return errors

    def _refused(self, write: _Write, error: str) -> list[_Write]:
        entry = write.entry
        if write.form < COMMANDS and not error.startswith("NOPERM"):
            if OTHER_VERSION in error:
                self._first_forms[entry.dump[0]] = version_of(entry.dump), write.form + 1
            return self._encode_all([(entry, write.form + 1)])
        if "hpexpireat" in error.lower():
            error = "the datastore has no expiring hash fields; --drop-field-expiries makes them permanent"
        self.tally.failed.add_key(entry.database, entry.key, error)
        is_partly_written = entry.dump and write.form == COMMANDS
        return self._encode_all([(RdbEntry(entry.database, entry.key, b""), NATIVE)] if is_partly_written else [])

    def execute(self, commands: Sequence[Words]) -> list[Any] | None:
        """Send commands once. Return None if the connection is lost, so that it is unknown which of them ran."""
        self._retrying(self._wait_for_backlog)
        try:
            return self._link().pipeline(commands)
        except Unavailable:
            self._fail_over()
            return None

    def ask(self, commands: Sequence[Words]) -> list[Any]:
        """Send commands that are safe to repeat. Error replies are returned."""
        return self._retrying(lambda: self._link().pipeline(commands))

    def call(self, *words: bytes | str | int) -> Any:
        """Send a command that is safe to repeat. An error reply that is not temporary is returned."""

        def attempt() -> Any:
            (reply,) = self._link().pipeline([words])
            if is_error(reply) and is_temporary(reply):
                raise Unavailable(str(reply))
            return reply

        return self._retrying(attempt)

    def keys(self, database: int, pattern: bytes | None) -> Iterator[bytes]:
        if self._has_slots and not database:  # SCAN covers only the node that is asked
            keys_at = functools.partial(self._keys_at, pattern=pattern)
            yield from keys_of_ring(self.cluster.neighbours(), self._member.rack, keys_at, self._wait_to_retry)
            self._check_topology()
            return
        cursor = b""
        while cursor != b"0":
            cursor, keys = self._retrying(functools.partial(self._page, database, cursor or b"0", pattern))
            yield from keys

    def _keys_at(self, member: Member, ranges: Ranges, pattern: bytes | None) -> Iterator[bytes]:
        """At a quorum level, a partitioned node refuses to list its keys."""
        self.cluster.check_fallback(member, self.consistency)
        is_wanted = KeysIn(self.cluster.settings["hash"], self._hash_tag, [(first, last) for first, last in ranges])
        with self.cluster.open_client(member) as connection:
            connection.call("dyno_config:conn_consistency", self.consistency)
            yield from filter(is_wanted, RedisServer(connection).keys(0, pattern))

    def _page(self, database: int, cursor: bytes, pattern: bytes | None) -> tuple[bytes, list[bytes]]:
        self.cluster.check_fallback(self._member, self.consistency)
        return self._server.page(database, cursor, pattern)

    def fetch(self, database: int, keys: Sequence[bytes]) -> Batch:
        return self._retrying(lambda: self._server.fetch(database, keys, self.cluster.now_ms))

    def libraries(self) -> list[bytes]:
        return self._retrying(lambda: self._server.libraries())

    def load_libraries(self, codes: Iterable[bytes]) -> None:
        for code, error in libraries.load(self.call, list(codes)).items():
            self.tally.failed.add(f"function library {code.splitlines()[0][:100]!r}: {error}")


class MemcachedTarget(Target):
    """Writes at the cluster's configured consistency level: the protocol cannot choose another."""

    expiry_tolerance_ms = 3000  # memcached counts in seconds, each server by its own clock
    last_expiry_ms = EXPIRY_MOST * 1000
    keeps_flags = True

    def size_of(self, entry: RdbEntry) -> int:
        return len(entry.key) + len(values.decoded(entry.dump).content) + FLAGS_BYTES * bool(entry.flags)

    def renamed(self, entry: RdbEntry, name: bytes, expires_ms: int) -> RdbEntry:
        """The size limit includes the name, so a shorter name is padded, and a longer one shortens the value."""
        name = name.ljust(len(entry.key), b"_")
        content = values.decoded(entry.dump).content[len(name) - len(entry.key) :]
        dump = sealed(b"\0" + packed_string(content), version_of(entry.dump))
        return RdbEntry(entry.database, name, dump, expires_ms, entry.flags)

    def _greet(self, connection: Connection) -> None:
        self._server = Memcached(connection)

    def _encode(self, entry: RdbEntry, form: int) -> _Write:
        if not entry.dump:
            line, data = item_line(b"md", entry.key), b""
        else:
            kind, content = values.decoded(entry.dump)
            if kind != "string" or len(content) > self.largest_bytes:
                raise _Unwritable("memcached stores only strings, up to max_value_bytes")
            expiry_s = -(-entry.expires_ms // 1000)
            line, data = (
                item_line(b"ms", entry.key, b"%d F%d T%d" % (len(content), entry.flags, expiry_s)),
                content + b"\r\n",
            )
            if entry.expires_ms > self.last_expiry_ms:
                raise _Unwritable("memcached cannot store an expiry after 2038")
        if line is None:
            raise _Unwritable("its name is empty or too long for memcached")
        return _Write(entry, form, [line + data])

    def _send(self, writes: list[_Write]) -> None:
        self._link().send(b"".join(write.requests[0] for write in writes))

    def _errors(self, writes: list[_Write]) -> list[tuple[_Write, str, bool]]:
        lines = ((write, self._link().line().decode(errors="replace")) for write in writes)
        return [
            (write, line, line.startswith("SERVER_ERROR") and "too large" not in line)
            for write, line in lines
            if not line.startswith(("HD", "NF"))
        ]

    def _refused(self, write: _Write, error: str) -> list[_Write]:
        self.tally.failed.add_key(0, write.entry.key, error)
        return []

    def keys(self, database: int, pattern: bytes | None) -> Iterator[bytes]:
        """The client port cannot list keys, so the datastores do. Each evicts separately, so one rack is not enough."""
        members = self.cluster.members
        current = set(members) - doubts(self.cluster, members).keys() if len(members) > 1 else set()
        with KeySet() as keys:
            for member in current.union(self.listed_rack()):
                with self.cluster.open_datastore(member) as connection:
                    keys.update(filter(patterns.compiled(pattern or b"*").fullmatch, Memcached(connection).keys(0)))
            self._check_topology()
            yield from keys

    def listed_rack(self) -> list[Member]:
        """Return a rack that has all acknowledged writes. If none can show that, return the one that is written to."""
        members = self.cluster.neighbours()
        names = dict.fromkeys(member.rack for member in (self._member, *members))
        racks = [[member for member in members if member.rack == name] for name in names]
        return next((rack for rack in racks if len(racks) == 1 or not doubts(self.cluster, rack)), racks[0])

    def fetch(self, database: int, keys: Sequence[bytes]) -> Batch:
        return self._retrying(lambda: self._server.fetch(database, keys, self.cluster.now_ms))

    def load_libraries(self, codes: Iterable[bytes]) -> None:
        if list(codes):
            self._progress.note("function libraries are left out, because memcached has none")


def open_target(cluster: Cluster, consistency: str, progress: Progress) -> Target:
    return (MemcachedTarget if cluster.is_memcached else RedisTarget)(cluster, consistency, progress)


def without_expired(batch: Batch, tally: Tally, now_ms: int) -> Batch:
    alive = [entry for entry in batch if not 0 < entry.expires_ms <= now_ms]
    tally.expired += len(batch) - len(alive)
    return alive
