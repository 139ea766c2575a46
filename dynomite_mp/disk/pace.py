"""Backpressure: computes how long clients must wait so that the engine keeps up with their writes.

Throttling starts when one checkpoint is being written and the next one is full. Changes are then accepted at the
engine's last or current write rate, and more slowly the further the next checkpoint is overfilled. This bounds memory
without a hard stop at which requests would time out. Reads add no waiting.
"""

import math
from typing import Final

PAUSE_MOST_S: Final = 0.1  # a node treats a store that is unresponsive for long as dead
OWED_MOST_S: Final = 1.0


class Pace:
    """Computes the pause after each turn of the server. `full_bytes` is the size of a full checkpoint."""

    def __init__(self, full_bytes: int) -> None:
        self._full_bytes = full_bytes
        self._rate = math.inf  # bytes a second
        self._began_s = 0.0
        self._size_bytes = self._seen_bytes = 0
        self.owed_s = 0.0

    def began(self, size_bytes: int, now_s: float) -> None:
        self._began_s, self._size_bytes, self._seen_bytes, self.owed_s = now_s, size_bytes, 0, 0.0

    def ended(self, now_s: float) -> None:
        if self._size_bytes >= self._full_bytes:  # a small checkpoint measures latency, not throughput
            self._rate = self._size_bytes / (now_s - self._began_s)

    def pause_s(self, changed_bytes: int, now_s: float) -> float:
        """Return the pause after a turn. `changed_bytes` is the size of the changes for the next checkpoint."""
        more_bytes, self._seen_bytes = changed_bytes - self._seen_bytes, changed_bytes
        if changed_bytes > self._full_bytes and more_bytes > 0:
            rate = min(self._rate, max(self._size_bytes, self._full_bytes) / (now_s - self._began_s))
            self.owed_s = min(OWED_MOST_S, self.owed_s + more_bytes / rate * (changed_bytes / self._full_bytes) ** 2)
        pause_s = min(self.owed_s, PAUSE_MOST_S)
        self.owed_s -= pause_s
        return pause_s
