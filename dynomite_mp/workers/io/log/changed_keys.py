"""The table of changed keys of one shard: an SQLite file that exists only while the log has overflowed, or while
another replica or datacenter gets the changed keys.

The table is never synced, so it is deleted after a power failure or when a row fails its checksum. A replica that
would have needed it then gets a full sync. A full disk only refuses the new rows.

Invariant: a read finds every row that was added, or it finds the damage. SQLite has no checksums for the structure of
its pages, where one wrong bit hides rows. So each row names the following key, and thus proves that none is between.
"""

import errno
import logging
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path
from typing import Any, Final

from dynomite_mp.replication.log.checksums import checksum_of
from dynomite_mp.replication.log.ports import Change

log = logging.getLogger("dynomite_mp.io")

SCHEMA: Final = """
PRAGMA synchronous = OFF;
PRAGMA journal_mode = TRUNCATE;
CREATE TABLE IF NOT EXISTS changes (
    key BLOB PRIMARY KEY, following BLOB, seq INTEGER, timestamp INTEGER, marks BLOB,
    blind_origin INTEGER, earlier_us INTEGER, replaced_seq INTEGER, replaced_us INTEGER, quorum_seq INTEGER,
    source INTEGER, other_seq INTEGER, is_value INTEGER, changed_seq INTEGER, deadline_ms INTEGER, sum INTEGER
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS span (id INTEGER PRIMARY KEY, after INTEGER, through INTEGER, sum INTEGER);
"""
HEAD: Final = 0
"""The key of the first row. SQLite sorts a number before any bytes."""
SELECT: Final = f"SELECT key, following, {', '.join(Change._fields)}, sum FROM changes"
BEGIN: Final = "SAVEPOINT keys"  # outside a transaction, each SELECT would lock and check the file
STORE: Final = f"INSERT OR REPLACE INTO changes VALUES (?, ?, {'?, ' * len(Change._fields)}?)"
CACHED_ROWS: Final = 4096

Row = tuple[Any, ...]
"""The key, the following key or None, and the fields of a Change."""
KEY, FOLLOWING, CHANGE = range(3)


class ChangedKeysFile:
    """See replication.log.ports.Changes. `on_full` may free space, and returns whether it has."""

    def __init__(self, path: Path, *, has_crashed: bool, on_full: Callable[[OSError], bool] = lambda _: False) -> None:
        self._path = path
        self._on_full = on_full
        self._connection: sqlite3.Connection | None = None
        self._found: dict[bytes, Row] = {}  # since the last change; a key is read several times before it is added
        self.span = 0, 0
        if has_crashed:
            self.reset(0)
        elif path.exists():
            with self._checked():
                for _, after, through in map(_verified, self._open().execute("SELECT * FROM span")):
                    self.span = after, through

    @property
    def size_bytes(self) -> int:
        return self._path.stat().st_size if self._connection is not None else 0

    def _open(self) -> sqlite3.Connection:
        if self._connection is None:
            is_new = not self._path.exists()
            self._path.touch(0o600)
            self._connection = sqlite3.connect(self._path)
            self._connection.executescript(SCHEMA)
            if is_new:
                self._connection.execute(STORE, _summed(HEAD, None, *Change(0, 0)))
        return self._connection

    @contextmanager
    def _checked(self) -> Iterator[None]:
        try:
            yield
        except (sqlite3.Error, UnicodeDecodeError) as problem:  # SQLite's message can quote the damaged schema
            after, through = self.span
            if getattr(problem, "sqlite_errorcode", 0) == sqlite3.SQLITE_FULL:
                if after == through:  # a new file may be incomplete
                    self.reset(through)
                raise OSError(errno.ENOSPC, str(problem)) from problem
            self.reset(0)
            log.error("%s is damaged, and is deleted: %s", self._path, problem)

    def add(self, through: int, rows: Mapping[bytes, Change]) -> None:
        try:
            self._add(through, rows)
        except OSError as failure:
            if not self._on_full(failure):
                raise
            self._add(through, rows)

    def _add(self, through: int, rows: Mapping[bytes, Change]) -> None:
        after, _ = self.span
        with self._checked():
            with self._open() as connection:
                connection.execute(BEGIN)
                connection.executemany(STORE, [_summed(*row) for row in self._linked(rows)])
                self._found.clear()
                connection.execute("INSERT OR REPLACE INTO span VALUES (?, ?, ?, ?)", _summed(0, after, through))
            self.span = after, through

    def reset(self, seq: int) -> None:
        self.close()
        self.span = seq, seq
        for path in (self._path, self._path.with_name(f"{self._path.name}-journal")):
            path.unlink(missing_ok=True)

    def _linked(self, changes: Mapping[bytes, Change]) -> list[Row]:
        """Return the rows of these keys, and those that have a new following key."""
        rows: list[Row] = []
        for key in sorted(changes):
            if not rows or (rows[-1][FOLLOWING] is not None and rows[-1][FOLLOWING] <= key):
                rows.append(self._at_or_before(key))
            before, following, *fields = rows.pop()
            rows += [(before, key, *fields)] if before != key else ()
            rows.append((key, following, *changes[key]))
        return rows

    def get(self, keys: Iterable[bytes]) -> dict[bytes, Change]:
        if self._connection is not None:
            with self._checked(), self._connection as connection:
                connection.execute(BEGIN)
                return {key: Change(*row[CHANGE:]) for key in keys if (row := self._at_or_before(key))[KEY] == key}
        return {}

    def page(self, start: bytes, count: int) -> dict[bytes, Change]:
        if self._connection is not None:
            with self._checked():
                first = self._at_or_before(start)
                later = self._open().execute(f"{SELECT} WHERE key > ? ORDER BY key LIMIT ?", (start, count))
                rows = [first, *map(_verified, later)]
                is_cut = len(rows) <= count and rows[-1][FOLLOWING] is not None
                if is_cut or any(before[FOLLOWING] != row[KEY] for before, row in pairwise(rows)):
                    raise sqlite3.DatabaseError("a row is missing")
                return {row[KEY]: Change(*row[CHANGE:]) for row in rows[first[KEY] != start :][:count]}
        return {}

    def _at_or_before(self, key: bytes) -> Row:
        """Return the key's row, or the one that proves that it has none."""
        if key in self._found:
            return self._found[key]
        found = self._open().execute(f"{SELECT} WHERE key <= ? ORDER BY key DESC LIMIT 1", (key,))
        for row in map(_verified, found.fetchall()):
            if (row[KEY] == HEAD or row[KEY] <= key) and (row[FOLLOWING] is None or key < row[FOLLOWING]):
                if len(self._found) < CACHED_ROWS:
                    self._found[key] = row
                return row
        raise sqlite3.DatabaseError("a row is missing")

    def close(self) -> None:
        self._found.clear()
        if self._connection is not None:
            self._connection.close()
            self._connection = None


def _summed(*fields: Any) -> tuple[Any, ...]:
    return *fields, checksum_of(repr(fields).encode())


def _verified(row: tuple[Any, ...]) -> tuple[Any, ...]:
    if _summed(*row[:-1]) != row:
        raise sqlite3.DatabaseError("a row fails its checksum")
    return row[:-1]
