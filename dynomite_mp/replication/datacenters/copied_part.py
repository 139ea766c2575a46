"""Compares the keys that an interrupted full sync has copied with the sources from which it could continue.

A source can stand in for a former one if it knows the origins of the copied values, and has the writes below their
floors. Values with later writes have marks, so no older value replaces them. See floors.py.

A shard may have served before its sync. If it can no longer name those writes, only a source that has them can go on.
"""

from collections.abc import Collection, Mapping

from dynomite_mp.replication.datacenters.marks import Seen
from dynomite_mp.replication.datacenters.origins import Slot, place_of, remote_origins, slot
from dynomite_mp.replication.datacenters.positions import Positions
from dynomite_mp.replication.datacenters.rounds import without_replaced
from dynomite_mp.replication.datacenters.shipper import Shipper
from dynomite_mp.replication.log.entry_log import UNLIMITED


def has_part_of_keys(origins: Mapping[int, int]) -> bool:
    return bool(origins.get(slot(Slot.FILL), 0) % 2 and origins.get(slot(Slot.COPIED)))


class CopiedPart:
    """`stored` are the shard's origins. Each source must have a status."""

    def __init__(self, stored: Mapping[int, int], positions: Positions, sources: Collection[Shipper]) -> None:
        self._stored, self._positions = stored, positions
        vectors = {one.remote.place: self._vector_of(one) for one in sources}
        held = {one: last for one, last in remote_origins(stored).items() if last or stored.get(slot(Slot.COPIED, one))}
        unknown = {one for one in held if not any(vector.get(one) for vector in vectors.values())}
        paged = {one for one in held if slot(Slot.PAGE, one) in stored}
        self.missing = set(map(place_of, unknown))
        """The places whose writes the copied values may have, and for which the sources cannot stand in."""
        self.behind: set[int] = set()
        """The places of the sources that own such values."""
        for place, vector in vectors.items():
            needed = (unknown | paged) & without_replaced(held, stored, place).keys()
            places = {place_of(one) for one in needed if not vector.get(one)} & positions.sharing[place]
            places |= {place} if _misses_own_writes(stored, positions.floor(place), vector) else set()
            if places := places | floors_beyond(stored, positions, place, vector):
                self.missing |= places
                self.behind.add(place)

    def _vector_of(self, source: Shipper) -> Seen:
        assert source.status is not None
        place = source.remote.place
        return {**self._positions.shared(place, source.status.origins, place), source.status.origin: UNLIMITED}


def _misses_own_writes(stored: Mapping[int, int], floor: Seen, vector: Seen) -> bool:
    served = ((one, stored.get(slot(Slot.SERVED, one), 0)) for one in floor)
    return any(min(last, floor[one]) > vector.get(one, 0) for one, last in served)


def floors_beyond(stored: Mapping[int, int], positions: Positions, place: int, vector: Seen) -> set[int]:
    """Return the former sources of that place's keys whose values may be newer than its vector, and have no marks."""
    origins = {*positions.shared(place, stored), *vector}
    ahead = [one for one in origins if stored.get(slot(Slot.COPIED, one), 0) > vector.get(one, 0)]
    return {
        source
        for source in positions.sharing[place]
        if any(stored.get(slot(Slot.FLOOR, one, source), 0) > vector.get(one, 0) for one in ahead)
    }
