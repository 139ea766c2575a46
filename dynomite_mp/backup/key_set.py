"""A set of key names in a temporary file, so that memory does not grow with the number of keys."""

import sqlite3
from collections.abc import Iterable, Iterator
from typing import Self


class KeySet:
    def __init__(self) -> None:
        self._table = sqlite3.connect("")  # SQLite removes the file by itself, even after a crash
        self._table.execute("CREATE TABLE keys (name BLOB UNIQUE)")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self._table.close()

    def add(self, key: bytes) -> bool:
        """Return whether the key is new."""
        return self._table.execute("INSERT OR IGNORE INTO keys VALUES (?)", (key,)).rowcount > 0

    def update(self, keys: Iterable[bytes]) -> None:
        self._table.executemany("INSERT OR IGNORE INTO keys VALUES (?)", ((key,) for key in keys))

    def __contains__(self, key: bytes) -> bool:
        return self._table.execute("SELECT 1 FROM keys WHERE name = ?", (key,)).fetchone() is not None

    def __iter__(self) -> Iterator[bytes]:
        """Yield the keys in the order in which they were added."""
        return (key for (key,) in self._table.execute("SELECT name FROM keys ORDER BY rowid"))
