"""The kernel timer that checks an io worker's deadlines and memory use. It runs faster while requests are in flight.

    path --schedule_tick--> start_ticking()      every 10 ms: path.tick(), until it says that nothing is in flight
                            Timer -- _on_expiry()
                                                 every 100 ms, or idle_ms when nothing is: on_pressure()

`on_idle` is called at each expiry while nothing is in flight. The callbacks own the deadlines and the budgets.

The idle timer expires at multiples of its period on the wall clock. Replicas then send their heartbeats at the same
moment, and each handles them together. Most of an idle node's CPU time goes into refilling caches after a sleep.
"""

import time
from collections.abc import Callable
from typing import Final

from dynomite_mp.workers.io.path.request_path import RequestPath
from dynomite_mp.workers.links.conn import Timer

TICK_MS: Final = 10
PRESSURE_MS: Final = 100


class IoTimer:
    """The timer of one io worker. It runs from start() until the path closes its connections."""

    def __init__(
        self, path: RequestPath, on_pressure: Callable[[], None], idle_ms: int, on_idle: Callable[[], None]
    ) -> None:
        self._on_idle = on_idle
        self._path = path
        self._idle_ms = idle_ms
        self._on_pressure = on_pressure
        self._timer = Timer(path, self._on_expiry)
        self._period_ms = 0
        self._is_ticking = False
        self._next_pressure_s = 0.0

    def start(self) -> None:
        """Start the timer, and with it the calls of `on_pressure`."""
        self._set(TICK_MS if self._is_ticking else self._until_idle_tick_ms())

    def start_ticking(self) -> None:
        """Switch to the fast period, because a request is in flight."""
        self._is_ticking = True
        self._set(TICK_MS)

    def _until_idle_tick_ms(self) -> int:
        return self._idle_ms - time.time_ns() // 1_000_000 % self._idle_ms

    def _set(self, period_ms: int) -> None:
        if period_ms != self._period_ms:
            self._period_ms = period_ms
            self._timer.every(period_ms)

    def _on_expiry(self) -> None:
        if self._is_ticking:
            self._is_ticking = self._path.tick()
        else:
            self._on_idle()
        now_s = time.monotonic()
        if now_s >= self._next_pressure_s:
            self._next_pressure_s = now_s + (PRESSURE_MS - TICK_MS / 2) / 1000  # expirations are late, never early
            self._on_pressure()
        if not self._is_ticking:
            self._set(self._until_idle_tick_ms())
