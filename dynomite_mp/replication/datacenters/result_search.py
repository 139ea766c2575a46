"""Looks in third datacenters for the result of a write that this shard has lost and a catch-up's source has skipped.

The shard would otherwise answer the source's request with an older value. See the invariants of catch_up.py.
"""

from collections import deque
from collections.abc import Callable, Mapping

from dynomite_mp.protocol.log.messages import RemoteStatus, RemoteValues
from dynomite_mp.replication.datacenters.copied_values import Mode, awaits_result, is_ahead
from dynomite_mp.replication.datacenters.origins import place_of
from dynomite_mp.replication.datacenters.positions import Positions
from dynomite_mp.replication.datacenters.rounds import Round, Source
from dynomite_mp.replication.datacenters.shipper import Shipper
from dynomite_mp.replication.log.entry_log import UNLIMITED


class ResultSearch:
    """`mode_of`: how the shard can copy from a source."""

    def __init__(
        self, positions: Positions, shippers: Mapping[int, Shipper],
        mode_of: Callable[[Shipper, RemoteStatus], Mode | None],
    ) -> None:  # fmt: skip
        self._positions, self._shippers, self._mode_of = positions, shippers, mode_of
        self._searched: set[tuple[int, int]] = set()  # see Round.search

    def round_before(self, own: Round, values: RemoteValues) -> Round | None:
        """Return a round that must interrupt the catch-up at this page. It fetches the keys of the lost writes."""
        positions, place, source = self._positions, self._positions.place, own.sources[0].shipper.remote.place
        own.needs_result = own.needs_result or awaits_result(values, positions.now(source), place)
        for other in sorted(positions.sharing[source] - {place, source}) if own.needs_result else ():
            one = self._shippers[other]
            if not (one.status and one.status.supplies) or (positions.origin, one.status.origin) in self._searched:
                continue
            theirs = {**positions.shared(other, one.status.origins, other), one.status.origin: UNLIMITED}
            if is_ahead(theirs, positions.now(other), place) and self._mode_of(one, one.status) is Mode.MERGES:
                logged = {origin: last for origin, last in theirs.items() if place_of(origin) != place}
                search = positions.origin, one.status.origin
                return Round(Mode.MERGES, deque([Source(one, one.target)]), logged, search=search)
        return None

    def note_end(self, own: Round) -> None:
        self._searched |= {own.search} if own.search else set()
