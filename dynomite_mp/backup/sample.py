"""A few of the first keys that a transfer has written. If they are gone at its end, so may be any of the others."""

import heapq
import itertools
import math
from collections.abc import Iterator
from typing import Final

from dynomite_mp.backup.rdb_file import Batch

SAMPLED_KEYS: Final = 16


def most_lasting(batch: Batch, count: int = SAMPLED_KEYS) -> Batch:
    return heapq.nlargest(count, batch, lambda entry: entry.expires_ms or math.inf)


class Sample:
    """Has a group of keys for each file and database, because FLUSHDB or the loss of one node spares the others."""

    def __init__(self) -> None:
        self._groups: dict[tuple[str, int], dict[bytes, float]] = {}  # the expiry of each key

    def add(self, file: str, batch: Batch, now_ms: int) -> None:
        """Fill the groups, and replace their keys that have expired."""
        for database, entries in itertools.groupby(batch, lambda entry: entry.database):
            group = {key: ms for key, ms in self._groups.get((file, database), {}).items() if ms > now_ms}
            if len(group) < SAMPLED_KEYS:
                added = most_lasting([one for one in entries if one.dump], SAMPLED_KEYS - len(group))
                group |= {entry.key: entry.expires_ms or math.inf for entry in added}
            self._groups[file, database] = group

    def groups(self, unix_ms: int) -> Iterator[tuple[int, list[bytes]]]:
        """Yield the database of each group, and its keys that should exist at this time."""
        for (_, database), group in self._groups.items():
            if keys := [key for key, ms in group.items() if ms > unix_ms]:
                yield database, keys
