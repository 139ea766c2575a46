"""Chooses the rows of a catch-up's page that the shard merges.

    the source's keys are only added         the keys that are missing here
    a wrong clock has expired keys here      the same, and the hashes that are missing a field with a deadline
    the source evicts, and the shard less    all, except a missing key without a known write, or whose writer answers

Invariant: an eviction in another datacenter costs this shard only the keys that were last written there. If a third
datacenter has written such a key last, the key waits for that one's value. An unreachable writer may never answer, and
may have emptied the key. So the key is deleted as at the source. A deleted value is set aside unless it is overwritten.
A source without marks cannot tell an evicted key from a deleted one, so an operator decides; see floors.py.
A key that stays then returns to the source too.
"""

from collections.abc import Mapping
from enum import IntEnum

from dynomite_mp.datastore.interface import Datastore, Job
from dynomite_mp.protocol.log.messages import RemoteStatus
from dynomite_mp.replication.datacenters.copied_values import Mode, Page
from dynomite_mp.replication.datacenters.marks import Marks
from dynomite_mp.replication.datacenters.origins import place_of
from dynomite_mp.replication.datacenters.repeats import is_removal
from dynomite_mp.replication.datacenters.shipper import Shipper
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.saved_values import set_aside_values


class Eviction(IntEnum):
    """When a shard's datastore has had a policy that evicts keys."""

    NEVER = 0
    EARLIER = 1
    NOW = 2


def eviction_of(copy: LocalCopy) -> Eviction:
    if copy.datastore.evicts or not copy.datastore.can_keep_all_keys:
        return Eviction.NOW
    return Eviction.EARLIER if copy.ballot.may_have_evicted else Eviction.NEVER


def evicts_more(source: RemoteStatus | None, copy: LocalCopy) -> bool:
    return source is not None and source.eviction > eviction_of(copy)


def chosen(
    env: Environment, copy: LocalCopy, page: Page, shippers: Mapping[int, Shipper]
) -> Job[tuple[Page, dict[bytes, int]]]:
    """Return the page with those rows, and the place that has the value of each evicted key. 0: this shard has it."""
    rows, mine, writers = page.values.rows, page.mine, dict[bytes, int]()
    if page.mode in (Mode.ADDS, Mode.RELOADS):
        missing = yield from _missing(copy.datastore, page)
        rows = [row for row in rows if row[0] in missing]
    elif page.mode is Mode.MERGES and evicts_more(shippers[page.place].status, copy):
        removed = {key: Marks.unpacked(marks) for key, value, marks in rows if is_removal(copy.datastore, value)}
        latest = {key: _latest_writer(marks, page) for key, marks in removed.items()}
        writers = {key: place for key, place in latest.items() if place != page.place and place in shippers}
        doubted = [key for key in removed if not removed[key].has_overwrite(mine)]
        kept = {key for key in doubted if not latest[key] or (key in writers and shippers[writers[key]].status)}
        yield from set_aside_values(env, copy, [key for key in doubted if key not in kept], are_conflicts=True)
        rows = [row for row in rows if row[0] not in kept]
        forgotten = (place_of(one) for one, last in page.values.floor.items() if last > mine.get(one, 0))
        third = next((place for place in forgotten if place != page.place and place in shippers), 0)
        writers |= {key: third for key in doubted if not latest[key]}
    return page._replace(values=page.values._replace(rows=rows)), writers


def _latest_writer(marks: Marks, page: Page) -> int:
    """Return the place with the latest known write that the shard is missing, or 0."""
    new = marks.known_beyond(page.mine)
    return place_of(max(new, key=lambda origin: new[origin].clock)) if new else 0


def _missing(datastore: Datastore, page: Page) -> Job[set[bytes]]:
    rows = page.values.rows
    missing = set((yield from datastore.missing([key for key, _, _ in rows])))
    if page.mode is Mode.RELOADS and datastore.partial_values is not None:
        missing.update((yield from datastore.partial_values.missing([one for _, checks, _ in rows for one in checks])))
    return missing
