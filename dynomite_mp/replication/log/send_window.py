"""How many parts may be on their way to a node of another datacenter. See bulk.py.

Such a link can be slow, and many nodes share it. Parts beyond its capacity only wait in buffers, where they delay
heartbeats and clients' requests. So the window grows while parts come back fast, and shrinks once all parts of a round
trip are delayed. A lost packet delays only the parts on one connection, so it does not shrink the window.
"""

import math
from typing import Final

PARTS_FIRST, PARTS_MOST = 8, 512
LEAST_TRIP_DELAYS: Final = 4
"""The longest round trip that counts as that of an idle link. Otherwise each sender would take the delay that the
others cause for distance, and add its own."""


class SendWindow:
    """`delay_ms` is the time that parts may wait in buffers."""

    def __init__(self, delay_ms: float, now_ms: float) -> None:
        self.parts = PARTS_FIRST
        self.used_ms = self._round_ms = now_ms
        self._delay_ms = delay_ms
        self._idle_trip_ms = LEAST_TRIP_DELAYS * delay_ms
        self._fastest_ms, self._received = math.inf, 0  # in this round trip

    def on_receipt(self, sent_ms: float, now_ms: float, *, is_full: bool) -> None:
        trip_ms, self.used_ms = now_ms - sent_ms, now_ms
        self._idle_trip_ms = min(self._idle_trip_ms, trip_ms)
        self._fastest_ms, self._received = min(self._fastest_ms, trip_ms), self._received + 1
        if is_full and trip_ms <= self._idle_trip_ms + self._delay_ms / 2:
            self.parts = min(self.parts + 1, PARTS_MOST)
        if sent_ms >= self._round_ms or now_ms > self._round_ms + 2 * (self._idle_trip_ms + self._delay_ms):
            self._end_round(now_ms)

    def on_timeout(self) -> None:
        self.parts = min(self.parts, PARTS_FIRST)

    def _end_round(self, now_ms: float) -> None:
        allowed_ms = self._idle_trip_ms + self._delay_ms
        if self._fastest_ms > allowed_ms and self.parts == 1:  # the delay is not this sender's: the route may be longer
            self._idle_trip_ms = min(self._fastest_ms, LEAST_TRIP_DELAYS * self._delay_ms)
        elif self._fastest_ms > allowed_ms:
            fitting = int(self._received * allowed_ms / max(now_ms - self._round_ms, 1))
            self.parts = max(min(self.parts, fitting), self.parts // 2, 1)
        self._round_ms, self._fastest_ms, self._received = now_ms, math.inf, 0
