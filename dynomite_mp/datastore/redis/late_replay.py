"""Keeps a replay from destroying a committed value with a write that it cannot repeat, and that may be uncommitted.

RENAME or SUNIONSTORE from a key that has expired since would leave its destination with neither the old value nor the
new one. A follower reloads such a key. A replica without a leader may have the last copy, so it keeps the old value as
a dirty key.
"""

from collections.abc import Iterator, Sequence

from dynomite_mp.datastore.redis.key_conflicts import by_key
from dynomite_mp.datastore.redis.merge import name_of
from dynomite_mp.datastore.redis.renames import copies_key, updates_in_place
from dynomite_mp.protocol.log.entries import DEADLINE, KEYS, KIND, OVERWRITE, RELOAD, SOURCE, WRITES, Entry, Write


def keeping_destinations(entries: Sequence[Entry], commit: int, now_ms: int) -> list[Entry]:
    """See datastore.interface.Datastore.for_replay."""
    uncommitted = [entry for entry in entries if entry.seq > commit]
    writes = (write for entry in uncommitted for one in entry.operations for write in one[WRITES])
    changes = (one for one in writes if one[DEADLINE] > 0 or name_of(one) == b"persist")
    is_alive = {key: not 0 < write[DEADLINE] <= now_ms for write in changes for key in write[KEYS]}
    return [_guarded(entry, is_alive, now_ms) if entry.seq > commit else entry for entry in entries]


def _guarded(entry: Entry, is_alive: dict[bytes, bool], now_ms: int) -> Entry:
    """`is_alive` goes by the last change of each key's deadline."""
    expired = {key for key, deadline in entry.present.items() if 0 < deadline <= now_ms}
    absent = set(entry.absent)

    def guarded(writes: Sequence[Write]) -> Iterator[Write]:
        for write in writes:
            is_kept = _spoiled_by(write, expired, is_alive) - absent
            yield from by_key(write) if is_kept else (write,)
            if 0 < write[DEADLINE] <= now_ms:
                expired.update(write[KEYS])
            elif write[KIND] == OVERWRITE:
                expired.difference_update(write[KEYS])

    return entry._replace(operations=[(*one[:4], list(guarded(one[WRITES])), one[SOURCE]) for one in entry.operations])


def _spoiled_by(write: Write, expired: set[bytes], is_alive: dict[bytes, bool]) -> set[bytes]:
    """Return the keys that the write would replace with a wrong result, and that have not expired since."""
    keys = write[KEYS]
    if len(keys) < 2 or expired.isdisjoint(keys) or updates_in_place(write):
        return set()
    if copies_key(write):  # without a renewal, the destination has rightly expired too
        return {keys[1]} - expired if is_alive.get(keys[1]) else set()
    targets = {part[KEYS][0] for part in by_key(write) if part[KIND] == RELOAD}
    return {key for key in targets if is_alive.get(key, True)} if targets.isdisjoint(expired) else set()
