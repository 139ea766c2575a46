"""The conflicts between datacenters that the leaders at this node have merged, for `status` and /metrics."""

import time
from collections import deque
from collections.abc import Callable
from typing import Final

from dynomite_mp.ipc.bulletin import ConflictCount, ConflictRow

LATEST: Final = 10
KEY_BYTES_SHOWN: Final = 60
AT_S: Final = 3  # the field of a conflict behind its key, kind and outcome


class ConflictTally:
    """`split_key` gives a key's database and its name there."""

    def __init__(self, split_key: Callable[[bytes], tuple[int, bytes]]) -> None:
        self._split_key = split_key
        self._counts: dict[tuple[str, str], int] = {}
        self._latest: deque[tuple[bytes, str, str, float]] = deque(maxlen=LATEST)

    def note(self, key: bytes, kind: str, outcome: str) -> None:
        names, latest = (kind, outcome), self._latest
        self._counts[names] = self._counts.get(names, 0) + 1
        if latest and latest[0][:AT_S] == (key, kind, outcome):  # a hot key does not hide all others
            latest.popleft()
        latest.appendleft((key, kind, outcome, time.time()))

    def counts(self) -> tuple[ConflictCount, ...]:
        return tuple(ConflictCount(*names, count) for names, count in sorted(self._counts.items()))

    def latest(self) -> tuple[ConflictRow, ...]:
        rows = []
        for name, kind, outcome, at_s in self._latest:
            database, key = self._split_key(name)
            text = key[:KEY_BYTES_SHOWN].decode(errors="backslashreplace")
            shown = "".join(one if one.isprintable() else ascii(one)[1:-1] for one in text)
            rows.append(ConflictRow(shown, database, kind, outcome, int(at_s * 1000)))
        return tuple(rows)
