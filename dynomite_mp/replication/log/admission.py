"""Which replica of a shard may sync. A sync takes a replica's position, so a leader admits one at a time.

A leader that is being filled from another datacenter admits only empty replicas. A sync would delete the keys that the
leader does not have yet. The same holds while an empty leader waits to hear the other datacenters. It must not hold
longer without a source, because those datacenters may wait for this leader's first commit.
"""

from collections.abc import Mapping

from dynomite_mp.protocol.log.entries import SEQ
from dynomite_mp.protocol.log.messages import Status


class Admission:
    def __init__(self) -> None:
        self.member = ""
        self.awaits_fill = False
        """Every replica that needs a sync waits for the end of the fill."""
        self._progress = 0  # that member's Status.sync
        self._progress_ms = 0.0

    def update(self, statuses: Mapping[str, Status], now_ms: float, patience_ms: float, fills: bool = False) -> bool:
        """Replace a replica that is done or has stalled, by one that is already partly synced if possible. Return
        whether that has happened."""
        before, own = self.member, statuses.get(self.member)
        if own is not None and not own.sync:
            self.member = ""
        elif own is not None and own.sync != self._progress:
            self._progress, self._progress_ms = own.sync, now_ms
        waiting = {one: status for one, status in statuses.items() if status.sync and one != self.member}
        others = [one for one, status in waiting.items() if not (fills and (status.remains or status.position[SEQ]))]
        self.awaits_fill = bool(waiting) and not (others or self.member)
        if others and (not self.member or now_ms > self._progress_ms + patience_ms):
            self.member = max(others, key=lambda one: (statuses[one].contents, statuses[one].sync))
            self._progress, self._progress_ms = statuses[self.member].sync, now_ms
        return self.member != before
