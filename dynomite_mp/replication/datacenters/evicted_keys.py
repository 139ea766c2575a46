"""Keeps a shard's whole values while it merges with datacenters that evict more.

Such a datacenter can evict a key at any time, and a write such as SADD then creates the key anew. Its value is then
only a part, although its vector claims all writes.

Invariant: such a value replaces the shard's only if it brings a write that the shard could not merge. In any other
conflict, the shard sends its own value instead of asking for that one. See page_rows.py for a catch-up.
"""

from collections.abc import Collection, Sequence

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.entries import CREATE, KEYS, KIND, MODIFY, Write
from dynomite_mp.replication.datacenters.marks import LIFETIME_CREATED
from dynomite_mp.replication.datacenters.merger import WHOLE, Arrived, Merger
from dynomite_mp.replication.datacenters.window import KeyWindow, Window
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.saved_values import set_aside_values


class EvictedKeys:
    """Of one transaction."""

    def __init__(self, env: Environment, copy: LocalCopy, window: Window, merger: Merger) -> None:
        self._env, self._copy, self._window, self._merger = env, copy, window, merger
        self.places: Collection[int] = ()
        """The places that evict more than this shard."""
        self._created: set[bytes] = set()
        self._inexact: set[bytes] = set()

    def note_writes(self, entry: Arrived, writes: Sequence[Write]) -> None:
        """Call this before the writes are merged. A key that a concurrent write has created here too is not evicted."""
        if entry.place not in self.places:
            return
        self._inexact.update(key for one in writes if len(one[KEYS]) > 1 for key in one[KEYS])
        changed = (one[KEYS][0] for one in writes if one[KIND] in (MODIFY, CREATE) and len(one[KEYS]) == 1)
        self._created.update(key for key in entry.absent.intersection(changed) if self._predates(entry, key))
        conditional = {key for one in writes if one[KIND] == CREATE for key in one[KEYS]}
        self._merger.evicted.update(key for key in conditional if self._predates(entry, key))

    def _predates(self, entry: Arrived, key: bytes) -> bool:
        """Return whether the key has existed here before the writes that are concurrent with the entry."""
        unseen = (self._window.keys.get(key) or KeyWindow()).unseen(entry.origin, entry.seen)
        created = self._merger.lifetimes.of(key, self._merger.now_ms * 1000).packed[LIFETIME_CREATED]
        return all(created < item.clock for item in unseen)

    def note_unmerged(self, key: bytes) -> None:
        """Record that the merge rules cannot be exact for the key, because the log has dropped a concurrent write."""
        self._inexact.add(key)

    def _needs_value(self, key: bytes) -> bool:
        _, is_needed, _ = self._merger.to_want.get(key, (0, False, 0))
        window = self._window.keys.get(key) or KeyWindow()
        return bool(is_needed or window.skipped or self._copy.missing.supplier_of(key))

    def settle(self, present: Collection[bytes]) -> Job[dict[bytes, tuple[bool, int]]]:
        """Call this after the transaction. Withdraw the needless requests, and return the keys to send instead, as in
        Arrivals.to_send. A key that needs the other value, although that is only a part, is set aside."""
        merger, sent = self._merger, dict[bytes, tuple[bool, int]]()
        created = sorted(self._created)
        if not self._env.limits.is_cache:
            lost = list(filter(self._needs_value, created))
            yield from set_aside_values(self._env, self._copy, lost, are_conflicts=True)
        for key, (place, _, form) in list(merger.to_want.items()):
            is_inexact = key in self._inexact and key not in self._created
            if place in self.places and not (is_inexact or self._needs_value(key)):
                del merger.to_want[key]
                sent[key] = False, form
        return sent | {key: (True, WHOLE) for key in created if key in present and not self._needs_value(key)}
