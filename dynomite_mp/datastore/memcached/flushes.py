"""Tells whether another client has flushed memcached, by comparing its statistic `cmd_flush` with the node's flushes.

A replica asks when its position is missing. After an eviction, or a flush that all replicas have got, it still has the
right items. After another client's flush it does not. A reset of the statistics may hide such a flush.
"""

import re
from collections.abc import Callable, Mapping
from typing import Final

from dynomite_mp.datastore.interface import Exchange, Job

STATISTIC: Final = re.compile(rb"STAT (\S+) (\S+)")


class Flushes:
    """The flushes during one connection. For `outside_log`, see StoreOptions.own_flushes."""

    def __init__(self, outside_log: Callable[[], int] | None) -> None:
        self._outside_log = outside_log
        self._expected = 0  # memcached's count, less the node's flushes outside the log
        self._count = self._sent_bytes = 0
        self._was_reset = False

    def begin(self) -> Job[None]:
        """Count from now on, because the connection is new."""
        if self._outside_log is not None:
            self.note_statistics((yield from statistics(b"stats\r\n")))
            self._expected, self._was_reset = self._count - self._outside_log(), False

    def note_own(self) -> None:
        self._expected += 1

    def note_statistics(self, told: Mapping[bytes, bytes]) -> None:
        count, sent_bytes = int(told.get(b"cmd_flush", 0)), int(told.get(b"bytes_written", 0))
        if count < self._count or sent_bytes < self._sent_bytes:  # after `stats reset`
            self._expected, self._was_reset = self._expected - self._count, True
        self._count, self._sent_bytes = count, sent_bytes

    def note_verified(self) -> None:
        """The position was verified after the last statistics, so their reset has hidden no flush."""
        self._was_reset = False

    def has_foreign(self) -> Job[bool]:
        if self._outside_log is None:
            return False
        self.note_statistics((yield from statistics(b"stats\r\n")))
        return self._count > self._expected + self._outside_log() or (self._was_reset and not self._count)


def statistics(command: bytes) -> Job[dict[bytes, bytes]]:
    (reply,) = yield Exchange(command, 1)
    return dict(STATISTIC.findall(reply))
