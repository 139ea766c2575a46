"""Chooses the rows of a catch-up's page that the shard merges.

    the source's keys are only added         the keys that are missing here
    a wrong clock has expired keys here      the same, and the hashes that are missing a field with a deadline
    the source evicts, and the shard less    all, except a missing key of which the source knows no new write

Invariant: an eviction in another datacenter deletes no key that only this one has written. A source whose table has
overflowed cannot tell an evicted key from a deleted one, so such a deletion is lost.
"""

from collections.abc import Sequence
from enum import IntEnum

from dynomite_mp.datastore.interface import Datastore, Job
from dynomite_mp.replication.datacenters.copied_values import Mode, Page
from dynomite_mp.replication.datacenters.marks import Marks
from dynomite_mp.replication.datacenters.repeats import is_removal
from dynomite_mp.replication.log.local_copy import LocalCopy


class Eviction(IntEnum):
    """When a shard's datastore has had a policy that evicts keys."""

    NEVER = 0
    EARLIER = 1
    NOW = 2


def eviction_of(copy: LocalCopy) -> Eviction:
    if copy.datastore.evicts or not copy.datastore.can_keep_all_keys:
        return Eviction.NOW
    return Eviction.EARLIER if copy.ballot.may_have_evicted else Eviction.NEVER


def chosen(copy: LocalCopy, page: Page, source: int) -> Job[tuple[Page, Sequence[bytes]]]:
    """Return the page with those rows, and the keys that the source may have evicted. `source`: its Eviction."""
    rows, evicted = page.values.rows, list[bytes]()
    if page.mode in (Mode.ADDS, Mode.RELOADS):
        missing = yield from _missing(copy.datastore, page)
        rows = [row for row in rows if row[0] in missing]
    elif page.mode is Mode.MERGES and source > eviction_of(copy):
        removed = ((key, Marks.unpacked(marks)) for key, value, marks in rows if is_removal(copy.datastore, value))
        evicted = [key for key, marks in removed if not marks.known_beyond(page.mine)]
        skipped = set(evicted)
        rows = [row for row in rows if row[0] not in skipped]
    return page._replace(values=page.values._replace(rows=rows)), evicted


def _missing(datastore: Datastore, page: Page) -> Job[set[bytes]]:
    rows = page.values.rows
    missing = set((yield from datastore.missing([key for key, _, _ in rows])))
    if page.mode is Mode.RELOADS and datastore.partial_values is not None:
        missing.update((yield from datastore.partial_values.missing([one for _, checks, _ in rows for one in checks])))
    return missing
