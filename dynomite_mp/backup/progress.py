"""What a long command has done so far, its rate limit, and the keys that it could not write.

Worker threads report here, and the command line reads `status` once a second.
"""

import contextlib
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from dynomite_mp.errors import BackupError

RATE_WINDOW_S: Final = 5.0
NAMED_KEYS: Final = 20
NAME_BYTES: Final = 200
BATCH_KEYS: Final = 1000


class _Sample(NamedTuple):
    at_s: float
    done: int


class Progress:
    """`rate` is the limit in keys or commands per second, for all threads together; 0 is no limit."""

    def __init__(self, rate: int = 0, on_note: Callable[[str], None] = lambda _text: None) -> None:
        self.batch_keys = min(BATCH_KEYS, max(rate // 10, 1)) if rate else BATCH_KEYS
        self.details: dict[str, float] = {}
        self.notes: list[str] = []
        self.backup_notes: dict[str, None] = {}
        """The notes since the current backup began. `notes` does not repeat those of an earlier backup."""
        self._cancelled = threading.Event()
        self._rate = rate
        self._on_note = on_note
        self._lock = threading.Lock()
        self._allowed_s = 0.0
        self.begin("starting")

    def begin(self, phase: str, total: int = 0, unit: str = "keys", done: int = 0) -> None:
        """Start a phase. A total of 0 is unknown."""
        with self._lock:
            self._phase, self._total, self._unit, self._done = phase, total, unit, done
            self._samples = deque([_Sample(time.monotonic(), done)])
            self.details = {}

    def expect(self, more: int) -> None:
        with self._lock:
            self._total += more

    def advance(self, count: int) -> None:
        """Count finished work, and wait as the rate limit requires."""
        with self._lock:
            self._done += count
            now_s = time.monotonic()
            if self._rate and self._unit != "bytes":
                self._allowed_s = max(self._allowed_s, now_s - 0.1) + count / self._rate
            wait_s = self._allowed_s - now_s
        self.wait(max(wait_s, 0))

    def wait(self, seconds: float) -> None:
        if self._cancelled.wait(seconds):
            raise BackupError("the command was cancelled")

    @contextlib.contextmanager
    def cancelling(self) -> Iterator[None]:
        """Make `advance` and `wait` fail in all threads, while the caller waits for them to end."""
        self._cancelled.set()
        try:
            yield
        finally:
            self._cancelled.clear()

    def note(self, text: str) -> None:
        """Tell the user something that is not an error."""
        self.backup_notes[text] = None
        if text not in self.notes[-NAMED_KEYS:]:
            self.notes.append(text)
            self._on_note(text)

    def status(self) -> dict[str, Any]:
        with self._lock:
            now_s = time.monotonic()
            while len(self._samples) > 1 and self._samples[1].at_s < now_s - RATE_WINDOW_S:
                self._samples.popleft()
            since_s, before = self._samples[0]
            self._samples.append(_Sample(now_s, self._done))
            rate = (self._done - before) / max(now_s - since_s, 1e-3)
            total = max(self._total, self._done) if self._total else None
            remaining_s = round((total - self._done) / rate) if total and rate else None
            return {
                "phase": self._phase, "unit": self._unit, "done": self._done, "total": total,
                "per_second": round(rate), "remaining_s": remaining_s, **self.details,
            }  # fmt: skip


@dataclass(slots=True)
class Problems:
    """Counts keys with a problem, and names the first few."""

    count: int = 0
    first: list[str] = field(default_factory=list)
    last_reason: str = ""

    def add(self, text: str) -> None:
        self.count += 1
        if len(self.first) < NAMED_KEYS:
            self.first.append(text)

    def add_key(self, database: int, key: bytes, why: str) -> None:
        self.last_reason = why
        self.add(f"database {database}, key {repr(key[:NAME_BYTES])[1:]}: {why}")


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def time_text(unix_ms: int) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(unix_ms // 1000)) + f".{unix_ms % 1000:03d}Z"
