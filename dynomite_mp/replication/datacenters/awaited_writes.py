"""Keeps a supplier from taking a copied value that waits for one of its own writes. See stale_values.py.

The source's vector claims that write, so the merge history has dropped it. Only the table of changed keys can tell
whether it is later than the source's writes. Such a page therefore waits until the table has the shard's whole log.
"""

from typing import Final

from dynomite_mp.protocol.log.messages import RemoteValues
from dynomite_mp.replication.datacenters.copied_values import Mode, Page
from dynomite_mp.replication.datacenters.marks import Marks
from dynomite_mp.replication.datacenters.origins import place_of
from dynomite_mp.replication.log.entry_log import EntryLog

UNINDEXED_MOST: Final = 4  # entries; clients wait while the page's transaction adds them to the table


def awaited_keys(values: RemoteValues, place: int) -> list[bytes]:
    """Return the keys of a page that wait for that place."""
    return [key for key, _, packed in values.rows if packed and Marks.unpacked(packed).supplier == place]


def is_indexed(log: EntryLog) -> bool:
    return log.last - max(log.changes.span.through, log.first - 1) <= UNINDEXED_MOST


def awaits_later_write(page: Page, key: bytes, theirs: Marks, own: int) -> bool:
    """Return whether the source waits for a write of this shard that is later than all its marks."""
    mark = page.indexed.get(key, Marks()).writes.get(own) if theirs.supplier == place_of(own) else None
    if mark is None or mark.number > page.values.seen.get(own, 0) or page.mode is not Mode.MERGES or page.forks:
        return False
    return page.may_skip and all(one.clock < mark.clock for one in theirs.writes.values())
