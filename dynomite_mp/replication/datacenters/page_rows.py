"""Chooses the rows of a catch-up's page that the shard merges.

    the source's keys are only added         the keys that are missing here
    keys have expired early, or are evicted  the same, and the hashes that are missing a field with a deadline
    the source evicts, and the shard less    all, except a missing key without a known write, or whose supplier answers
    a wrong clock has expired keys there     all, except a smaller value without a new write; others are set aside

Invariant: an eviction at the source deletes no key that a third datacenter can supply. The key waits for the value of
a datacenter that evicts less and has its writes, or else for that of its last writer.
An unreachable supplier may never answer, and the writes may have emptied the key. So the key is then deleted as at the
source. A deleted value is set aside unless it is overwritten. So is one that a change of the evicted key replaces.
A source without marks cannot tell an evicted key from a deleted one, so an operator decides; see floors.py.
A key that stays then returns to the source too.
"""

from collections.abc import Container, Mapping, Sequence

from dynomite_mp.datastore.interface import Datastore, Job
from dynomite_mp.protocol.log.entries import Write
from dynomite_mp.replication.datacenters import early_expiry, reloads
from dynomite_mp.replication.datacenters.copied_values import Mode, Page
from dynomite_mp.replication.datacenters.floors import Floors
from dynomite_mp.replication.datacenters.marks import Mark, Marks, covers, joined
from dynomite_mp.replication.datacenters.origins import Slot, place_of, slot
from dynomite_mp.replication.datacenters.positions import Positions
from dynomite_mp.replication.datacenters.repeats import is_removal
from dynomite_mp.replication.datacenters.shipper import Shipper
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.saved_values import set_aside_expired, set_aside_values


def chosen(
    env: Environment, copy: LocalCopy, page: Page, positions: Positions, shippers: Mapping[int, Shipper]
) -> Job[tuple[Page, dict[bytes, int]]]:
    """Return the page with those rows, and the place that has the value of each evicted key. 0: this shard has it."""
    rows, mine, source, suppliers = page.values.rows, page.mine, shippers[page.place], dict[bytes, int]()
    page = page._replace(origins=page.origins | reloads.of_page(env, copy, page, source, positions.place))
    if page.mode in (Mode.ADDS, Mode.RELOADS):
        missing = yield from _missing(copy.datastore, page)
        rows = [row for row in rows if row[0] in missing]
    elif page.mode is Mode.MERGES and reloads.evicts_more(source.status, copy):
        removed = {key: Marks.unpacked(marks) for key, value, marks in rows if is_removal(copy.datastore, value)}
        thirds = _Thirds(copy, page, positions, shippers)
        found = {key: thirds.supplier(key, marks.known_beyond(mine)) for key, marks in removed.items()}
        doubted = [key for key, marks in removed.items() if not marks.has_overwrite(mine)]
        unwritten = {key for key in doubted if not removed[key].known_beyond(mine)}
        kept = unwritten | {key for key in doubted if found[key] and shippers[found[key]].status}
        deleted = [key for key in doubted if key not in kept]
        yield from set_aside_values(env, copy, deleted + _created_again(copy, page, removed), are_conflicts=True)
        rows = [row for row in rows if row[0] not in kept]
        forgotten = (place_of(one) for one, last in page.values.floor.items() if last > mine.get(one, 0))
        third = next((place for place in forgotten if place != page.place and place in shippers), 0)
        suppliers = {key: place for key, place in found.items() if place} | dict.fromkeys(sorted(unwritten), third)
    return page._replace(values=page.values._replace(rows=rows)), suppliers


