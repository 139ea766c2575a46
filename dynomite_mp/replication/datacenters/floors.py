"""Keeps a shard from choosing between two datacenters that no longer know which keys they have written.

A source sends all keys if the shard lacks writes below the source's floor. Any copied value may then have such a write.
If a second source lacks those writes and sends all keys too, nothing shows which of two values is newer. A copied
floor passes on with the values to the next shard that copies them.

Invariant: a shard merges the writes below a source's floor only if that source has the writes below all copied floors.
"""

from collections.abc import Mapping

from dynomite_mp.replication.datacenters.marks import Seen, covers, joined
from dynomite_mp.replication.datacenters.origins import Slot, is_base, slot
from dynomite_mp.replication.datacenters.positions import Positions
from dynomite_mp.replication.datacenters.shipper import Shipper
from dynomite_mp.replication.log.local_copy import LocalCopy


class Floors:
    def __init__(self, copy: LocalCopy, positions: Positions, shippers: Mapping[int, Shipper]) -> None:
        self._copy = copy
        self._positions = positions
        self._shippers = shippers
        self._reported: dict[int, tuple[object, Seen]] = {}  # by place: the leader, and the floor in its last page

    def note(self, source: Shipper, floor: Seen) -> None:
        self._reported[source.remote.place] = (source.target, source.incarnation), floor

    def lacking(self, source: Shipper) -> Seen:
        """Return the part of a source's floor and copied floors that the shard's positions do not cover."""
        place, positions = source.remote.place, self._positions
        leader, floor = self._reported.get(place, (None, {}))
        if source.status is None or leader != (source.target, source.incarnation):
            return {}
        mine, theirs = positions.now(place), source.status.origins
        for origin, last in positions.shared(place, theirs, place).items():
            copied = max(theirs.get(slot(Slot.FLOOR, origin, one), 0) for one in positions.sharing[place])
            floor = joined(floor, {origin: min(copied, last)})
        return {origin: last for origin, last in floor.items() if last > mine.get(origin, 0) and not is_base(last)}

    def stored(self, source: Shipper) -> dict[int, int]:
        """Return the origins that record the floor of a source whose values the shard takes."""
        return {slot(Slot.FLOOR, origin, source.remote.place): last for origin, last in self.lacking(source).items()}

    def copied(self, place: int) -> Seen:
        """Return the copied floors for the keys of that shard. The floor of an unfinished catch-up stops counting when
        its source has lost those writes, because no vector will ever cover it."""
        mine, found = self._positions.now(place), Seen()
        for source in self._positions.sharing[place] & self._shippers.keys():
            floor = {origin: self._copy.origins.get(slot(Slot.FLOOR, origin, source), 0) for origin in mine}
            if status := self._shippers[source].status:
                held = joined(mine, self._positions.shared(source, status.origins, source))
                floor = {one: last if one == status.origin else min(last, held[one]) for one, last in floor.items()}
            found = joined(found, floor)
        return found

    def may_merge(self, source: Shipper, vector: Seen) -> bool:
        """Whether the shard can tell which values of a source with that vector are stale."""
        place = source.remote.place
        knows_own = covers(vector, self._positions.floor(place))
        return knows_own and (not self.lacking(source) or covers(vector, self.copied(place)))
