"""Splits changes into batches. A call into an engine may block all other threads, and needs memory for all its rows."""

from collections.abc import Iterator
from typing import Final

from dynomite_mp.disk.engines import Changes

ROWS_MOST: Final = 2000
BYTES_ENOUGH: Final = 1 << 20


def batches(changes: Changes, rows_most: int = ROWS_MOST) -> Iterator[list[tuple[bytes, bytes | None]]]:
    part, size = [], 0
    for change in changes:
        part.append(change)
        size += len(change[1] or b"")
        if size >= BYTES_ENOUGH or len(part) == rows_most:
            yield part
            part, size = [], 0
    if part:
        yield part
