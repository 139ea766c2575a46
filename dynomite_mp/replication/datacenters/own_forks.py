"""Finds the forks in a leader's own log after a rollback of which its replicas know nothing, and takes a new origin.

Invariants:
- every position that a receiver reports is compared with the log. An entry of the lost history can arrive at any time;
- an entry that a receiver may have keeps its origin, because that receiver would otherwise merge it twice. A second
  rollback can undo the renewal of an origin and keep its entries. So the new origin is computed from those entries.

See rollbacks.py for what follows if the receivers have both histories.
"""

from collections.abc import Mapping, Sequence

from dynomite_mp.protocol.log.messages import RemoteStatus
from dynomite_mp.replication.datacenters import rollbacks
from dynomite_mp.replication.datacenters.marks import Seen
from dynomite_mp.replication.datacenters.positions import Positions
from dynomite_mp.replication.datacenters.shipper import Shipper
from dynomite_mp.replication.log.local_copy import LocalCopy


class OwnForks:
    def __init__(self, copy: LocalCopy, positions: Positions, shippers: Sequence[Shipper]) -> None:
        self._copy, self._positions, self._shippers = copy, positions, shippers
        self.fork: int | None = None  # another datacenter has merged other entries behind this one
        self.has_shipped = self.has_supplied = False  # entries; pages of a catch-up
        self._inherited = copy.log.last  # the last entry of earlier leaders
        self._has_renewed = False
        self._compared: dict[tuple[int, int], tuple[int, ...]] = {}  # by place and origin; a comparison reads the log

    def compare(self, place: int, status: RemoteStatus, *, is_new: bool, is_filling: bool) -> Seen:
        """Set `fork`, and return the forks in former origins. `is_new`: this is the first status of that leader."""
        positions, theirs = self._positions, status.origins
        if self._has_changed(place, positions.origin, theirs) or is_new:
            fork = self._fork_before(theirs, may_have_ended=is_new and not (is_filling or self._has_renewed))
            self.fork = min((one for one in (fork, self.fork) if one is not None), default=None)
        former = [one for one in positions.former if self._has_changed(place, one, theirs) or is_new]
        return positions.former_forks(former, theirs)

    def _has_changed(self, place: int, origin: int, theirs: Mapping[int, int]) -> bool:
        before, self._compared[place, origin] = self._compared.get((place, origin)), Positions.held_of(theirs, origin)
        return before != self._compared[place, origin]

    def _fork_before(self, theirs: Mapping[int, int], *, may_have_ended: bool) -> int | None:
        fork = self._positions.fork_before(theirs)
        if fork is None and may_have_ended and self._may_reuse_origin and self._positions.has_lost_origin(theirs):
            return self._inherited
        return fork

    @property
    def _may_reuse_origin(self) -> bool:
        """Whether this leader continues an origin that may have ended. Release 0.3.0 stores no former origins."""
        has_old_release = any(one.status.first is None for one in self._shippers if one.status)
        return self._positions.start < self._inherited and not has_old_release

    def renew(self) -> None:
        """Take new origins until no receiver contradicts the last one. The next entry must store them."""
        copy, positions = self._copy, self._positions
        heard = [one.status.origins for one in self._shippers if one.status]
        fork, self.fork = self.fork, None
        while fork is not None:
            undone = None if self._is_exposed(self._inherited) else positions.undone_renewal(heard)
            if undone is None and self._is_exposed(fork):
                copy.origins = copy.origins_with((rollbacks.with_both_histories(copy, positions, fork),))
                break
            copy.origins = copy.origins_with((positions.renewed_behind(fork if undone is None else undone),))
            is_known = any(any(positions.held_of(one, positions.origin)) for one in heard)
            forks = [self._fork_before(one, may_have_ended=True) for one in heard] if is_known else []
            fork = min((one for one in forks if one is not None), default=None)
        self._has_renewed, self.has_shipped, self.has_supplied = True, False, False

    def _is_exposed(self, fork: int) -> bool:
        """Return whether a receiver may have entries behind the fork under the current origin. The one that reveals the
        fork has refused them; see received_entries.py. It cannot tell from a page that its history is another one."""
        return self.has_supplied or (len(self._shippers) > 1 and (self.has_shipped or fork < self._inherited))
