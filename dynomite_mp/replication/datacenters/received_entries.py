"""The last entry that a leader has received from each origin, merged or not.

Invariant: an entry is taken only if it continues the history of that last entry. So a receiver keeps reporting an
entry that its sender has lost in a rollback, until the sender has taken a new origin. See own_forks.py.
"""

from dynomite_mp.protocol.log.records import Request
from dynomite_mp.replication.datacenters.origins import Slot, slot
from dynomite_mp.replication.log.local_copy import LocalCopy


class ReceivedEntries:
    def __init__(self, copy: LocalCopy) -> None:
        self._copy = copy
        self.origins: dict[int, int] = {}  # Slot.NUMBER and CLOCK, of entries that may still wait to be merged
        self._contradicted: dict[int, int] = {}  # by origin: a last entry whose number the sender has used again

    def add(self, origin: int, request: Request) -> None:
        self.origins |= {slot(Slot.NUMBER, origin): request.number, slot(Slot.CLOCK, origin): request.timestamp}

    def check(self, origin: int, request: Request) -> bool:
        """Return whether that entry can be of the same history. Call this for repeated entries too: in one history,
        numbers and clocks rise together."""
        last, clock = self._stored(slot(Slot.NUMBER, origin)), self._stored(slot(Slot.CLOCK, origin))
        number, previous = request.number, request.protocol
        if number <= last and request.timestamp > clock:
            self._contradicted[origin] = last
            return False
        return not (previous < last < number or previous == last == self._contradicted.get(origin))

    def _stored(self, name: int) -> int:
        return max(self._copy.origins.get(name, 0), self.origins.get(name, 0))
