"""Tells whether another client has flushed memcached, by comparing its statistic `cmd_flush` with the node's flushes.

A replica asks when its position is missing. After an eviction, or a flush that all replicas have got, it still has the
right items. After another client's flush it does not.
"""

import re
from collections.abc import Callable
from typing import Final

from dynomite_mp.datastore.interface import Exchange, Job

COUNT: Final = re.compile(rb"STAT cmd_flush (\d+)")


class Flushes:
    """The flushes during one connection. For `outside_log`, see StoreOptions.own_flushes."""

    def __init__(self, outside_log: Callable[[], int] | None) -> None:
        self._outside_log = outside_log
        self._expected = 0  # memcached's count, less the node's flushes outside the log
        self._count = 0

    def begin(self) -> Job[None]:
        """Count from now on, because the connection is new."""
        if self._outside_log is not None:
            self._count = yield from _read_count()
            self._expected = self._count - self._outside_log()

    def note_own(self) -> None:
        self._expected += 1

    def note_count(self, count: int) -> None:
        if count < self._count:  # after `stats reset`
            self._expected -= self._count
        self._count = count

    def has_foreign(self) -> Job[bool]:
        if self._outside_log is None:
            return False
        self.note_count((yield from _read_count()))
        return self._count > self._expected + self._outside_log()


def _read_count() -> Job[int]:
    (reply,) = yield Exchange(b"stats\r\n", 1)
    return int(found[1]) if (found := COUNT.search(reply)) else 0
