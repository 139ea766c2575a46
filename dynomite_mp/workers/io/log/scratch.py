"""The scratch file of a leader's merge history: an SQLite table of the writes of a long outage, by key.

It is only an index of the log. So it has no journal and no name, and its space is freed when it is closed.
Nothing is committed, so SQLite writes a page only when its cache is full.
"""

import errno
import sqlite3
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from dynomite_mp.replication.log.checksums import checksum_of, is_intact
from dynomite_mp.replication.log.ports import Note, NoteKind

SCHEMA: Final = """
PRAGMA synchronous = OFF;
PRAGMA secure_delete = OFF;
PRAGMA journal_mode = OFF;
PRAGMA locking_mode = EXCLUSIVE;
PRAGMA cache_size = -8192;
CREATE TABLE notes (key BLOB, kind INT, number INT, seq INT, clock INT, origin INT, sum INT, note BLOB);
CREATE INDEX by_key ON notes (key, kind, number);
CREATE INDEX by_origin ON notes (key, origin, seq) WHERE kind = 0 AND origin > 0;
"""
LATEST: Final = "SELECT number, kind, seq, clock, sum, note FROM notes WHERE key = ? ORDER BY kind DESC, number DESC"
LAST_WRITE: Final = """
SELECT sum, note FROM notes INDEXED BY by_origin
WHERE kind = 0 AND origin > 0 AND key = ? AND origin = ? AND seq > ? AND seq <= ? ORDER BY seq DESC, rowid DESC LIMIT 1
"""
PAGE: Final = "SELECT number, sum, note FROM notes WHERE key = ? AND kind = 0 AND number > ? ORDER BY number LIMIT ?"
OVERWRITTEN: Final = "DELETE FROM notes WHERE key = ? AND kind < 2 AND number < ? AND clock <= ?"
REPLACED: Final = "DELETE FROM notes WHERE key = ? AND kind = ? AND number < ?"


class ScratchFile:
    """See replication.log.ports.Scratch. Without a path, it is in memory."""

    def __init__(self, path: Path | None) -> None:
        self._count = 0
        with _as_os_error():
            if path is not None:
                path.unlink(missing_ok=True)
                path.touch(0o600)
            self._connection = sqlite3.connect(path or ":memory:")
            self._connection.executescript(SCHEMA)
        if path is not None:
            self._file = path.open("rb", buffering=0)
            path.unlink()

    def __del__(self) -> None:
        """The last descriptor frees the file's space. A thread closes that one, so that no client waits for it."""
        if hasattr(self, "_connection"):
            self._connection.close()
        if hasattr(self, "_file"):
            with suppress(RuntimeError):  # without a thread, the descriptor is closed with this object
                threading.Thread(target=self._file.close, name="free scratch", daemon=True).start()

    def add(self, notes: Sequence[Note]) -> None:
        numbered = list(enumerate(notes, self._count))
        rows = ((key, int(kind), at, *when, checksum_of(note), note) for at, (key, kind, *when, note) in numbered)
        self._count += len(notes)
        connection = self._connection
        with _as_os_error():
            connection.executemany("INSERT INTO notes VALUES (?, ?, ?, ?, ?, ?, ?, ?)", rows)
            lasts = {(key, int(kind)): (at, clock) for at, (key, kind, _, clock, _, _) in numbered if kind}.items()
            overwrite = NoteKind.OVERWRITE
            connection.executemany(OVERWRITTEN, ((key, *last) for (key, kind), last in lasts if kind == overwrite))
            connection.executemany(REPLACED, ((key, kind, at) for (key, kind), (at, _) in lasts if kind != overwrite))

    def get(self, key: bytes, since: int, most_bytes: int) -> tuple[list[bytes], tuple[int, int] | None]:
        rows, omitted = [], None
        with _as_os_error():
            for number, kind, seq, clock, checksum, note in self._connection.execute(LATEST, (key,)):
                if not kind and (seq <= since or (most_bytes := most_bytes - len(note)) < 0):
                    omitted = (seq, clock) if seq > since else None
                    break
                if seq > since:
                    rows.append((number, _checked(note, checksum)))
        return [note for _, note in sorted(rows)], omitted

    def last_write(self, key: bytes, origin: int, since: int, until: int) -> bytes | None:
        with _as_os_error():
            rows = self._connection.execute(LAST_WRITE, (key, origin, since, until))
            return next((_checked(note, checksum) for checksum, note in rows), None)

    def page(self, key: bytes, after: int, count: int) -> list[tuple[int, bytes]]:
        with _as_os_error():
            rows = self._connection.execute(PAGE, (key, after, count))
            return [(number, _checked(note, checksum)) for number, checksum, note in rows]


def _checked(note: bytes, checksum: int) -> bytes:
    if not is_intact(note, checksum):
        raise OSError(errno.EIO, "the scratch file of the merge history is damaged")
    return note


@contextmanager
def _as_os_error() -> Iterator[None]:
    try:
        yield
    except sqlite3.Error as problem:
        is_full = getattr(problem, "sqlite_errorcode", 0) == sqlite3.SQLITE_FULL
        raise OSError(errno.ENOSPC if is_full else errno.EIO, str(problem)) from problem
