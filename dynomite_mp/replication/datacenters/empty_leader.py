"""The keys for which a coordinator uses an isolated leader without a position.

Such a leader serves while no other datacenter is known to have the shard's keys. If one appears later, the leader still
has the only copy of its own writes. So the requests for those keys stay with it, and all others fail over.
"""

from collections.abc import Iterable
from typing import Final

from dynomite_mp.protocol.log.messages import Contents, Role, Status
from dynomite_mp.replication.log.election import is_on_new_disk

KEYS_MOST: Final = 100_000


def is_empty_leader(status: Status) -> bool:
    return status.role is Role.ISOLATED_LEADER and (status.contents == Contents.LOST or is_on_new_disk(status))


class LocalKeys:
    """The keys that this node's clients have written there. Beyond KEYS_MOST, every key counts as written."""

    def __init__(self) -> None:
        self._hashes: set[int] = set()

    def has(self, key: bytes) -> bool:
        return len(self._hashes) > KEYS_MOST or hash(key) in self._hashes

    def add(self, keys: Iterable[bytes]) -> None:
        self._hashes.update(hash(key) for key in keys if not self.has(key))

    def clear(self) -> None:
        self._hashes.clear()
