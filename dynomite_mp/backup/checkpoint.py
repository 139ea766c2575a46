"""How far a restore or an import has come, on disk, so that the same command can resume it.

Invariants: what `save` stores survives a loss of power, all of it or none. One process at a time has a checkpoint.
"""

import fcntl
import hashlib
import os
import shutil
import sqlite3
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, Final, Self

import msgpack  # type: ignore[import-untyped]

from dynomite_mp.errors import BackupError

ALL: Final = "all"

Name = tuple[int, bytes]
"""A database and a key."""


def default_work_dir() -> Path:
    return Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local/state") / "dynomite-mp" / "transfers"


def _digest(value: object) -> str:
    return hashlib.sha256(repr(value).encode()).hexdigest()[:16]


def _lock(directory: Path) -> int | None:
    """Return the descriptor that holds the lock, or None if the directory is locked already."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(descriptor)
        return None
    return descriptor


class Checkpoint:
    """`cluster` and `database` name the target. `identity` names the source, and the options that select keys."""

    def __init__(self, work_dir: Path, cluster: str, database: int | None, identity: tuple[object, ...]) -> None:
        self._cluster, self._database = _digest(cluster), ALL if database is None else str(database)
        self.directory = work_dir / f"{self._cluster}-{self._database}-{_digest(identity)}"
        self.directory.mkdir(0o700, parents=True, exist_ok=True)
        if (lock := _lock(self.directory)) is None:
            raise BackupError("another process is running this transfer", "stop it, or use --verify-only")
        self._lock = lock
        self._open()

    def _open(self) -> None:
        self._tables = sqlite3.connect(self.directory / "checkpoint.sqlite")
        self._tables.executescript("""
            PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL;
            CREATE TABLE IF NOT EXISTS state (name TEXT PRIMARY KEY, value BLOB);
            CREATE TABLE IF NOT EXISTS copied (source TEXT, offset INTEGER, database INTEGER, key BLOB);
            CREATE TABLE IF NOT EXISTS imported (database INTEGER, key BLOB, PRIMARY KEY (database, key)) WITHOUT ROWID;
            CREATE TABLE IF NOT EXISTS scanned
                (database INTEGER, key BLOB, digest INTEGER, PRIMARY KEY (database, key)) WITHOUT ROWID;
            CREATE INDEX IF NOT EXISTS copied_by_offset ON copied (source, offset);
        """)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_error: object) -> None:
        """Keep the checkpoint only if the transfer was interrupted after it had begun to write."""
        self.close(is_kept=kind is not None and self.has_begun)

    def close(self, *, is_kept: bool) -> None:
        self._tables.close()
        if not is_kept:
            shutil.rmtree(self.directory)
        os.close(self._lock)

    @property
    def has_begun(self) -> bool:
        return bool(self.get("has_begun"))

    def reset(self) -> None:
        self._tables.close()
        for path in sorted(self.directory.iterdir(), key=Path.is_dir):  # the database first
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        self._open()

    def discard_others(self) -> None:
        """Remove the checkpoints of interrupted transfers into the same databases."""
        for other in self.directory.parent.glob(f"{self._cluster}-*-*"):
            database = other.name.split("-")[1]
            if (database == self._database or ALL in (database, self._database)) and (lock := _lock(other)) is not None:
                shutil.rmtree(other)
                os.close(lock)

    def get(self, name: str) -> Any:
        row = self._tables.execute("SELECT value FROM state WHERE name = ?", (name,)).fetchone()
        return msgpack.unpackb(row[0]) if row else None

    def save(self, name: str, value: object) -> None:
        """Store a value, together with the changes that `add_copied` and `drop_copied` have made."""
        with self._tables:
            self._tables.execute("INSERT OR REPLACE INTO state VALUES (?, ?)", (name, msgpack.packb(value)))

    # ---- keys that an import with --merge has overwritten, or is about to

    def add_imported(self, names: Iterable[Name]) -> None:
        with self._tables:
            self._tables.executemany("INSERT OR IGNORE INTO imported VALUES (?, ?)", names)

    def is_imported(self, name: Name) -> bool:
        return bool(self._tables.execute("SELECT 1 FROM imported WHERE database = ? AND key = ?", name).fetchone())

    # ---- keys that an import by scans has found, with the digests of the values that it has copied

    def scanned(self, database: int) -> Iterator[bytes]:
        return (key for (key,) in self._tables.execute("SELECT key FROM scanned WHERE database = ?", (database,)))

    def digest_of(self, name: Name) -> int | None:
        row = self._tables.execute("SELECT digest FROM scanned WHERE database = ? AND key = ?", name).fetchone()
        return row[0] if row else None

    def set_digest(self, name: Name, digest: int | None) -> None:
        """None forgets the key. Nothing is committed, because such an import does not resume."""
        if digest is None:
            self._tables.execute("DELETE FROM scanned WHERE database = ? AND key = ?", name)
        else:
            self._tables.execute("INSERT OR REPLACE INTO scanned VALUES (?, ?, ?)", (*name, digest))

    # ---- keys that an import has read at a later offset than it has applied

    def copied(self, source: str) -> dict[Name, int]:
        rows = self._tables.execute("SELECT * FROM copied WHERE source = ? ORDER BY offset", (source,))
        return {(database, key): offset for _, offset, database, key in rows}

    def add_copied(self, source: str, offset: int, names: Iterable[Name]) -> None:
        self._tables.executemany("INSERT INTO copied VALUES (?, ?, ?, ?)", ((source, offset, *name) for name in names))

    def drop_copied(self, source: str, offset: int) -> None:
        self._tables.execute("DELETE FROM copied WHERE source = ? AND offset <= ?", (source, offset))
