"""Follows a doubtful value to the keys that entries have computed from it."""

from collections.abc import Iterable, Sequence

from dynomite_mp.protocol.log.entries import KEYS, KIND, OVERWRITE, WRITES, Entry


def linked_keys(entries: Iterable[Entry]) -> list[Sequence[bytes]]:
    """Return the keys of each write that may compute one key from another."""
    writes = (write for entry in entries for operation in entry.operations for write in operation[WRITES])
    return [write[KEYS] for write in writes if len(write[KEYS]) > 1 and write[KIND] != OVERWRITE]


def with_results(keys: Iterable[bytes], linked: Iterable[Sequence[bytes]]) -> dict[bytes, None]:
    found = dict.fromkeys(keys)
    for group in linked:
        if not found.keys().isdisjoint(group):
            found |= dict.fromkeys(group)
    return found
