"""The keys of a leader's own writes that another datacenter has not confirmed yet.

A write that is forwarded there must wait for those (forwarding.py). The log is read only when a coordinator asks, so
other writes cost nothing. Only the newest entries count. Older ones belong to an outage, whose writes are concurrent
with those of the other datacenter in any case.
"""

from collections import deque
from collections.abc import Sequence
from typing import Final, NamedTuple

from dynomite_mp.protocol.log.entries import FROM_REMOTE, FROM_REMOTE_VALUE, KEYS, SOURCE, WRITES, entry_of
from dynomite_mp.replication.log.entry_log import ALL_KEYS, EntryLog

ENTRIES_MOST, BYTES_MOST = 4096, 16 << 20
MERGED: Final = (FROM_REMOTE, FROM_REMOTE_VALUE)


class Written(NamedTuple):
    seq: int
    size_bytes: int
    keys: set[bytes]


class UnconfirmedKeys:
    def __init__(self, log: EntryLog) -> None:
        self._log = log
        self._entries: deque[Written] = deque()
        self._last: dict[bytes, int] = {}
        self._read = self._size_bytes = 0

    def last_write(self, keys: Sequence[bytes], confirmed: int) -> int:
        """Return the last entry behind `confirmed` that has written one of the keys, or 0."""
        after = max(confirmed, self._log.last - ENTRIES_MOST)
        for written in reversed(self._newest(max(after, self._read))):
            self._entries.append(written)
            self._size_bytes += written.size_bytes
            self._last |= dict.fromkeys(written.keys, written.seq)
        self._read = self._log.last
        while self._entries:
            oldest = self._entries[0]
            if oldest.seq > after and self._size_bytes - oldest.size_bytes < BYTES_MOST:
                break
            self._size_bytes -= self._entries.popleft().size_bytes
            for key in oldest.keys:
                if self._last[key] == oldest.seq:
                    del self._last[key]
        return max(self._last.get(key, 0) for key in (*keys, ALL_KEYS))

    def _newest(self, after: int) -> list[Written]:
        found, room_bytes = [], BYTES_MOST
        for seq in range(self._log.last, after, -1):
            if room_bytes <= 0 or not (page := self._log.read(seq, 0)):
                break
            own = (one[WRITES] for one in entry_of(page[0]).operations if one[SOURCE] not in MERGED)
            keys = {key for writes in own for write in writes for key in write[KEYS] or (ALL_KEYS,)}
            found.append(Written(seq, len(page[0]), keys))
            room_bytes -= len(page[0])
        return found
