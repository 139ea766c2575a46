"""The table of changed keys of a log that may have been rebased; see rebase.py.

A rebase stands for unknown writes of any key. Other datacenters need those writes, so for them the table begins at the
rebase: its span starts there, and older rows have no marks. Those writes were never acknowledged, so the older rows
still order the writes of outboxes and hand-overs.
"""

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.replication.log.ports import Change, Changes

REBASE_KEY: Final = RESERVED + b"rebase"
"""Its row has the entry of the last rebase with several datacenters."""


class Span(NamedTuple):
    """The entries whose keys the table has."""

    after: int
    through: int


class RebasedChanges:
    """See ports.Changes."""

    def __init__(self, stored: Changes) -> None:
        self.stored = stored
        self._rebase = stored.get([REBASE_KEY]).get(REBASE_KEY, Change(0, 0)).seq

    @property
    def span(self) -> Span:
        after, through = self.stored.span
        return Span(min(max(after, self._rebase), through), through)

    @property
    def size_bytes(self) -> int:
        return self.stored.size_bytes

    def add(self, through: int, rows: Mapping[bytes, Change]) -> None:
        if self._rebase:  # an entry can mark a key without writing it
            rows = {key: row._replace(seq=max(row.seq, self._rebase)) for key, row in rows.items()}
        self.stored.add(through, rows)
        self._rebase = rows[REBASE_KEY].seq if REBASE_KEY in rows else self._rebase

    def reset(self, seq: int) -> None:
        self._rebase = 0
        self.stored.reset(seq)

    def get(self, keys: Iterable[bytes]) -> dict[bytes, Change]:
        return self._without_old_marks(self.stored.get(keys))

    def page(self, start: bytes, count: int) -> dict[bytes, Change]:
        return self._without_old_marks(self.stored.page(start, count))

    def _without_old_marks(self, rows: dict[bytes, Change]) -> dict[bytes, Change]:
        return rows | {key: row._replace(marks=b"") for key, row in rows.items() if row.seq < self._rebase}
