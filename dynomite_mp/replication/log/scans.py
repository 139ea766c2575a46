"""Reads a long part of a leader's log in short steps, so that clients do not wait for it."""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Final

from dynomite_mp.protocol.log.entries import Entry
from dynomite_mp.replication.log.entry_log import EntryLog

PAGES_AT_ONCE: Final = 2


@dataclass(slots=True)
class Scan:
    """The entries (since, seq] have been read."""

    since: int
    seq: int
    is_used: bool = True

    def next_entries(self, log: EntryLog) -> Iterator[Entry]:
        """Yield a few more entries. They are more than one, so a reader gains on a log that grows by one meanwhile."""
        self.is_used = True
        for page in islice(log.pages(self.seq), PAGES_AT_ONCE):
            yield from page
            self.seq = page[-1].seq
        if log.first > log.last:
            self.seq = log.last
