"""Finds the flushes in the part of a source's replication stream that an import has not applied yet."""

from collections.abc import Callable
from typing import Final

import hiredis

from dynomite_mp.protocol.redis.request_writer import request_of

READ_BYTES: Final = 256 * 1024


class Flushes:
    """`read(offset, most)` returns bytes of the stream. SWAPDB counts as a flush of all databases."""

    def __init__(self, read: Callable[[int, int], bytes]) -> None:
        self._read = read
        self._offset = self._database = 0
        self._ends: dict[int | None, int] = {}  # the offset after the last flush of a database; None: of all

    @property
    def end(self) -> int:
        """The offset after the last flush that was found."""
        return max(self._ends.values(), default=0)

    def end_in(self, database: int) -> int:
        return max(self._ends.get(database, 0), self._ends.get(None, 0))

    def search(self, start: int, database: int, end: int) -> None:
        """`database` is the one that is selected at `start`. What an earlier search has covered is skipped."""
        if self._offset <= start:
            self._offset, self._database = start, database
        parser, at = hiredis.Reader(), self._offset
        while at < end and (data := self._read(at, min(READ_BYTES, end - at))):
            at += len(data)
            parser.feed(data)
            while (words := parser.gets()) is not False:
                self._offset += len(request_of(tuple(words)))
                if (name := words[0].lower()) == b"select":
                    self._database = int(words[1])
                elif name in (b"flushall", b"flushdb", b"swapdb"):
                    self._ends[self._database if name == b"flushdb" else None] = self._offset
