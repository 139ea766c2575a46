"""Gives a backup the keys of one checkpoint, while clients go on writing.

    writer's thread    keep the old values of the rows --> change those rows in the engine
    server's thread    read the engine --> replace the rows that were kept

Invariant: a row is kept before the engine changes it, so a reader that asks the engine first misses no change.
"""

import itertools
import sqlite3
import tempfile
import threading
import time
from collections.abc import Iterable, Sequence
from typing import Final

from dynomite_mp.disk import free_space, layout
from dynomite_mp.disk.data_set import DataSet
from dynomite_mp.disk.hash_records import as_whole
from dynomite_mp.disk.layout import Record, State
from dynomite_mp.disk.records import Records

PAGE_BYTES: Final = 2 << 20
PAGE_S: Final = 0.01  # clients wait meanwhile, and each large hash needs further reads
KEPT_AT_ONCE: Final = 512

Listed = list[int | bytes]
"""A database, a key, its expiry, whether it is a string, and that string or a DUMP payload."""


class Snapshot:
    """It is that of the next checkpoint. A failure ends only the snapshot."""

    def __init__(self, data: DataSet) -> None:
        self._data, self._lock = data, threading.Lock()
        self._segment, self._began_ms = data.state.segment + 1, data.records.now_ms
        self._spaces: list[int] = []
        self._position, self._count = b"", 1  # the next row, and how many fit a page
        self._listed: dict[bytes, bytes] = {}  # the rows of the current page
        self.failure = ""
        with tempfile.NamedTemporaryFile(prefix="snapshot.", dir=data.options.directory) as file:
            self._kept = sqlite3.connect(file.name, isolation_level=None, check_same_thread=False)
            self._kept.executescript(
                "PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; PRAGMA locking_mode = EXCLUSIVE;"
                "CREATE TABLE kept (name BLOB PRIMARY KEY, value BLOB); BEGIN"
            )

    @property
    def has_begun(self) -> bool:
        return bool(self._spaces)

    def end(self, why: str) -> None:
        with self._lock:
            self.failure = self.failure or why
            self._kept.close()

    # ---- for the writer

    def note_checkpoint(self, state: State) -> None:
        if not self._spaces and state.segment >= self._segment:
            self._spaces = state.spaces

    def keep(self, rows: Iterable[bytes]) -> None:
        """Call this before the engine changes these rows."""
        unread = (row for row in rows if row >= self._position and layout.space_of(row) & ~layout.PARTS in self._spaces)
        count = 1
        while self.has_begun and not self.failure and (some := list(itertools.islice(unread, count))):
            values = self._data.engine.get(some)
            size_bytes = sum(len(value or b"") for value in values)
            count = max(1, min(2 * count, KEPT_AT_ONCE, count * PAGE_BYTES // (size_bytes + 1)))
            if shortage := free_space.shortage(self._data.options.directory, size_bytes):
                self.end(shortage)
            for pair in zip(some, values, strict=True):
                self._ask("INSERT OR IGNORE INTO kept VALUES (?, ?)", *pair)

    def _ask(self, statement: str, *values: object) -> list[tuple[bytes, bytes | None]]:
        try:
            with self._lock:
                return [] if self.failure else self._kept.execute(statement, values).fetchall()
        except (sqlite3.Error, OverflowError) as problem:
            self.end(f"the old values cannot be kept in {self._data.options.directory}: {problem}")
            return []

    # ---- for the server

    def get(self, rows: Sequence[bytes]) -> list[bytes | None]:
        """See engines.Rows."""
        if all(row in self._listed for row in rows):
            return [self._listed[row] for row in rows]
        found = dict(zip(rows, self._data.engine.get(rows), strict=True))
        for row in rows:
            found.update(self._ask("SELECT * FROM kept WHERE name = ?", row))
        return [found[row] for row in rows]

    def page(self, most: int) -> list[Listed] | None:
        """Return the next keys, which may be none; and None at the end. They count only if there is no `failure`."""
        space = min((one for one in self._spaces if one >= layout.space_of(self._position)), default=0)
        if not space:
            return None
        records, database = Records(self, self._data.state.seed), self._spaces.index(space)
        records.note_large = self._data.loans.large_values.note
        rows, following = self._rows_in(space, min(most, self._count))
        page, size_bytes, self._listed, until_s = list[Listed](), 0, dict(rows), time.monotonic() + PAGE_S
        self._count = min(2 * self._count, most)
        for row, stored in rows:
            if page and (size_bytes > PAGE_BYTES or time.monotonic() > until_s):
                following, self._count = row, len(page)
                break
            if not 0 < layout.HEAD.unpack_from(stored)[1] <= self._began_ms:
                kind, expires_ms, key, value = Record.of(as_whole(records, row, stored))
                is_string, size_bytes = kind == layout.STRING, size_bytes + len(value)
                value = value if is_string else self._data.versions.fitted(value)
                page.append([database, key, expires_ms, int(is_string), value])
        self._position, self._listed = following, {}
        return page

    def _rows_in(self, space: int, count: int) -> tuple[list[tuple[bytes, bytes]], bytes]:
        """Return the next rows of a space, and the position behind them."""
        start, end = max(self._position, layout.space_row(space)), layout.space_row(space + 1)
        current = self._data.engine.after(start, count)
        end = min(end, current[-1][0] + b"\0") if len(current) == count else end
        kept = self._ask("SELECT * FROM kept WHERE name >= ? AND name < ? ORDER BY name LIMIT ?", start, end, count)
        end = kept[-1][0] + b"\0" if len(kept) == count else end
        rows = sorted(dict([*current, *kept]).items())
        return [(row, value) for row, value in rows if value is not None and row < end], end
