"""The engine as the store uses it: a read returns what was written, or raises layout.Damaged.

An engine that has its own checksums only gets its errors translated. Any other stores each value behind a head:

    0xff | CRC-32 of the row (4) | CRC-32 of the value (4) | value

A damaged row would make a key look absent. So a read that finds nothing checks the two rows beside that place,
one of which is the damaged row.

Formats 1 and 2 have no heads. Their values begin with a kind, which no flipped bit makes of 0xff. They are accepted
until `add_checksums` has reached the last row. The state has no head either, because an earlier release must be able to
read its format. It has a checksum of its own.
"""

import contextlib
import importlib
import struct
from collections.abc import Iterator, Sequence
from typing import Final, cast
from zlib import crc32

from dynomite_mp.datastore.engines import ENGINES, DiskOptions
from dynomite_mp.disk import free_space, layout
from dynomite_mp.disk.engines import Changes, Engine, EngineWithoutChecksums
from dynomite_mp.disk.engines.batches import BYTES_ENOUGH, ROWS_MOST
from dynomite_mp.disk.layout import STATE_ROW, Damaged, space_of, space_row

MARK: Final = 0xFF
HEAD: Final = struct.Struct("<BII")
HEAD_BYTES: Final = HEAD.size
LISTED_AT_ONCE: Final = 256
CHECKED_AT_ONCE: Final = 64


class CheckedEngine:
    """See engines.Engine."""

    def __init__(self, options: DiskOptions) -> None:
        self._kind = ENGINES[options.engine]
        self._next_row, self._next_count = b"\0", 1  # of `add_checksums`
        self.accepts_old_values = True
        with self._translating():
            self._engine: Engine = importlib.import_module(self._kind.module).Opened(options)

    @contextlib.contextmanager
    def _translating(self) -> Iterator[None]:
        try:
            yield
        except Exception as problem:  # each engine has its own errors
            self._raise_if_damage(problem)
            raise

    def _raise_if_damage(self, problem: Exception) -> None:
        said = f"{type(problem).__name__}: {problem}"
        if any(sign in said for sign in self._kind.signs_of_damage) and not free_space.is_disk_full(problem):
            raise Damaged(" ".join(str(problem).split())) from problem

    def get(self, rows: Sequence[bytes]) -> Sequence[bytes | None]:
        try:  # a context manager would cost more than the read
            found = self._engine.get(rows)
            if self._kind.has_checksums:
                return found
            if None in found:
                self._check_absent([row for row, stored in zip(rows, found, strict=True) if stored is None])
        except Exception as problem:
            self._raise_if_damage(problem)
            raise
        value_in = self._value_in
        return [None if stored is None else value_in(row, stored) for row, stored in zip(rows, found, strict=True)]

    def after(self, position: bytes, count: int) -> list[tuple[bytes, bytes]]:
        with self._translating():
            found = self._engine.after(position, count)
        return found if self._kind.has_checksums else [(row, self._value_in(row, stored)) for row, stored in found]

    def in_spaces(self, first: int, end: int) -> Iterator[tuple[bytes, bytes]]:
        """Yield the rows of the spaces from `first` to just before `end`, with their values."""
        position = space_row(first)
        while rows := [one for one in self.after(position, LISTED_AT_ONCE) if space_of(one[0]) < end]:
            yield from rows
            position = rows[-1][0] + b"\0"

    def write(self, changes: Changes) -> None:
        with self._translating():
            self._engine.write(changes if self._kind.has_checksums else map(_with_head, changes))

    def add_checksums(self) -> bool:
        """Convert the next few values of an earlier format, and return whether none is left. No `write` may run."""
        if self._kind.has_checksums:
            return True
        with self._translating():
            found = self._engine.after(self._next_row, count := self._next_count)
        self.write([(row, stored) for row, stored in found if self._is_old(row, stored)])
        if len(found) < count:
            return True
        is_small = sum(len(stored) for _, stored in found) < BYTES_ENOUGH
        self._next_row = found[-1][0] + b"\0"
        self._next_count = min(2 * count, ROWS_MOST) if is_small else max(count // 2, 1)
        return False

    def damaged_rows(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield the rows whose checksums are wrong, with their values. An engine's own checksums name no rows."""
        position = b"\0"
        while not self._kind.has_checksums:
            with self._translating():
                found = self._engine.after(position, CHECKED_AT_ONCE)
            if not found:
                return
            intact = []
            for row, stored in found:
                try:
                    self._value_in(row, stored)
                    intact.append(row)
                except Damaged:
                    yield row, stored[HEAD_BYTES:]
            position = max(position, (intact or found[-1][:1])[-1]) + b"\0"  # a damaged row may be out of order

    def compact(self) -> None:
        with self._translating():
            self._engine.compact()

    def check(self) -> None:
        self._engine.check()

    def reopen(self) -> None:
        with self._translating():
            self._engine.reopen()

    def close(self) -> None:
        self._engine.close()

    def _value_in(self, row: bytes, stored: bytes) -> bytes:
        value = stored[HEAD_BYTES:]
        if stored[:HEAD_BYTES] == HEAD.pack(MARK, crc32(row), crc32(value)):
            return value
        if row == STATE_ROW or self._is_old(row, stored):
            return stored
        raise Damaged(f"the row {row.hex()} has a wrong checksum")

    def _check_absent(self, rows: Sequence[bytes]) -> None:
        for row, head in cast(EngineWithoutChecksums, self._engine).beside(rows, HEAD_BYTES):
            is_intact = len(head) == HEAD_BYTES and HEAD.unpack(head)[:2] == (MARK, crc32(row))
            if not (is_intact or row == STATE_ROW or self._is_old(row, head)):
                raise Damaged(f"the row {row.hex()} has a wrong checksum")

    def _is_old(self, row: bytes, stored: bytes) -> bool:
        if not self.accepts_old_values or row == STATE_ROW:
            return False
        return len(stored) == 8 if row == layout.BEGUN_ROW else not stored or stored[0] <= layout.PART


def _with_head(change: tuple[bytes, bytes | None]) -> tuple[bytes, bytes | None]:
    row, value = change
    return change if value is None or row == STATE_ROW else (row, HEAD.pack(MARK, crc32(row), crc32(value)) + value)
