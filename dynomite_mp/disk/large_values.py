"""Tells the node while the store loads, dumps or writes back large values, during which it answers no request.

A connection asks for that with CLIENT CAPA. It then gets the size of the values before each such step, and a zero at
the end of the turn. workers/io/log/disk_notices.py is the other end.

Many small steps can take as long as a large one. So a long turn also reports that its steps go on.

Invariant: an endless script makes no progress, because only the stored values that it loads count.
"""

import time
from collections.abc import Callable
from typing import Final

from dynomite_mp.datastore.disk_notices import notice
from dynomite_mp.disk.session import Session

LARGE_BYTES: Final = 1 << 20
PROGRESS_S, PROGRESS_BYTES = 0.2, 200_000  # the node allows that time for that size


class LargeValues:
    def __init__(self, is_in_script: Callable[[], bool]) -> None:
        self.listeners: set[Session] = set()
        self._is_in_script, self._has_told = is_in_script, False
        self._due_s = 0.0  # of the next notice of progress; 0 before the turn's first step

    def note(self, size_bytes: int) -> None:
        if size_bytes > LARGE_BYTES:
            self._tell(size_bytes)
        elif (now_s := time.monotonic()) > self._due_s and (size_bytes > 0 or not self._is_in_script()):
            if self._due_s:
                self._tell(PROGRESS_BYTES)
            self._due_s = now_s + PROGRESS_S

    def end_turn(self) -> None:
        self._due_s = 0.0
        if self._has_told:
            self._tell(0)

    def _tell(self, size_bytes: int) -> None:
        """A listener sends no other command, so no reply leaves before its write is in the journal."""
        self._has_told = size_bytes > 0
        for session in self.listeners:
            session.say(notice(size_bytes))
            session.send()
