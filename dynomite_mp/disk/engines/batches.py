"""Changes in parts: a call into an engine may keep all other threads waiting, and needs memory for all it is given."""

from collections.abc import Iterator
from typing import Final

from dynomite_mp.disk.engines import Changes

ROWS_MOST: Final = 2000
BYTES_ENOUGH: Final = 1 << 20


def batches(changes: Changes) -> Iterator[Changes]:
    first = size = 0
    for end, (_, value) in enumerate(changes, 1):
        size += len(value) if value else 0
        if size >= BYTES_ENOUGH or end - first == ROWS_MOST or end == len(changes):
            yield changes[first:end]
            first, size = end, 0
