"""Finds the keys that a late replay would replace with a wrong result.

RENAME or SUNIONSTORE from a key that has expired since leaves its destination with neither the old value nor the new
one. The write must still run, because the rest of its transaction may delete its other sources.
"""

from collections.abc import Sequence

from dynomite_mp.datastore.redis.key_conflicts import by_key
from dynomite_mp.datastore.redis.merge import name_of
from dynomite_mp.datastore.redis.renames import copies_key, updates_in_place
from dynomite_mp.protocol.log.entries import DEADLINE, KEYS, KIND, RELOAD, WRITES, Entry, Write


def spoiled_keys(entries: Sequence[Entry], now_ms: int) -> list[bytes]:
    """See datastore.interface.Datastore.spoiled_keys."""
    writes = [write for entry in entries for one in entry.operations for write in one[WRITES]]
    changes = (one for one in writes if one[DEADLINE] > 0 or name_of(one) == b"persist")
    is_alive = {key: not 0 < write[DEADLINE] <= now_ms for write in changes for key in write[KEYS]}
    expired = {key for entry in entries for key, deadline in entry.present.items() if 0 < deadline <= now_ms}
    expired.update(key for write in writes if 0 < write[DEADLINE] <= now_ms for key in write[KEYS])
    return sorted({key for write in writes for key in _spoiled_by(write, expired, is_alive)})


def _spoiled_by(write: Write, expired: set[bytes], is_alive: dict[bytes, bool]) -> set[bytes]:
    """Return the keys that the write would replace with a wrong result, and that have not expired since."""
    keys = write[KEYS]
    if len(keys) < 2 or expired.isdisjoint(keys) or updates_in_place(write):
        return set()
    if copies_key(write):  # without a renewal, the destination has rightly expired too
        return {keys[1]} - expired if is_alive.get(keys[1]) else set()
    targets = {part[KEYS][0] for part in by_key(write) if part[KIND] == RELOAD}
    return {key for key in targets if is_alive.get(key, True)} if targets.isdisjoint(expired) else set()
