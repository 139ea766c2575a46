"""Finds the keys that commands such as RENAME have replaced at the sender of a hand-over.

After a wrong clock, the leader keeps its own value of a key that may have expired early at the sender. That must not
apply to a replaced key, or one half of a RENAME would be merged without the other.
"""

from collections.abc import Iterable

from dynomite_mp.datastore.interface import Datastore
from dynomite_mp.protocol.log.entries import DEADLINE, KEYS, KIND, OVERWRITE, RELOAD, Entry, Write


def replaced_by(write: Write, datastore: Datastore) -> list[bytes]:
    """Return the keys whose values a write of several keys takes away or replaces."""
    keys = write[KEYS]
    if len(keys) < 2 or keys[0] in keys[1:] or datastore.updates_in_place(write):
        return []
    return [part[KEYS][0] for part in datastore.by_key(write) if part[KIND] == RELOAD]


class ReplacedKeys:
    def __init__(self, datastore: Datastore) -> None:
        self._datastore = datastore
        self.intact: set[bytes] = set()
        """The replaced keys. If a value has expired since, its key and its former names are left out."""
        self.expiring: set[bytes] = set()
        """The replaced keys whose values have had a deadline."""
        self._former_names: dict[bytes, set[bytes]] = {}

    def note(self, entry: Entry, writes: Iterable[Write]) -> None:
        self.note_missing(entry.absent)
        expiring = {key for key, deadline in entry.present.items() if deadline > 0}
        for write in writes:
            keys, replaced = write[KEYS], replaced_by(write, self._datastore)
            is_copy = bool(replaced) and self._datastore.copies_key(write)
            copies_deadline = is_copy and keys[0] in expiring
            names = self._former_names.pop(keys[0], set()) if is_copy and keys[0] in replaced else None
            for key in keys if write[KIND] == OVERWRITE else replaced:
                expiring.discard(key)
                self.expiring.discard(key)
                self._former_names.pop(key, None)
            if names is not None:
                names.add(keys[0])
                self._former_names[keys[1]] = names
            expiring.update(keys[1:] if copies_deadline else keys if write[DEADLINE] > 0 else ())
            self.intact.update(replaced)
        self.expiring |= expiring & self.intact

    def note_missing(self, keys: Iterable[bytes]) -> None:
        for key in self.expiring.intersection(keys):
            self.expiring.remove(key)
            self.intact.difference_update([key], self._former_names.pop(key, ()))
