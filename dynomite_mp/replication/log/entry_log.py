"""A replica's log: its entries, and the term in which each was made.

Invariant (log matching): two logs that have an entry with the same term and sequence number are equal up to it.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from dynomite_mp.protocol.log.entries import START, Entry, Position, entry_of, pack, unpack
from dynomite_mp.replication.log.ports import Disk

Terms = list[tuple[int, int]]
"""Each term with its first sequence number, oldest first. They are kept longer than their entries."""

TERMS_KEPT: Final = 64
READ_BYTES: Final = 256 << 10


class EntryLog:
    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._records = disk.records("entries")
        self.last = self._records.last  # an attribute, because it is read dozens of times for each entry
        stored = disk.load("terms")
        self.terms: Terms = [(term, first) for term, first in (unpack(stored) if stored else ()) if first <= self.last]
        newest = self.read(self.last, 0)
        if self.last and (not self.terms or (newest and entry_of(newest[0]).term != self.term)):
            self.reset([], 0)  # the machine has failed, and only one of the two files is up to date

    @property
    def first(self) -> int:
        return self._records.first

    @property
    def term(self) -> int:
        return self.terms[-1][0] if self.terms else 0

    def term_at(self, seq: int) -> int:
        for term, first in reversed(self.terms):
            if first <= seq:
                return term
        return 0

    def position_at(self, seq: int) -> Position:
        """Of the last entry up to `seq` that an elected leader made. Entries of isolated leaders do not count."""
        for term, first in reversed(self.terms):
            if first <= seq:
                if term > 0:
                    return term, seq
                seq = first - 1
        return START

    def common(self, terms: Sequence[tuple[int, int]], last: int) -> int:
        """The last entry that this log shares with another."""
        theirs, ours = _ends(terms, last), _ends(self.terms, self.last)
        return next((min(end, theirs[term]) for term, end in reversed(ours.items()) if term in theirs), 0)

    def check_room(self) -> None:
        """Raises OSError unless the entries of another transaction can be appended."""
        self._records.append(())

    def append(self, entries: Sequence[Entry], packed: Sequence[bytes]) -> None:
        assert entries[0].seq == self.last + 1 and entries[-1].seq == self.last + len(entries)
        terms = self.terms
        for entry in entries:
            if not terms or entry.term != terms[-1][0]:
                terms = [*terms, (entry.term, entry.seq)]
        if terms is not self.terms:
            self._save(terms)
        self._records.append(packed)
        self.terms, self.last = terms, self._records.last

    def read(self, seq: int, size_bytes: int = READ_BYTES) -> list[bytes]:
        """Packed entries from `seq` on; none if the log no longer has that one."""
        return self._records.read(seq, size_bytes) if self.first <= seq <= self.last else []

    def pages(self, after: int) -> Iterator[list[Entry]]:
        """The entries behind `after` that the log still has, a few at a time."""
        while packed := self.read(max(after + 1, self.first)):
            page = [entry_of(one) for one in packed]
            after = page[-1].seq
            yield page

    def truncate(self, last: int) -> None:
        self._cut(self._records.truncate, last)
        self.terms = [(term, first) for term, first in self.terms if first <= last]
        self._save(self.terms)

    def reset(self, terms: Sequence[tuple[int, int]], last: int) -> None:
        """Drops all entries and continues behind `last`."""
        self._cut(self._records.reset, 0)
        self.terms = [(term, first) for term, first in terms if first <= last]
        self._save(self.terms)
        self._cut(self._records.reset, last)

    def _cut(self, action: Callable[[int], None], last: int) -> None:
        try:
            action(last)
        finally:  # it may have failed half-way
            self.last = self._records.last

    def trim(self, keep_from: int, least_bytes: int, most_bytes: int) -> None:
        self._records.trim(keep_from, least_bytes, most_bytes)
        terms = self.terms
        while len(terms) > TERMS_KEPT and terms[1][1] < self.first and any(term > 0 for term, _ in terms[1:]):
            del terms[0]

    def _save(self, terms: Terms) -> None:
        self._disk.save("terms", pack(terms), sync=False)


def _ends(terms: Sequence[tuple[int, int]], last: int) -> dict[int, int]:
    ends = [*(first - 1 for _, first in terms[1:]), last]
    return {term: end for (term, _), end in zip(terms, ends, strict=False)}
