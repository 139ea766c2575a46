"""Reports the writes that a datastore without persistence has lost before any other datacenter had them.

Such a shard starts empty, and its election reports no loss. A full sync then brings back the other datacenters' keys.
They are outdated if the former log had not sent its last write, so an operator must learn of that.
"""

import logging
from collections.abc import Sequence

from dynomite_mp.replication.datacenters.catch_up import CatchUp
from dynomite_mp.replication.datacenters.old_keys import followed
from dynomite_mp.replication.datacenters.positions import Positions
from dynomite_mp.replication.datacenters.shipper import Shipper
from dynomite_mp.replication.log.local_copy import LocalCopy

log = logging.getLogger("dynomite_mp.io")


class UndeliveredWrites:
    """Create this before the leader's log begins anew. `is_exempt`: its election has reported no loss."""

    def __init__(self, copy: LocalCopy, positions: Positions, catch_up: CatchUp, *, is_exempt: bool) -> None:
        self._copy, self._positions, self._catch_up = copy, positions, catch_up
        self._last_write = catch_up.old_keys.last_write if is_exempt else 0

    def check(self, shippers: Sequence[Shipper]) -> None:
        """Decide once each remote shard has been heard or is absent. One datacenter with all writes is enough."""
        is_absent = self._catch_up.is_absent
        if not (self._last_write and all(one.status or is_absent(one.remote.place) for one in shippers)):
            return
        place, since = self._positions.place, {self._positions.origin}
        reached: dict[str, list[int]] = {}
        for one in shippers:
            if one.status and (number := followed(one.status.origins, place, since)):
                reached.setdefault(one.remote.datacenter, []).append(number)
        if reached and max(map(min, reached.values())) < self._last_write:
            log.error("shard %s: its datastore has lost writes that no other datacenter has", self._copy.name)
            self._copy.promise(has_lost_writes=True)
        self._last_write = 0 if reached else self._last_write
