"""Reads keys from a server one by one: SCAN and DUMP, or memcached's metadump and mg.

A key that does not exist is an entry with an empty payload.
"""

import itertools
import re
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple
from urllib.parse import unquote_to_bytes

from dynomite_mp.backup.connection import Connection, Unavailable, Words, is_error
from dynomite_mp.backup.rdb_file import Batch, is_reserved, packed_string, sealed, version_of
from dynomite_mp.datastore.memcached import delayed_flush
from dynomite_mp.errors import BackupError, Fate
from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.protocol.memcache import items
from dynomite_mp.protocol.redis.commands import command_of
from dynomite_mp.protocol.redis.refusals import fate
from dynomite_mp.protocol.redis.snapshot import RdbEntry

SCAN_KEYS: Final = 1000
FETCH_BYTES: Final = 2 << 20
OLDEST_RDB_VERSION: Final = 9
STREAMS_WITH_COUNTERS: Final = (19, 21)  # RDB types whose portable form omits only when a consumer was last active
NEWER_STREAMS: Final = {26: (8, 6), 27: (8, 8)}  # RDB types, and the first Redis that loads each
CRAWLER_TRIES, CRAWLER_WAIT_S = 240, 0.25  # memcached runs one crawl at a time
ITEM_KEY_BYTES: Final = 250
FLUSHES: Final = frozenset({b"flushall", b"flushdb", b"swapdb"})
DELETES: Final = frozenset({b"del", b"unlink", b"hdel"})
"""A source also sends these when a key or a field expires."""
REFUSED_WRITES: Final = frozenset({b"swapdb", b"migrate", b"restore-asking"})

Clock = Callable[[], int]
"""Gives the Unix time in ms, for a server that tells only a key's time to live."""


def is_temporary(error: object) -> bool:
    """Return whether the command may succeed if it is sent again."""
    bits = fate(f"-{error}\r\n".encode())
    return bool(bits & Fate.OPEN) and not bits & Fate.LARGE and not str(error).startswith("NOAUTH")


def _may_write(name: bytes) -> bool:
    """The command table has no access for the commands that a node refuses."""
    row = command_of(name.split(b"|"))
    return row is None or row.access not in ("none", "read") or name in REFUSED_WRITES


