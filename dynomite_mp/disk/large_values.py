"""Tells the node while the store loads, dumps or writes back large values, during which it answers no request.

A connection asks for that with CLIENT CAPA. It then gets the size of the values before each such step, and a zero at
the end of the turn. workers/io/log/disk_notices.py is the other end.
"""

from typing import Final

from dynomite_mp.datastore.disk_notices import notice
from dynomite_mp.disk.session import Session

LARGE_BYTES: Final = 1 << 20


class LargeValues:
    def __init__(self) -> None:
        self.listeners: set[Session] = set()
        self._has_told = False

    def note(self, size_bytes: int) -> None:
        if size_bytes > LARGE_BYTES:
            self._tell(size_bytes)

    def end_turn(self) -> None:
        if self._has_told:
            self._tell(0)

    def _tell(self, size_bytes: int) -> None:
        """A listener sends no other command, so no reply leaves before its write is in the journal."""
        self._has_told = size_bytes > 0
        for session in self.listeners:
            session.say(notice(size_bytes))
            session.send()
