"""The table of changed keys of one shard: an SQLite file that exists only while the log has overflowed, or while
another replica or datacenter gets the changed keys.

The table only saves work. So it is never synced, and it is deleted after a power failure or when a row fails its
checksum. A replica that would have needed it then gets a full sync.
"""

import errno
import logging
import sqlite3
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from dynomite_mp.replication.log.checksums import checksum_of
from dynomite_mp.replication.log.ports import Change

log = logging.getLogger("dynomite_mp.io")

SCHEMA: Final = """
PRAGMA synchronous = OFF;
PRAGMA journal_mode = TRUNCATE;
CREATE TABLE IF NOT EXISTS changes (
    key BLOB PRIMARY KEY, seq INTEGER, timestamp INTEGER, marks BLOB, sum INTEGER
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS span (id INTEGER PRIMARY KEY, after INTEGER, through INTEGER, sum INTEGER);
"""


class ChangedKeysFile:
    """See replication.log.ports.Changes."""

    def __init__(self, path: Path, *, has_crashed: bool) -> None:
        self._path = path
        self._connection: sqlite3.Connection | None = None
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
            self._path.touch(0o600)
            self._connection = sqlite3.connect(self._path)
            self._connection.executescript(SCHEMA)
        return self._connection

    @contextmanager
    def _checked(self) -> Iterator[None]:
        try:
            yield
        except sqlite3.Error as problem:
            self.reset(0)
            if getattr(problem, "sqlite_errorcode", 0) == sqlite3.SQLITE_FULL:
                raise OSError(errno.ENOSPC, str(problem)) from problem
            log.error("%s is damaged, and is deleted: %s", self._path, problem)

    def add(self, through: int, rows: Mapping[bytes, Change]) -> None:
        with self._checked(), self._open() as connection:
            summed = (_summed(key, *change) for key, change in rows.items())
            connection.executemany("INSERT OR REPLACE INTO changes VALUES (?, ?, ?, ?, ?)", summed)
            connection.execute("INSERT OR REPLACE INTO span VALUES (?, ?, ?, ?)", _summed(0, self.span[0], through))
            self.span = self.span[0], through

    def reset(self, seq: int) -> None:
        self.close()
        self.span = seq, seq
        for path in (self._path, self._path.with_name(f"{self._path.name}-journal")):
            path.unlink(missing_ok=True)

    def get(self, keys: Iterable[bytes]) -> dict[bytes, Change]:
        return self._select("SELECT * FROM changes WHERE key = ?", [(key,) for key in keys])

    def page(self, start: bytes, count: int) -> dict[bytes, Change]:
        return self._select("SELECT * FROM changes WHERE key >= ? ORDER BY key LIMIT ?", [(start, count)])

    def _select(self, query: str, arguments: Iterable[tuple[Any, ...]]) -> dict[bytes, Change]:
        found = {}
        if self._connection is not None:
            with self._checked():
                rows = (_verified(row) for own in arguments for row in self._open().execute(query, own))
                found = {key: Change(*fields) for key, *fields in rows}
        return found

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None


def _summed(*fields: Any) -> tuple[Any, ...]:
    return *fields, checksum_of(repr(fields).encode())


def _verified(row: tuple[Any, ...]) -> tuple[Any, ...]:
    if _summed(*row[:-1]) != row:
        raise sqlite3.DatabaseError("a row fails its checksum")
    return row[:-1]
