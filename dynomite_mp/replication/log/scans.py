"""Reads a long part of a leader's log in short steps, so that clients do not wait for it."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final

from dynomite_mp.protocol.log.entries import AT_ONE, KEYS, Entry
from dynomite_mp.replication.log.checkpointed_overwrites import BLIND_REPLY
from dynomite_mp.replication.log.entry_log import UNLIMITED, EntryLog

PAGES_AT_ONCE: Final = 2


@dataclass(slots=True)
class Scan:
    """The entries (since, seq] have been read."""

    since: int
    seq: int
    is_used: bool = True
    missed_through: int = 0
    """The last entry that was trimmed or damaged when the scan reached it."""
    known_us: int = UNLIMITED
    """No entry that the scan has missed was executed after this time."""

    def next_entries(self, log: EntryLog) -> Iterator[Entry]:
        """Yield a few more entries. They are more than one, so a reader gains on a log that grows by one meanwhile."""
        self.is_used = True
        for page in islice(log.pages(self.seq), PAGES_AT_ONCE):
            self._skip_to(page[0].seq - 1)
            if self.known_us == UNLIMITED:
                self.known_us = next(_execution_times(page), UNLIMITED)
            yield from page
            self.seq = page[-1].seq
        if log.first > log.last:
            self._skip_to(log.last)

    def _skip_to(self, seq: int) -> None:
        if seq > self.seq:
            self.missed_through, self.known_us = seq, UNLIMITED
        self.seq = seq


def _execution_times(page: Sequence[Entry]) -> Iterator[int]:
    """A merged write, a blind overwrite and a delayed flush keep their earlier times, so they do not count."""
    for entry in page:
        for _, _, timestamp, reply, writes, source in entry.operations:
            if timestamp and source <= AT_ONE and reply != BLIND_REPLY and writes and writes[0][KEYS]:
                yield timestamp
        if entry.clock:
            yield entry.clock
