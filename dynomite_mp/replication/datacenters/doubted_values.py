"""Whole values that may not have exactly the writes of their vector.

A value is missing a claimed write if it is stale (stale_values.py), or after a rollback (rollbacks.py). It can have an
unclaimed write after an unfinished catch-up, or from a checkpoint. See copied_values.py for the comparison itself.
"""

from collections.abc import Collection, Mapping
from dataclasses import replace

from dynomite_mp.replication.datacenters import rollbacks
from dynomite_mp.replication.datacenters.awaited_writes import awaits_later_write
from dynomite_mp.replication.datacenters.copied_values import Mode, Page, Verdict, is_ahead, judge
from dynomite_mp.replication.datacenters.marks import Marks, Seen, covers, joined
from dynomite_mp.replication.datacenters.merger import Arrived
from dynomite_mp.replication.datacenters.origins import Slot, remote_origins, slot
from dynomite_mp.replication.datacenters.window import KeyWindow
from dynomite_mp.replication.log.entry_log import UNLIMITED


def has_lost_entries(origins: Mapping[int, int], entry: Arrived) -> bool:
    """Return whether the sender is missing entries of its own. Its checkpoint may still have their writes."""
    return is_ahead(remote_origins(origins), {**entry.seen, entry.origin: UNLIMITED}, entry.place)


def has_unclaimed_copies(origins: Mapping[int, int], seen: Seen) -> bool:
    """Return whether an unfinished catch-up may have brought writes that only a receiver with that vector claims. It
    must not repeat them on top of a value."""
    return not covers(origins, {one: min(last, origins.get(slot(Slot.COPIED, one), 0)) for one, last in seen.items()})


def judge_doubted(
    page: Page, key: bytes, theirs: Marks, ours: Marks, window: KeyWindow, own: int, absent: Collection[int],
    asked: int, origins: Mapping[int, int],
) -> Verdict:  # fmt: skip
    """See `judge` for the arguments. `origins` are the shard's."""
    if theirs.supplier and page.mode is Mode.MERGES:
        # A stale value wins only by a known write. A floor raises a mark's number, but not its clock.
        merged = {one: origins.get(slot(Slot.CLOCK, one), 0) for one in theirs.writes}
        theirs.limit({one: page.mine.get(one, 0) for one, at in merged.items() if theirs.writes[one].clock <= at})
    forked = rollbacks.positions_of_key(page.forks, theirs, page.indexed.get(key, Marks())) if page.forks else {}
    if not forked:
        is_awaited = awaits_later_write(page, key, theirs, own)
        verdict = judge(page, theirs, ours, window, own, absent, asked, is_kept=key in page.kept)
        keeps_own = is_awaited and verdict.takes and verdict.marks is not None
        return Verdict(False, verdict.marks, sends=True, asks=verdict.asks) if keeps_own else verdict
    misses_write = not asked and rollbacks.misses_write(page.forks, theirs, page.indexed.get(key, Marks()))
    ours = replace(ours, contains={one: last for one, last in ours.contains.items() if one not in forked})
    verdict = judge(page._replace(mine=page.mine | forked), theirs, ours, window, own, absent, asked)
    if misses_write and page.mode is Mode.MERGES and not theirs.unseen(joined(page.mine | forked, ours.contains)):
        return Verdict(sends=verdict.takes or verdict.sends, asks=verdict.asks)
    # The value may be missing a write that its vector claims, and a third datacenter may have that write.
    return verdict._replace(sends=True) if verdict.takes and UNLIMITED in forked.values() else verdict
