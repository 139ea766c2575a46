"""The keys whose values are missing a write that the shard's positions claim, until the whole value arrives.

A shard skips a write that it cannot repeat, such as RENAME, and asks for its result. That request is in the log, but
the positions are in the datastore's record, which can outlive the log. So the record lists these keys too. A leader
whose log no longer shows a request repeats it before it sends any value. A catch-up marks these values by this list
too, because the table of changed keys can overflow at any time. Unmarked, they would undo the writes at their sender.

As in a key's marks, a whole value or an overwrite ends the wait. A change builds on the incomplete value, and does not.

A key that the shard has lost waits in the same way for its reload. Its supplier may never have written it, so the value
must leave no mark of a skipped write. That mark could win against a later write of the key's only writer.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Final

from dynomite_mp.protocol.log.entries import EXPECT, FROM_REMOTE, MODIFY, ORIGIN, OVERWRITE, WANTED, Entry, unpack
from dynomite_mp.replication.datacenters.marks import WANTED_IS_NEEDED, WANTED_PLACE, is_reload

STORED_BYTES_MOST: Final = 16 << 10  # every transaction writes the record
ROW_BYTES: Final = 16
OLDER_MOST: Final = 100_000  # keys
UNLOGGED: Final = 0


class MissingValues:
    def __init__(self, stored: Mapping[bytes, tuple[int, int]] | None = None) -> None:
        self.keys = dict(stored or {})
        """The place that is asked, negated for a reload, and the entry of the request. The oldest comes first."""
        self._older: dict[bytes, tuple[int, int]] = {}  # the record has no room for these
        self._size_bytes = sum(ROW_BYTES + len(key) for key in self.keys)

    def add(self, key: bytes, place: int, seq: int = UNLOGGED, *, is_reload: bool = False) -> None:
        self.remove((key,))
        self.keys[key] = -place if is_reload else place, seq
        self._size_bytes += ROW_BYTES + len(key)
        while self._size_bytes > STORED_BYTES_MOST:
            oldest, request = next(iter(self.keys.items()))
            self.remove((oldest,))
            if len(self._older) < OLDER_MOST:
                self._older[oldest] = request

    @property
    def has_any(self) -> bool:
        return bool(self.keys or self._older)

    def _asked(self, key: bytes) -> int:
        place, _ = self.keys.get(key) or self._older.get(key, (0, 0))
        return place

    def supplier_of(self, key: bytes) -> int:
        """Return the place whose value the key waits for, or 0."""
        return abs(self._asked(key))

    def awaits_reload(self, key: bytes) -> bool:
        return self._asked(key) < 0

    def awaits_write(self, key: bytes) -> bool:
        return self._asked(key) > 0

    def remove(self, keys: Iterable[bytes]) -> None:
        for key in keys if self.has_any else ():
            self._older.pop(key, None)
            if self.keys.pop(key, None):
                self._size_bytes -= ROW_BYTES + len(key)

    def note(self, entry: Entry) -> None:
        """Update the missing keys from an entry. Requests are in an entry's last operation, which has no origin."""
        if not (self.has_any or (entry.operations and not entry.operations[-1][ORIGIN])):
            return
        for _, _, _, _, writes, source in entry.operations:
            for kind, _, keys, _, content, _ in writes:
                if kind == WANTED and (request := unpack(content))[WANTED_IS_NEEDED]:
                    self.add(keys[0], request[WANTED_PLACE], entry.seq, is_reload=is_reload(request))
                elif kind == OVERWRITE or (source != FROM_REMOTE and kind not in (WANTED, EXPECT, MODIFY)):
                    self.remove(keys)

    def to_repeat(self, known_after: int, last: int, dirty: Collection[bytes]) -> dict[bytes, int]:
        """Return the place of each request that the log does not show, or that a checkpointed value would hide."""
        listed = self.keys.items()
        return {key: abs(place) for key, (place, seq) in listed if key in dirty or not known_after < seq <= last}