def with_kept_keys(
    env: Environment, copy: LocalCopy, page: Page, marks: Mapping[bytes, Marks], source: Shipper, place: int,
    floors: Floors,
) -> Job[Page]:  # fmt: skip
    """Name the keys and fields that stay; see early_expiry.py. Set aside the others that may lose something to an
    early expiry. `place` is the shard's, and `marks` are those of its keys."""
    until_ms = early_expiry.doubted_until_ms(env, copy, source, place, page.values.clock)
    if not (until_ms and page.has_history) or page.mode in (Mode.ADDS, Mode.RELOADS):
        return page
    rows = [(key, value, Marks.unpacked(packed)) for key, value, packed in page.values.rows]
    unwritten, forgotten = dict[bytes, Sequence[Write]](), dict[bytes, Sequence[Write]]()
    for key, value, theirs in rows if page.mode is Mode.MERGES else ():
        mine = joined(page.mine, marks[key].contains) if key in marks else page.mine
        if theirs.known_beyond(mine) or copy.missing.supplier_of(key):
            continue
        if covers(mine, page.values.floor) and not theirs.unseen(mine):
            unwritten[key] = value
        elif floors.keeps_lost(source):
            forgotten[key] = value
    datastore, now_ms = copy.datastore, env.wall_ms()
    unwritten |= early_expiry.removals(datastore, forgotten)
    kept = yield from early_expiry.incomplete(datastore, unwritten, until_ms, now_ms)
    fields = yield from early_expiry.missing_fields(datastore, forgotten, until_ms, now_ms)
    if not env.limits.is_cache and (lost_ms := reloads.expired_until_ms(env, copy, source, place)):
        taken = (row for row in rows if row[0] not in kept and row[0] not in fields)
        values = {key: value for key, value, theirs in taken if not theirs.has_overwrite(page.mine)}
        hashes = yield from early_expiry.missing_fields(datastore, values, lost_ms, now_ms, 2 * env.limits.skew_ms)
        yield from set_aside_values(env, copy, list(hashes), are_conflicts=True)
        others = [write for key, value in values.items() if key not in hashes for write in value]
        yield from set_aside_expired(env, copy, others, lost_ms)
    return page._replace(kept=kept, kept_fields=(yield from early_expiry.writes_of(datastore, fields, now_ms)))


def _created_again(copy: LocalCopy, page: Page, removed: Container[bytes]) -> list[bytes]:
    """Return the keys that a new write, such as HSET, has found missing at the source."""
    merged_us = copy.origins.get(slot(Slot.CLOCK, page.origin), 0)
    marked = ((key, Marks.unpacked(marks)) for key, _, marks in page.values.rows if key not in removed)
    return [key for key, one in marked if one.complete_since > merged_us and one.known_beyond(page.mine)]


class _Thirds:
    """The shards of the datacenters other than the page's source."""

    def __init__(self, copy: LocalCopy, page: Page, positions: Positions, shippers: Mapping[int, Shipper]) -> None:
        self._positions = positions
        self._statuses = {place: one.status for place, one in shippers.items() if place != page.place}
        whole = {place: own for place, own in self._statuses.items() if own and not reloads.evicts_more(own, copy)}
        self._vectors = {place: positions.shared(place, own.origins, place) for place, own in whole.items()}

    def supplier(self, key: bytes, new: Mapping[int, Mark]) -> int:
        """Return the place to ask for a key with these new writes, or 0. Only the shard's own lost writes wait for an
        unreachable datacenter that may not have them. All deletions of the source would be too many to remember."""
        if not new:
            return 0
        writer = place_of(max(new, key=lambda origin: new[origin].clock))
        owners = [place for place in self._positions.owners(key) if place in self._statuses]
        if holders := [place for place in owners if self._has_writes(place, new)]:
            return writer if writer in holders else holders[0]
        absent = (place for place in owners if writer == self._positions.place and not self._statuses[place])
        return writer if writer in self._statuses else next(absent, 0)

    def _has_writes(self, place: int, new: Mapping[int, Mark]) -> bool:
        writes = {origin: mark.number for origin, mark in new.items() if place_of(origin) != place}
        return place in self._vectors and covers(self._vectors[place], writes)


def _missing(datastore: Datastore, page: Page) -> Job[set[bytes]]:
    rows = page.values.rows
    missing = set((yield from datastore.missing([key for key, _, _ in rows])))
    if page.mode is Mode.RELOADS and datastore.partial_values is not None:
        missing.update((yield from datastore.partial_values.missing([one for _, checks, _ in rows for one in checks])))
    return missing
