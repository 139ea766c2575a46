"""Notices that Redis may have expired keys early, by a clock that its node has not read.

The node reads its own clock while it runs. That leaves two cases: the datastore is on another machine, or it has run
while the node was stopped. The second leaves no trace of the clock, so any expiry in that datastore is a doubt.
"""

import re
from typing import Final

from dynomite_mp.datastore.interface import Exchange, Job, StoreOptions
from dynomite_mp.protocol.redis.requests import request

QUESTIONS: Final = request(b"TIME"), request(b"INFO", b"stats")
TIME: Final = re.compile(rb"\*2\r\n\$\d+\r\n(\d+)\r\n\$\d+\r\n(\d+)")
HAS_EXPIRED: Final = re.compile(rb"\nexpired_(?:keys|subkeys|fields):[1-9]")


class OwnClock:
    def __init__(self, options: StoreOptions) -> None:
        self._clock_ms = options.clock_ms
        self._has_run_alone = options.has_run_alone
        self._usual_ms: int | None = None  # by how much it was ahead of the node at first

    def is_in_doubt(self, skew_ms: int, *, evicts: bool) -> Job[bool]:
        """See Datastore.may_expire_early. A datastore that evicts promises to keep no key."""
        asked, before_ms = QUESTIONS[: 1 + self._has_run_alone], self._clock_ms()
        time, *statistics = yield Exchange(b"".join(asked), len(asked))
        has_expired, self._has_run_alone = any(map(HAS_EXPIRED.search, statistics)), False
        if has_expired and not evicts:
            return True
        if not (found := TIME.match(time)):  # its user may not ask
            return False
        own_ms, bounds_ms = int(found[1]) * 1000 + int(found[2]) // 1000, (before_ms, self._clock_ms())
        if self._usual_ms is None:
            self._usual_ms = max(own_ms - min(bounds_ms), 0)
        return own_ms - max(bounds_ms) > self._usual_ms + skew_ms
