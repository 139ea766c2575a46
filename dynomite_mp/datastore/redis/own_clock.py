"""Notices that an external Redis may have expired keys early, by a clock that its node has not read.

The node reads its own clock while it runs. That leaves two cases: the datastore is on another machine, or it has run
without a connection from the node. The second leaves no trace of the clock, so any expiry in it is a doubt.
"""

import re
from typing import Final

from dynomite_mp.datastore.interface import (
    UNREAD_CLOCK_MS,
    WRONG_CLOCK_MS,
    DatastoreTrouble,
    Exchange,
    Job,
    StoreOptions,
)
from dynomite_mp.protocol.redis.requests import request

TIME: Final = request(b"TIME")
ABOUT_ITS_RUN: Final = [request(b"INFO", section) for section in (b"server", b"stats", b"persistence")]
SECONDS: Final = re.compile(rb"\*2\r\n\$\d+\r\n(\d+)\r\n\$\d+\r\n(\d+)")
RUN_ID: Final = re.compile(rb"\nrun_id:(\w+)")
HAS_EXPIRED: Final = re.compile(rb"\n(?:expired_(?:keys|subkeys|fields)|rdb_last_load_keys_expired):[1-9]")


class OwnClock:
    def __init__(self, options: StoreOptions) -> None:
        self.is_read = options.is_external
        self.clock_ms = options.clock_ms
        self._has_run_alone = options.has_run_alone
        self._run_id: list[bytes] | None = None
        self._is_wrong = False
        self._skew_ms = self._doubt_ms = 0

    def open(self) -> Job[None]:
        if self.is_read:
            server, *counts = yield Exchange(b"".join(ABOUT_ITS_RUN), len(ABOUT_ITS_RUN))
            is_new = self._has_run_alone if self._run_id is None else self._run_id != RUN_ID.findall(server)
            if is_new and any(map(HAS_EXPIRED.search, counts)):
                self._doubt_ms = self._doubt_ms or UNREAD_CLOCK_MS
            self._run_id = RUN_ID.findall(server)

    def doubt(self, skew_ms: int, *, evicts: bool) -> Job[int]:
        """See Datastore.may_expire_early. A datastore that evicts promises to keep no key."""
        if not self.is_read:
            return 0
        self._skew_ms, before_ms = skew_ms, self.clock_ms()
        (time,) = yield Exchange(TIME, 1)
        self._is_wrong = self._differs(time, before_ms)
        earlier_ms, self._doubt_ms = 0 if evicts else self._doubt_ms, 0
        return WRONG_CLOCK_MS if self._is_wrong else earlier_ms

    def check(self, time: bytes, before_ms: int) -> None:
        """Take the reply to TIME behind a leader's transaction, whose entry could delete keys at the followers."""
        if self._skew_ms and not self._is_wrong and self._differs(time, before_ms):
            self._doubt_ms = WRONG_CLOCK_MS  # the clock may be right again at the next reading
            raise DatastoreTrouble("its datastore's clock has jumped during a transaction, which is discarded")

    def _differs(self, time: bytes, before_ms: int) -> bool:
        """A clock that is behind counts too, because the deadlines that a script sets follow it."""
        if not (found := SECONDS.match(time)):  # its user may not ask
            return False
        earliest_ms, latest_ms = sorted((before_ms, self.clock_ms()))
        own_ms = int(found[1]) * 1000 + int(found[2]) // 1000
        return not earliest_ms - self._skew_ms <= own_ms <= latest_ms + self._skew_ms
