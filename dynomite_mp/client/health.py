"""Whether a host gets traffic, by what has happened to its connections. A reply, even an error, is no fault of it.

    ACTIVE --refused, timeout, or errors in a window--> DOWN <--> RECONNECTING --PING--> ACTIVE
    any    --drain(), its supplier, standby-----------> DRAINING
"""

from collections import deque
from enum import Enum


class State(Enum):
    ACTIVE = "active"
    DOWN = "down"
    RECONNECTING = "reconnecting"
    DRAINING = "draining"


class ErrorWindow:
    """Old errors do not count."""

    def __init__(self, limit: int, window_s: float) -> None:
        self._limit = limit
        self._window_s = window_s
        self._times_s: deque[float] = deque(maxlen=limit)

    def is_full_with(self, now_s: float) -> bool:
        """One more; it begins anew when that is too many."""
        times_s = self._times_s
        times_s.append(now_s)
        if len(times_s) < self._limit or now_s - times_s[0] > self._window_s:
            return False
        self._times_s = deque(maxlen=self._limit)
        return True
