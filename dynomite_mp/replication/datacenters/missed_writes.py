"""Whether a new leader has the writes that the other datacenters had when it first heard them.

    a sole replica, an empty cache      another datacenter has served in its place, so it serves no client until then
    after a possible loss of entries    only the other datacenters may have writes of DC_EACH_SAFE_QUORUM, so it takes
                                        no request at that level until it has heard all of them
"""

from collections.abc import Iterable, Sequence

from dynomite_mp.protocol.log.messages import CatchingUp, RemoteStatus
from dynomite_mp.replication.datacenters.catch_up import CatchUp
from dynomite_mp.replication.datacenters.rounds import awaits_keys
from dynomite_mp.replication.datacenters.shipper import Shipper
from dynomite_mp.replication.log.local_copy import LocalCopy


class MissedWrites:
    def __init__(self, copy: LocalCopy, catch_up: CatchUp, shippers: Sequence[Shipper]) -> None:
        self._copy, self._catch_up, self._shippers = copy, catch_up, shippers
        self._missed: dict[int, int] = {}  # by origin: its last entry when this leader first heard of it

    def _are_missing(self, statuses: Iterable[RemoteStatus], *, has_fork: bool) -> bool:
        origins = self._copy.origins
        for status in statuses:
            self._missed[status.origin] = missed = min(status.sent, self._missed.get(status.origin, status.sent))
            if origins.get(status.origin, 0) < missed or self._catch_up.coming or has_fork:
                return True
            if self._copy.datastore.flush_rules and awaits_keys(status, origins):
                return True  # a write that missed would delete its item
        return False

    def of_stand_ins(self, *, has_fork: bool) -> bool:
        """Return whether a datacenter that can stand in for this shard has writes from before this leader's start."""
        serving = (one.status for one in self._shippers if one.status and one.status.serves)
        return self._are_missing(serving, has_fork=has_fork)

    def of_any(self, *, has_fork: bool) -> bool:
        """Return whether any datacenter may have such writes."""
        statuses = [one.status for one in self._shippers if one.status and one.status.origin]
        if len(statuses) < len(self._shippers) or self._catch_up.state is CatchingUp.WAITS:
            return True
        return self._are_missing(statuses, has_fork=has_fork)
