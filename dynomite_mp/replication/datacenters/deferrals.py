"""Decides which of two shards merges a key first, when both are missing writes of it.

Only a shard whose log still has its writes of a key can repeat them on top of the other's value. If the other shard
merged that key first, the later value would win, and one side's increments would be lost. So the other shard skips
the key. Its catch-up then claims nothing, like an interrupted one, and a later catch-up gets the source's result.

Invariants, so that every deferral ends:
- the source gets the shard's writes by itself: the shard's positions claim them, and the source is not blocked;
- the shard's log has dropped more writes of the key than the source's, so no shards wait for each other;
- after a deferral, the other sources come first, because one of them may wait for this shard.
"""

from dynomite_mp.protocol.log.messages import CatchingUp, RemoteStatus
from dynomite_mp.replication.datacenters.marks import Marks, covers
from dynomite_mp.replication.datacenters.positions import Positions


class Deferrals:
    """Of one catch-up."""

    def __init__(self, positions: Positions) -> None:
        self._positions = positions
        self._is_source_blocked = self.has_any = False

    def note_source(self, source: RemoteStatus) -> None:
        """Call this for each page."""
        self._is_source_blocked = source.catching_up == CatchingUp.WAITS

    def defers(self, key: bytes, theirs: Marks) -> bool:
        """Return whether to skip a key whose verdict has `is_source_exact`."""
        assert theirs.gap is not None
        has_dropped_more = covers(self._positions.dropped(), theirs.gap.earlier)
        if self._is_source_blocked or not has_dropped_more or self._positions.can_repeat(key, theirs.contains):
            return False
        self.has_any = True
        return True
