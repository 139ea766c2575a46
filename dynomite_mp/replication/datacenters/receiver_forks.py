"""Finds a fork in the log of a third datacenter that can no longer find it, because it is lost or restored again.

Two receivers then have different histories of that origin. In one history, numbers and clocks rise together. So the
receiver of the new history has merged an entry that is later than the other one's last entry, but is not behind it.
See rollbacks.py for what follows.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping
from functools import partial

from dynomite_mp.protocol.log.entries import FROM_REMOTE, Entry, entry_of
from dynomite_mp.replication.datacenters.marks import Seen
from dynomite_mp.replication.datacenters.origins import Slot, slot
from dynomite_mp.replication.datacenters.positions import SEQ_MASK
from dynomite_mp.replication.log.entry_log import EntryLog


class ReceiverForks:
    def __init__(self, log: EntryLog) -> None:
        self._log = log
        self._compared: dict[tuple[int, int], tuple[int, int]] = {}  # by place and origin: both positions

    def find(self, place: int, theirs: Mapping[int, int], gone: Seen) -> Seen:
        """Return the forks that the origins of that shard reveal. `gone`: see CatchUp.orphaned."""
        found = {}
        for origin, mine in gone.items():
            number, clock = theirs.get(slot(Slot.NUMBER, origin), 0), theirs.get(slot(Slot.CLOCK, origin), 0)
            if not (number and clock) or self._compared.get((place, origin)) == (number, mine):
                continue
            self._compared[place, origin] = number, mine
            later = (one for one, at in self._merged_near(origin, number) if at > clock)
            if any(one <= number or one & SEQ_MASK <= number & SEQ_MASK for one in later):
                found[origin] = self._position_before(origin, clock)
        return found

    def _entry(self, seq: int) -> Entry | None:
        """Return None if the log does not have it, or if it is damaged."""
        return next(map(entry_of, self._log.read(seq, 0)), None)

    def _position(self, origin: int, seq: int) -> int:
        return entry.seen.get(origin, 0) if (entry := self._entry(seq)) else 0

    def _first_with(self, least: int, key: Callable[[int], int]) -> int:
        seqs = range(self._log.first, self._log.last + 1)
        return seqs.start + bisect_left(seqs, least, key=key)

    def _merged_near(self, origin: int, number: int) -> list[tuple[int, int]]:
        """Return the numbers and clocks of the merged entries on both sides of that number."""
        position = partial(self._position, origin)
        behind = self._first_with(number + 1, position)
        entries = map(self._entry, (behind, self._first_with(position(behind - 1), position)))
        return [one for entry in entries if entry for one in _merged(entry, origin)]

    def _position_before(self, origin: int, clock: int) -> int:
        """Return the position at that time. No entry of the new history is that old, so it is not behind the fork."""
        later = self._first_with(clock + 1, lambda seq: entry.clock if (entry := self._entry(seq)) else 0)
        return self._position(origin, later - 1)


def _merged(entry: Entry, origin: int) -> Iterable[tuple[int, int]]:
    """No write is later than its entry, so its timestamp shows no fork that the entry's clock would not show."""
    last = entry.origins.get(slot(Slot.NUMBER, origin), 0), entry.origins.get(slot(Slot.CLOCK, origin), 0)
    operations = entry.operations
    return [last, *((number, at) for one, number, at, _, _, kind in operations if (one, kind) == (origin, FROM_REMOTE))]
