"""Keeps a renewed value in a catch-up, if the key has expired at the source before the renewal arrived there.

Invariant: a value that has all writes of the shard's key replaces it, unless its source has merged a write of that key
and asked for a whole value. A source that has lost a write to an expiry always asks. The times of expiry alone cannot
tell that loss from a key that its only writer has emptied or created again.
"""

from collections.abc import Callable

from dynomite_mp.replication.datacenters.copied_values import Mode, Page, Verdict
from dynomite_mp.replication.datacenters.lifetime import Lifetime
from dynomite_mp.replication.datacenters.marks import LIFETIME_DEADLINE, NO_DEADLINE, Marks, joined
from dynomite_mp.replication.datacenters.merger import Merger
from dynomite_mp.replication.datacenters.missing_values import MissingValues
from dynomite_mp.replication.datacenters.origins import place_of
from dynomite_mp.replication.datacenters.window import KeyWindow


class Renewal:
    """Of one key of a page, before `judge` changes its marks. `place` is the shard's. `is_removal`: whether the key is
    missing at the source."""

    def __init__(
        self, merger: Merger, page: Page, key: bytes, theirs: Marks, ours: Marks, window: KeyWindow, place: int,
        is_removal: Callable[[], bool],
    ) -> None:  # fmt: skip
        self._merger, self._page, self._key, self._theirs, self._window = merger, page, key, theirs, window
        self._place, self._is_removal, self._now_us = place, is_removal, merger.now_ms * 1000
        if theirs.supplier == place and self._waits_in_vain():
            theirs.supplier = 0
        self.is_stale, seen = bool(theirs.supplier), joined(page.values.seen, theirs.contains)
        has_merged = any(place_of(one) != page.place for one in theirs.known_beyond({}))
        is_doubted = self.is_stale or (theirs.request and has_merged)
        self._may_count = not page.is_whole and bool(is_doubted or ours.unseen(seen) or window.unseen(0, seen))

    @property
    def _lifetime(self) -> Lifetime:
        return self._merger.lifetimes.of(self._key, self._now_us)

    def _waits_in_vain(self) -> bool:
        """Return whether the source's existing key waits for this shard's renewed value without need. The source has
        renewed the key too, and has only marks of that write."""
        page, theirs = self._page, self._theirs
        if page.is_whole or page.forks or not self._merger.has_renewed(self._key):
            return False
        if page.origin not in theirs.known_beyond(page.mine):  # then it waits for a write that it has skipped
            return False
        own = self._lifetime
        return own.has_expired(self._now_us) and not (own.has_expired(theirs.complete_since) or self._is_removal())

    def is_needed(self, missing: MissingValues) -> bool:
        """Return whether the source needs the value of this shard after a deadline. Call this before `judge`.

        The source may have asked for the key, may have lost a write with it, or may have created it again."""
        page, theirs = self._page, self._theirs
        if not self._may_count or theirs.supplier not in (0, self._place) or page.forks:
            return False
        if missing.supplier_of(self._key):
            return False
        if self._merger.has_renewed(self._key) and (theirs.request or self._may_have_expired()):
            return self._lifetime.has_expired(self._now_us)
        return self._is_less_complete()

    def _may_have_expired(self) -> bool:
        """Return whether the source's key is missing after a new write that has neither deleted nor emptied it."""
        theirs, mine = self._theirs, self._page.mine
        is_written = bool(theirs.known_beyond(mine)) and not theirs.has_overwrite(mine)
        return is_written and theirs.complete_since != NO_DEADLINE and self._is_removal()

    def _is_less_complete(self) -> bool:
        """Return whether the source has created the key again after a deadline that was replaced in time here,
        by a client or by a merge."""
        if (since := self._theirs.complete_since) <= 0:
            return False
        own = self._lifetime
        deadline, copied = own.packed[LIFETIME_DEADLINE], Lifetime.of_copy(0, since)
        if own.has_expired(min(since, deadline - 1)):
            return own.outlasts(copied, self._now_us)
        # The window may have dropped the replaced deadline. A stale source then shows that it has passed.
        changes = (self._theirs.expired_by, *(mark.overwritten for mark in self._theirs.unseen(self._page.mine)))
        is_renewed = self.is_stale and self._merger.has_renewed(self._key) and max(changes) <= own.changed
        copied.note_copied_deadline(since // 1000, 0)
        return is_renewed and since < deadline and own.outlasts(copied, self._now_us)

    def _was_missed(self) -> bool:
        """Return whether the source's key may be missing only because of a deadline that this side has replaced."""
        page, theirs, now = self._page, self._theirs, self._now_us
        if not (self._may_count and self._window.items) or page.mode is not Mode.MERGES:
            return False
        if theirs.has_overwrite(page.mine):
            return False
        if self._is_less_complete():
            return True
        own = self._lifetime
        if not (own.outlasts(Lifetime.of_result(None, now), now) and (self.is_stale or self._is_removal())):
            return False
        if self.is_stale:  # a later deadline may have replaced this side's renewal
            return theirs.expired_by <= own.changed
        return any(one.clock == own.changed for one in self._window.unseen(0, theirs.contains))

    def corrected(self, verdict: Verdict) -> Verdict:
        """Keep the shard's value instead of taking one that has missed its renewal."""
        if not (verdict.takes and self._was_missed()):
            return verdict
        is_incomplete = self.is_stale and not verdict.repeats  # it is missing the writes for which the source waits
        if is_incomplete and not self._merger.has_renewed(self._key):
            self._merger.lifetimes.note_incomplete(self._key)
        return Verdict(False, verdict.marks, sends=True, asks=verdict.asks)
