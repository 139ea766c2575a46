"""Stores an operator's choice of a side, so that its copy begins again after an election or a link failure.

Invariant: a choice gives up only writes from before it was made. The shard serves while the copy is interrupted. So the
choice ends when the shard no longer knows which keys were written since, and the operator must then choose again.

A choice names the origins of both shards. So it also ends if one of them may have lost entries.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from dynomite_mp.replication.datacenters.copied_values import Mode
from dynomite_mp.replication.datacenters.floors import Floors
from dynomite_mp.replication.datacenters.marks import Seen
from dynomite_mp.replication.datacenters.origins import UNNAMED_SEQ, Slot, is_base, place_of, slot
from dynomite_mp.replication.datacenters.positions import Positions
from dynomite_mp.replication.datacenters.rounds import Round
from dynomite_mp.replication.datacenters.shipper import Shipper
from dynomite_mp.replication.log.local_copy import LocalCopy

MADE: Final = 0  # the first entry behind the choice
COMPLETE: Final = 1  # the same number, once the copy has ended
LAST_PAGE: Final = 2  # the entry of the copy's latest page
# With an origin as the field, the slot has that origin's last write that the choice gives up.


class ChosenSides:
    def __init__(self, copy: LocalCopy, positions: Positions, floors: Floors) -> None:
        self._copy, self._positions, self._floors = copy, positions, floors

    def _slot(self, source: Shipper, field: int) -> int:
        return slot(Slot.CHOSEN, self._positions.origin, source.incarnation.origin, field)

    def _stored(self, source: Shipper, field: int) -> int:
        return self._copy.origins.get(self._slot(source, field), 0)

    def prepare(self, own: Round, *, is_repeated: bool) -> None:
        """Let the round's first page store the choice, and its last page end it."""
        own.is_repeated = is_repeated
        for source, _ in own.sources:
            made = self._stored(source, MADE) if is_repeated else self._copy.log.last + 1
            own.decision[self._slot(source, MADE)] = own.notices[self._slot(source, COMPLETE)] = made
            mine, losers = self._positions.now(source.remote.place), self._floors.losers(source)
            for origin, last in mine.items():
                if is_repeated or (place_of(origin) in losers and not is_base(last)):
                    number = self._stored(source, origin) if is_repeated else last
                    own.decision |= {self._slot(source, origin): number} if number else {}

    def given_up(self, own: Round, source: Shipper) -> Seen:
        """Return the vector of the writes that the round's choice gives up."""
        origins = self._positions.now(source.remote.place) if own.mode is Mode.REPLACES else ()
        return {origin: last for origin in origins if (last := own.decision.get(self._slot(source, origin)))}

    def of_page(self, own: Round) -> dict[int, int]:
        """Return the origins of the next entry, which has a page of that copy."""
        return {self._slot(source, LAST_PAGE): self._copy.log.last + 1 for source, _ in own.sources}

    def still_holds(self, source: Shipper) -> bool:
        """Return whether the shard can name all writes since the choice. A third datacenter's floor hides some too."""
        has_table = self._copy.log.indexed_after < self._stored(source, MADE)
        return has_table and self._copy.origins.get(UNNAMED_SEQ, 0) <= self._stored(source, LAST_PAGE)

    def unfinished(self, blocked: Iterable[Shipper], shippers: Iterable[Shipper]) -> Sequence[Shipper]:
        """Return the chosen shards whose copy can begin again. It waits for all shards of their datacenter, because a
        copy from some of them could overflow the table, and so end the choice for the others."""
        away = {one.remote.datacenter for one in shippers if not (one.status and one.status.supplies)}
        begun = (one for one in blocked if self._stored(one, MADE) > self._stored(one, COMPLETE))
        return [one for one in begun if one.remote.datacenter not in away and self.still_holds(one)]