def fetched(fetch: Callable[[list[bytes]], Batch], keys: Iterable[bytes], most: int) -> Iterator[Batch]:
    """Fetch the keys in batches of about FETCH_BYTES. Each batch's size is estimated from the one before."""
    keys, count = iter(keys), min(8, most)
    while part := list(itertools.islice(keys, count)):
        batch = fetch(part)
        size_bytes = sum(len(entry.dump) for entry in batch)
        count = max(1, min(most, 4 * count, len(part) * FETCH_BYTES // (size_bytes + 1)))
        yield batch


class Activity(NamedTuple):
    """Counters that show a write even after another one has undone it. A counter that the server hides is None."""

    calls: dict[bytes, bytes] | None
    """Deletions are left out, because a replica runs them for expiries."""
    changes: tuple[str, str | None] | None
    """A call that changes nothing is no write, such as BRPOP of an empty queue."""

    def has_writes_since(self, before: "Activity") -> bool:
        return self.calls != before.calls and (self.changes is None or self.changes != before.changes)


class RedisServer:
    """A Redis, a Valkey, a disk engine, or the client port of a node."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        (reply,) = connection.pipeline([("PEXPIRETIME", "dynomite-mp")])
        self.has_exact_expiry = not (is_error(reply) and "unknown command" in str(reply))  # from Redis 7 on

    def ask(self, commands: Sequence[Words]) -> list[Any]:
        return self._checked(self.connection.pipeline(commands))

    def _checked(self, replies: list[Any]) -> list[Any]:
        if error := next(filter(is_error, replies), None):
            if str(error).startswith(("MOVED", "ASK ")):
                raise BackupError(f"slots are moving at {self.connection.name}", "import after the resharding ends")
            raise (Unavailable if is_temporary(error) else BackupError)(f"{self.connection.name} answers: {error}")
        return replies

    def info(self, section: str) -> dict[str, str]:
        (text,) = self.ask([("INFO", section)])
        return dict(re.findall(r"^([^#:\r\n]+):([^\r\n]*)", text.decode(errors="replace"), re.MULTILINE))

    def portable_stream_types(self) -> set[int]:
        """Return the RDB types of the streams that lose least if this server gets their portable form."""
        if not self.has_exact_expiry:
            return set()
        (text,) = self.connection.pipeline([("INFO", "server")])
        found = re.search(rb"redis_version:(\d+)\.(\d+)", text) if isinstance(text, bytes) else None
        unknown = (kind for kind, since in NEWER_STREAMS.items() if found and (int(found[1]), int(found[2])) < since)
        return {*STREAMS_WITH_COUNTERS, *unknown}

    def run_ids(self) -> set[str]:
        """Return the ids of this server and of its primary's stream, or nothing if INFO is refused."""
        replies = self.connection.pipeline([("INFO", "server"), ("INFO", "replication")])
        text = b"\n".join(reply for reply in replies if isinstance(reply, bytes)).decode(errors="replace")
        return set(re.findall(r"^(?:run_id|master_replid):(\w+)", text, re.MULTILINE))

    def label(self) -> str:
        """Return the server's name and version, such as `valkey 9.1.2`."""
        info = self.info("server")
        name = "valkey" if "valkey_version" in info else "redis"
        return f"{name} {info.get(name + '_version', '0.0.0')}"

    def sizes(self) -> dict[int, int]:
        """Return the number of keys by database."""
        rows = ((name, re.match(r"keys=(\d+)", text)) for name, text in self.info("keyspace").items())
        return {int(name[2:]): int(keys[1]) for name, keys in rows if keys and name[2:].isdigit()}

    def is_node(self) -> bool:
        (reply,) = self.connection.pipeline([("DYNO", "TOPOLOGY")])
        return not is_error(reply) or str(reply).startswith("NOPERM")

    def may_forbid_psync(self) -> bool:
        """Ask without starting a sync. A user who may not ask about rights is unlikely to have this one."""
        incomplete, user = self.connection.pipeline([("PSYNC",), ("ACL", "WHOAMI")])
        if "wrong number of arguments" not in str(incomplete):
            return True
        (reply,) = [user] if is_error(user) else self.connection.pipeline([("ACL", "DRYRUN", user, "PSYNC", "?", "-1")])
        return "permission" in str(reply)

    def counted_sizes(self, databases: Iterable[int]) -> dict[int, int]:
        """As `sizes`, but by DBSIZE. A node's INFO can leave out other nodes' keys without an error."""
        found = {}
        for database in databases:
            replies = self.connection.pipeline([("SELECT", database), ("DBSIZE",)])
            if "out of range" not in str(replies[0]) and (size := self._checked(replies)[1]):
                found[database] = size
        return found

    def offset(self) -> int:
        """Return how many bytes the replication stream has had."""
        return int(self.info("replication")["master_repl_offset"])

    def time_ms(self) -> int | None:
        """Return the server's time, or None if it does not tell it."""
        (reply,) = self.connection.pipeline([("TIME",)])
        if not is_error(reply):
            return int(reply[0]) * 1000 + int(reply[1]) // 1000
        return int(self.info("server").get("server_time_usec", 0)) // 1000 or None

    def libraries(self) -> list[bytes]:
        (listed,) = self.connection.pipeline([("FUNCTION", "LIST", "WITHCODE")])
        if is_error(listed) and "unknown command" in str(listed):
            return []
        return [dict(zip(row[::2], row[1::2], strict=True))[b"library_code"] for row in self._checked([listed])[0]]

    def rdb_version(self) -> int:
        (dump,) = self.connection.pipeline([("FUNCTION", "DUMP")])
        return OLDEST_RDB_VERSION if is_error(dump) else version_of(dump)

    def page(self, database: int, cursor: bytes, pattern: bytes | None = None) -> tuple[bytes, list[bytes]]:
        matching = () if pattern is None else ("MATCH", pattern)
        _, (cursor, keys) = self.ask([("SELECT", database), ("SCAN", cursor, "COUNT", SCAN_KEYS, *matching)])
        return cursor, [key for key in keys if not is_reserved(key)]

    def keys(self, database: int, pattern: bytes | None = None) -> Iterator[bytes]:
        """A key may come twice."""
        cursor = b""
        while cursor != b"0":
            cursor, keys = self.page(database, cursor or b"0", pattern)
            yield from keys

    def flush_counts(self) -> dict[bytes, bytes] | None:
        """Return how often each command that empties a database has run, or None if the server does not tell."""
        return self._call_counts(FLUSHES.__contains__)

    def write_counts(self) -> dict[bytes, bytes] | None:
        """Return how often each command that may write has run. At a primary, an expiry runs no command."""
        return self._call_counts(_may_write)

    def function_flush_counts(self) -> dict[bytes, bytes] | None:
        return self._call_counts(lambda name: name == b"function|flush")

    def activity(self) -> Activity:
        calls, info = self._call_counts(lambda name: _may_write(name) and name not in DELETES), self.info("persistence")
        changes = info.get("rdb_changes_since_last_save")
        return Activity(calls, (changes, info.get("rdb_last_save_time")) if changes else None)

    def _call_counts(self, is_wanted: Callable[[bytes], bool]) -> dict[bytes, bytes] | None:
        (text,) = self.connection.pipeline([("INFO", "commandstats")])
        if not (isinstance(text, bytes) and b"cmdstat_" in text):
            return None
        return {name: calls for name, calls in re.findall(rb"cmdstat_(\S+):calls=([1-9]\d*)", text) if is_wanted(name)}

    def entries_read(self, streams: Sequence[tuple[int, bytes]]) -> dict[tuple[int, bytes, bytes, bytes], int]:
        """Return `entries-read` by database, key, group and last delivered id. -1 means unknown, as in XGROUP SETID.

        A stream is left out if it is gone, or if the server does not tell that counter.
        """
        commands = [words for number, key in streams for words in (("SELECT", number), ("XINFO", "GROUPS", key))]
        found = {}
        for (number, key), rows in zip(streams, self.connection.pipeline(commands)[1::2], strict=True):
            if is_error(rows) and str(rows).startswith(("ERR no such key", "ERR unknown", "WRONGTYPE", "NOPERM")):
                continue
            for group in (dict(zip(row[::2], row[1::2], strict=True)) for row in self._checked([rows])[0]):
                if b"entries-read" in group:
                    read = group[b"entries-read"]
                    found[number, key, group[b"name"], group[b"last-delivered-id"]] = -1 if read is None else read
        return found

    def has_position(self) -> bool:
        """Return whether a node has stored the position of a replication log here. This may scan all keys."""
        cursor, keys = b"", list[bytes]()
        while cursor != b"0" and not keys:
            scan = "SCAN", cursor or b"0", "COUNT", SCAN_KEYS, "MATCH", RESERVED + b"*"
            _, (cursor, keys) = self.ask([("SELECT", 0), scan])
        return bool(keys)

    def fetch(self, database: int, keys: Sequence[bytes], clock: Clock) -> Batch:
        return self._entries(database, keys, self.ask([("SELECT", database), *self._reads(keys)])[1:], clock)

    def absent(self, database: int, keys: Sequence[bytes]) -> Batch:
        """Return an empty entry for each key that does not exist."""
        selected, *counts = self.connection.pipeline([("SELECT", database), *(("EXISTS", key) for key in keys)])
        found = [0] * len(keys) if is_error(selected) else self._checked(counts)  # it may have fewer databases
        return [RdbEntry(database, key, b"") for key, count in zip(keys, found, strict=True) if not count]

    def fetch_at_offsets(self, groups: Sequence[tuple[int, Sequence[bytes]]], clock: Clock) -> list[tuple[Batch, int]]:
        """Read each group of keys in one transaction, with the replication offset of that moment."""
        commands, ends = list[Words](), []
        for database, keys in groups:
            commands += [("SELECT", database), ("MULTI",), ("ROLE",), *self._reads(keys), ("EXEC",)]
            ends.append(len(commands) - 1)
        replies, found = self.ask(commands), []
        for (database, keys), end in zip(groups, ends, strict=True):
            role, *values = self._checked(replies[end])
            offset = role[1] if role[0] == b"master" else role[4]
            if offset < 0:
                raise Unavailable(f"{self.connection.name} is a replica that has lost its primary")
            found.append((self._entries(database, keys, values, clock), offset))
        return found

    def _reads(self, keys: Sequence[bytes]) -> list[Words]:
        expiry = b"PEXPIRETIME" if self.has_exact_expiry else b"PTTL"
        return [words for key in keys for words in ((expiry, key), (b"DUMP", key))]

    def _entries(self, database: int, keys: Sequence[bytes], replies: list[Any], clock: Clock) -> Batch:
        base_ms = 0 if self.has_exact_expiry else clock()
        return [
            RdbEntry(database, key, dump if dump and ms != -2 else b"", base_ms + ms if ms >= 0 else 0)
            for key, ms, dump in zip(keys, replies[::2], replies[1::2], strict=True)
        ]


def item_line(command: bytes, key: bytes, *words: bytes) -> bytes | None:
    """Return the line of a meta command, or None if memcached cannot have this key."""
    line = items.line_of(command, key, *words)
    return line if key and len(line.split(b" ", 2)[1].rstrip(b"\r\n")) <= ITEM_KEY_BYTES else None


class Memcached:
    """A memcached, or the client port of a node. An item is a string with flags."""

    has_exact_expiry = False

    def __init__(self, connection: Connection) -> None:
        self.connection = connection

    def _statistics(self) -> dict[bytes, bytes]:
        self.connection.send(b"stats\r\n")
        found = {}
        while (line := self.connection.line()).startswith(b"STAT "):
            name, _, found[name] = line[5:].partition(b" ")
        if line != b"END":
            raise BackupError(f"{self.connection.name} answers stats with {line[:200]!r}")
        return found

    def label(self) -> str:
        return f"memcached {self._statistics()[b'version'].decode(errors='replace')}"

    def sizes(self) -> dict[int, int]:
        return {0: int(self._statistics()[b"curr_items"])}

    def libraries(self) -> list[bytes]:
        return []

    def rdb_version(self) -> int:
        return OLDEST_RDB_VERSION

    def keys(self, _database: int) -> Iterator[bytes]:
        """The connection serves nothing else until the last key is read."""
        for _ in range(CRAWLER_TRIES):
            self.connection.send(b"lru_crawler metadump hash\r\n")
            if not (line := self.connection.line()).startswith((b"BUSY", b"ERROR locked")):
                break
            time.sleep(CRAWLER_WAIT_S)
        while line.startswith(b"key="):
            key = unquote_to_bytes(line[4:].partition(b" ")[0])
            if not is_reserved(key) and key != delayed_flush.KEY:  # it would flush the restored items
                yield key
            line = self.connection.line()
        if line != b"END":
            hint = "start it without -X and -o no_lru_crawler"
            raise BackupError(f"{self.connection.name} does not list its keys: {line[:200]!r}", hint)

    def fetch(self, database: int, keys: Sequence[bytes], clock: Clock) -> Batch:
        lines = [item_line(b"mg", key, b"v f t u") for key in keys]
        self.connection.send(b"".join(filter(None, lines)))
        found = ((key, self._item(clock) if line else None) for key, line in zip(keys, lines, strict=True))
        return [
            RdbEntry(database, key, sealed(b"\0" + packed_string(item.value), 9), item.expiry * 1000, item.flags)
            if item
            else RdbEntry(database, key, b"")
            for key, item in found
        ]

    def _item(self, clock: Clock) -> items.Item | None:
        line = self.connection.line()
        if line.startswith(b"EN"):
            return None
        if not line.startswith(b"VA "):
            raise Unavailable(f"{self.connection.name} answers mg with {line[:200]!r}")
        return items.item_in(line + b"\r\n" + self.connection.exactly(int(line.split()[1]) + 2), clock() // 1000)
