"""What a replica remembers under fan-out, so that a hint neither repeats a write nor undoes a newer one.

A write from this datacenter that comes for the first time is always executed, in the order of arrival, as in Netflix
Dynomite. A hint, a whole value, and a write from another datacenter lose to a newer overwrite.

The memory is bounded and is lost at a restart, so these rules cannot make the replica exact. `on_doubt` gets the keys
that are to be reloaded from this datacenter's leader. A reload is ordered only with this datacenter's writes, so a hint
from another datacenter causes one only if its order matters.
"""

from array import array
from bisect import bisect_left
from collections.abc import Callable, Hashable, Iterable, Sequence
from typing import Final, NamedTuple

from dynomite_mp.protocol.command_lookup import CONFLICT_COMMUTE, CONFLICT_OVERWRITE, CONFLICT_WHOLE

REMEMBERED: Final = 200_000  # keys, and as many ids; up to twice that are kept


class Last(NamedTuple):
    """The newest timestamps of a key."""

    write: int = 0
    local_write: int = 0
    overwrite: int = 0
    only_key: int = 0
    """Of a local write that names no other key. With several keys, it may only have been read."""


UNKNOWN: Final = Last()


class KeyHashes:
    """A set of keys that takes eight bytes for each."""

    def __init__(self, hashes: Iterable[int]) -> None:
        self._hashes = array("q", sorted(hashes))

    def __contains__(self, key: object) -> bool:
        at = bisect_left(self._hashes, hash(key))
        return hash(key) in self._hashes[at : at + 1]


class RecentWrites:
    """`on_doubt(keys, is_hint)` is described above. `on_value(keys)` hears of a whole value that came in order."""

    def __init__(
        self, on_doubt: Callable[[Sequence[bytes], bool], None], on_value: Callable[[Sequence[bytes]], None]
    ) -> None:
        self._on_doubt = on_doubt
        self._on_value = on_value
        self._keys: dict[int, Last] = {}  # by a key's hash
        self._older_keys: dict[int, Last] = {}
        self._ids: set[int] = set()
        self._older_ids: set[int] = set()
        self.has_unknown_outcome = False
        """The datastore may not have executed an admitted write. Its hint is skipped, so only a repair can tell."""

    def admit(
        self, keys: Sequence[bytes], timestamp: int, write_id: Hashable, conflict: int, is_hint: bool, is_remote: bool
    ) -> bool:
        """Return whether the datastore is to execute the write, and remember the write if so."""
        is_value = conflict == CONFLICT_WHOLE
        known = [self._keys.get(one) or self._older_keys.get(one, UNKNOWN) for one in map(hash, keys)]
        is_late = any(last.write > timestamp for last in known)
        is_replaced = is_late and all(last.overwrite > timestamp for last in known)
        if is_hint:
            is_harmless = is_remote and (is_replaced or not is_late or conflict == CONFLICT_COMMUTE)
            self._on_doubt(() if is_harmless else keys, True)
        elif not is_remote and any(last.local_write > timestamp for last in known):
            self._on_doubt(keys, False)
        elif is_value and not is_late:
            self._on_value(keys)
        if (is_value and is_late) or (is_replaced and (is_hint or is_remote)):
            return False
        is_overwrite = is_value or conflict == CONFLICT_OVERWRITE
        if not is_overwrite and not self._is_new(hash(write_id)):
            return False
        if len(self._keys) >= REMEMBERED:
            self._keys, self._older_keys = {}, self._keys
        for key, last in zip(keys, known, strict=True):
            self._keys[hash(key)] = Last(
                max(last.write, timestamp),
                last.local_write if is_remote else max(last.local_write, timestamp),
                max(last.overwrite, timestamp) if is_overwrite else last.overwrite,
                last.only_key if is_remote or len(keys) > 1 else max(last.only_key, timestamp),
            )
        return True

    def written_since(self, unix_ms: int) -> KeyHashes:
        """Return the keys that this datacenter has written since then, as far as they are remembered."""
        tables, since = (self._keys, self._older_keys), unix_ms << 16
        return KeyHashes(key for table in tables for key, last in table.items() if last.only_key > since)

    def _is_new(self, write_id: int) -> bool:
        if write_id in self._ids or write_id in self._older_ids:
            return False
        if len(self._ids) >= REMEMBERED:
            self._ids, self._older_ids = set(), self._ids
        self._ids.add(write_id)
        return True

    def forget(self, write_id: Hashable) -> None:
        """Forget an admitted write that the datastore has not executed."""
        self._ids.discard(hash(write_id))
        self._older_ids.discard(hash(write_id))
