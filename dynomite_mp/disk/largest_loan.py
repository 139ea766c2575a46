"""Keeps the largest value that is in use in the helper Valkey, outside the memory budget of the other keys.

Invariant: commands on smaller keys never unload that value. Otherwise a value above the budget would be loaded again
for each command, such as each page of an HSCAN.
"""

import time
from collections.abc import Container
from typing import Final

from dynomite_mp.disk.large_values import LARGE_BYTES
from dynomite_mp.disk.workbench import SELECT, Name, Workbench
from dynomite_mp.protocol.redis.replies import NULLS
from dynomite_mp.protocol.redis.requests import request

IN_USE_S: Final = 10.0


class LargestLoan:
    def __init__(self, bench: Workbench, lent: Container[bytes]) -> None:
        self._bench, self._lent = bench, lent
        self._name: Name = (0, b"")
        self._size_bytes, self._used_s = 0, 0.0
        self.row = b""
        self.was_used = False
        """Since the last `refresh`. The time of the command itself must not count as idle."""

    def loaded(self, row: bytes, name: Name, size_bytes: int) -> None:
        if size_bytes > (self._size_bytes if self.row in self._lent else LARGE_BYTES):
            self.row, self._name, self._size_bytes, self.was_used = row, name, size_bytes, True

    def refresh(self) -> None:
        """Forget the value if it is no longer in use."""
        if self.was_used:
            self.was_used, self._used_s = False, time.monotonic()
        if self.row not in self._lent or time.monotonic() > self._used_s + IN_USE_S:
            self.row = b""

    def used_bytes(self) -> int:
        """Estimate its memory from a sample. MEMORY USAGE does not remove an expired key."""
        if not self.row:
            return 0
        reply = self._bench.must([SELECT[self._name[0]], request(b"MEMORY", b"USAGE", self._name[1])])[1]
        used_bytes = 0 if reply in NULLS else int(reply[1:])
        self._size_bytes = min(self._size_bytes, used_bytes)  # it may have shrunk
        return used_bytes
