"""The receiver's state of one catch-up. See catch_up.py."""

import logging
from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from dynomite_mp.datastore.interface import Datastore, Job
from dynomite_mp.protocol.log.entries import COMMAND, Write
from dynomite_mp.protocol.log.messages import Keys, RemoteFetch, RemoteStatus, RemoteValues
from dynomite_mp.replication.copy import FULL, Cursor, Pass
from dynomite_mp.replication.datacenters.awaited_writes import awaited_keys, is_indexed
from dynomite_mp.replication.datacenters.copied_values import Mode, Page
from dynomite_mp.replication.datacenters.deferrals import Deferrals
from dynomite_mp.replication.datacenters.marks import Seen, joined
from dynomite_mp.replication.datacenters.origins import Slot, is_base, place_of, slot
from dynomite_mp.replication.datacenters.positions import Positions
from dynomite_mp.replication.datacenters.reloads import reloads_from
from dynomite_mp.replication.datacenters.shipper import Shipper
from dynomite_mp.replication.datacenters.supplier import PAGE_BYTES, PAGE_KEYS_MOST
from dynomite_mp.replication.log.entry_log import EntryLog

log = logging.getLogger("dynomite_mp.io")

PAGES_AHEAD: Final = 8
SMALL_PAGES: Final = 4  # count as one, or the round trip would limit the rate of small keys
PATIENCE_SILENCES: Final = 4
CHANGED: Final = Pass(which=Keys.CHANGED)
"""It also follows a scan of all keys, for the marks of the deleted ones."""


class Source(NamedTuple):
    shipper: Shipper
    target: tuple[str, int]
    """Its leader and term when the catch-up began."""


@dataclass(slots=True)
class Round:
    """One catch-up. It has several sources only to fill the shard, or to replace its keys."""

    mode: Mode
    sources: deque[Source]
    logged: Seen | None
    """After a notice, in a search, or for an empty cache: the writes that are not fetched. No position rises then."""
    passes: deque[Pass] = field(default_factory=deque)
    sent: set[bytes] = field(default_factory=set)  # see Page
    has_keys: bool | None = None
    is_full: bool = False
    is_portable: bool = False
    listed: Keys = Keys.EXPIRING  # in Mode.RELOADS
    keeps_keys: bool = False
    """The shard has keys from an earlier source, whose writes these sources are missing."""
    adding: set[int] = field(default_factory=set)
    """The places of the sources that own those keys. They delete no key, and the other sources replace their ranges."""
    decision: dict[int, int] = field(default_factory=dict)
    """The origins that keep the choice of sources through restarts and elections. The first page stores them."""
    is_repeated: bool = False
    """It has begun again by a stored choice; see chosen_sides.py."""
    is_partial: bool = False
    """The shard's keys have no position, and these sources own only some of them. The rest stay."""
    results: dict[int, Seen] = field(default_factory=dict)
    floor: Seen = field(default_factory=dict)
    unnamed: Seen = field(default_factory=dict)  # the floor in the last page
    cursor: Cursor = 0
    own_after: int = 0  # where the scan of this shard's keys goes on
    fetch: RemoteFetch | None = None
    index: int = 0
    arrived: dict[int, RemoteValues] = field(default_factory=dict)
    rest: list[tuple[bytes, Sequence[Write], bytes]] = field(default_factory=list)  # see `split`
    moved_ms: float = 0.0
    failures: int = 0
    notices: dict[int, int] = field(default_factory=dict)
    needs_result: bool = False
    """The source waits for the result of a write that this shard may have lost."""
    search: tuple[int, int] | None = None
    """If the round only looks for such results: the origins of the shard and of the source."""
    deferrals: Deferrals | None = None
    ended: Shipper | None = None  # the last source that has sent all its pages
    began_as: object = None  # see `continuing`
    awaited: dict[int, list[bytes]] = field(default_factory=dict)  # by page; see awaited_writes.py

    def continuing(self, interrupted: "Round | None") -> "Round":
        """Return the interrupted round if it began exactly as this new one, and otherwise this one. Its cursor is still
        valid then, because each source is the same process in the same term."""
        sources = [(one, target, one.incarnation) for one, target in self.sources]
        self.began_as = self.mode, sources, self.logged, self.adding, self.keeps_keys, self.is_partial, self.decision
        if interrupted is None or not interrupted.results or interrupted.began_as != self.began_as:
            return self
        if self.mode not in (Mode.FILLS, Mode.MERGES):  # the other modes rely on what other shards do meanwhile
            return self
        interrupted.fetch = None
        return interrupted

    def plan(self, *, is_full: bool) -> None:
        only_adds = self.mode is Mode.ADDS or (self.sources and self.sources[0].shipper.remote.place in self.adding)
        deletes = self.has_keys and not only_adds
        scans = FULL[: 1 + bool(deletes)] if is_full else ()
        passes = (Pass(which=self.listed),) if self.mode is Mode.RELOADS else (*scans, CHANGED)
        self.passes, self.is_full, self.cursor, self.fetch = deque(passes), is_full, 0, None

    def replaces(self, origin: int, number: int) -> bool:
        """Return whether that entry must not be merged meanwhile. It could create a key behind the scan of the shard's
        keys, and the source no longer knows whether a later write has deleted that key."""
        return self.is_full and self.mode is not Mode.ADDS and number <= self.unnamed.get(origin, 0)

    def repeats(self, tried: Collection[Shipper]) -> bool:
        """Return whether it only fetches more changed keys from one of these sources."""
        is_full = self.is_full and self.sources  # `_end_fetch` plans the next source's scan
        return self.mode is Mode.MERGES and bool(tried) and not is_full and all(one in tried for one, _ in self.sources)

    def ask(self, keys: Sequence[bytes], positions: Positions, forks: Seen, number: int, now_ms: float) -> RemoteFetch:
        """Return a new fetch that begins at the cursor, or one for these keys."""
        have, cursor = self.vector_for(keys, positions, forks), 0 if keys else self.cursor
        (_, (_, term)), which = self.sources[0], self.passes[0].which
        fetch = RemoteFetch(term, positions.place, number, PAGES_AHEAD, which, cursor, have, keys)
        takes_all = which == Keys.CHANGED and self.is_full and not self.has_keys
        scanned = self.results.get(self.sources[0].shipper.remote.place, {}) if takes_all else {}
        self.fetch = fetch._replace(is_portable=self.is_portable, scanned=scanned)
        self.index, self.arrived, self.awaited, self.rest, self.moved_ms = 0, {}, {}, [], now_ms
        return self.fetch

    def on_values(self, values: RemoteValues) -> None:
        if self.fetch is not None and values.scan == self.fetch.scan and values.number >= self.index:
            self.arrived.setdefault(values.number, values)
            if self.mode is Mode.MERGES and (keys := awaited_keys(values, self.fetch.place)):
                self.awaited[values.number] = keys

    def awaits_table(self, entries: EntryLog) -> bool:
        """Return whether the next page needs entries that the table of changed keys does not have yet."""
        return self.fetch is not None and self.index in self.awaited and not is_indexed(entries)

    def check_timeout(self, now_ms: float, silence_ms: int, part_ms: float) -> None:
        """Request a lost page again. `part_ms`: when the last part of a page has arrived. The timeout doubles, because
        the source may be reading a large value."""
        timeout_ms = PATIENCE_SILENCES * silence_ms * 2**self.failures
        if self.index not in self.arrived and now_ms > max(self.moved_ms, part_ms) + timeout_ms:
            self.failures += self.fetch is not None
            self.fetch = None

    def own_keys(self, datastore: Datastore, owns: Callable[[bytes], bool]) -> Job[list[bytes]]:
        """Return the next page of the shard's keys that the source owns too. An empty page needs no fetch."""
        assert isinstance(self.cursor, int)
        self.own_after, keys = yield from datastore.scan(self.cursor, 4 * PAGE_KEYS_MOST)
        if not (keys := list(filter(owns, keys))):
            self.cursor = self.own_after
            if not self.cursor:
                self.passes.popleft()
        return keys

    def vector_for(self, keys: Sequence[bytes], positions: Positions, forks: Seen) -> Seen:
        """Return RemoteFetch.have. A question about the shard's keys has the vector at which the scan began."""
        place = self.sources[0].shipper.remote.place
        have = self.results[place] if keys else joined(positions.now(place), self.logged or {})
        return have | {origin: min(fork, have.get(origin, 0)) for origin, fork in forks.items()}

    def conclude(self, name: str, by_place: dict[int, Shipper]) -> None:
        """Report its end. If it has deferred keys, move its source behind the others instead."""
        assert self.ended is not None
        if self.deferrals and self.deferrals.has_any:
            by_place[self.ended.remote.place] = by_place.pop(self.ended.remote.place)
        else:
            self.ended.answered.clear()
            log.info("shard %s: the catch-up from %s is complete", name, self.ended.remote.datacenter)

    def deferrals_of(
        self, page: Page, positions: Positions, shippers: Mapping[int, Shipper], orphaned: Callable[[Seen], Seen],
        notice: int,
    ) -> Deferrals | None:  # fmt: skip
        if self.mode is Mode.MERGES and not self.search:
            self.deferrals = self.deferrals or Deferrals(positions, shippers, orphaned)
            self.deferrals.note_page(page.place, page.values, page.mine, notice, is_full=self.is_full)
        return self.deferrals

    def split(self, fitting: Callable[[Iterable[bytes]], int]) -> None:
        """Keep only the keys of the next page that fit into one transaction. The others follow as a page of their own,
        as if the source had read two pages at the same entry."""
        values = self.arrived[self.index]
        count = fitting(key for key, _, _ in values.rows)
        self.arrived[self.index] = values._replace(rows=values.rows[:count])
        self.rest[:0] = values.rows[count:]

    def advance(self, values: RemoteValues, now_ms: float) -> RemoteFetch | None:
        """Go on behind a page. Return the credit for the source's next one. No source is left after the last page."""
        assert self.fetch is not None
        if self.rest:
            self.arrived[self.index], self.rest = values._replace(rows=self.rest), []
            return None
        self.awaited.pop(self.index, None)
        self.index, self.moved_ms, self.failures = self.index + 1, now_ms, 0
        if values.cursor is None:
            self._end_fetch()
            return None
        self.cursor = self.cursor if self.fetch.keys else values.cursor
        size_bytes = sum(len(write[COMMAND]) for _, writes, _ in values.rows for write in writes)
        are_small = not self.has_keys and size_bytes < PAGE_BYTES // SMALL_PAGES
        until = self.index + PAGES_AHEAD * (SMALL_PAGES if are_small else 1)
        return self.fetch._replace(until=until, have={}, keys=(), is_credit=True, scanned={})

    def _end_fetch(self) -> None:
        assert self.fetch is not None
        self.cursor, self.fetch = self.own_after if self.fetch.keys else 0, None
        if not self.cursor:
            self.passes.popleft()
        if not self.passes:
            self.ended = self.sources.popleft().shipper
            self.plan(is_full=True)

    def page_of_keys(self, source: Shipper, values: RemoteValues, *, is_last: bool) -> Page:
        """Return a page of Mode.RELOADS. It has no values, so it claims no writes."""
        origin = source.incarnation.origin
        origins = {origin: 0, **(self.notices if is_last else {})}
        return Page(source.remote.place, origin, values, self.mode, {}, True, False, origins, is_last=is_last)

    def bases(self, positions: Positions, *, is_first: bool, is_last: bool) -> dict[int, int]:
        """Return the origins of a page after which the other datacenters must scan all keys."""
        if is_first and self.is_partial:
            places = [one.remote.place for one, _ in self.sources]
            return _base_without(places, positions) | {slot(Slot.FILL, one): 1 for one in places}
        gives_up = self.mode is Mode.REPLACES and (is_first or is_last)  # a third datacenter may have those writes
        # This base has no keys. A shard that added them during the copy would undo the chosen side's deletions.
        is_due = gives_up or (is_last and self._has_undone_base(positions))
        return _base_without(positions.remote, positions) if is_due else {}

    def _has_undone_base(self, positions: Positions) -> bool:
        """Return whether the shard has taken the values of an earlier base, whose source is missing the shard's own.

        Two shards that have given up writes may have kept different ones, which no vector shows. Each then takes the
        other's values. So the values of the latest base count, and its shard needs a new base once it has changed them.
        """
        vectors = ((positions.now(place), seen) for place, seen in self.results.items())
        bases = ((bases_beyond(mine, seen), bases_beyond(seen, mine)) for mine, seen in vectors)
        is_merge = self.mode is Mode.MERGES and not self.logged
        return is_merge and any(ours and theirs and max(ours) > max(theirs) for ours, theirs in bases)

    def result(self, positions: Positions, stored: Mapping[int, int]) -> dict[int, int]:
        """Return the origins of the last page. `stored` are those before it."""
        if self.logged:
            return self.notices
        if self.mode is Mode.ADDS:
            bases = {place: {one: n for one, n in seen.items() if is_base(n)} for place, seen in self.results.items()}
            own = positions.new_base(bases.values()) if self._joins_bases(positions) else {}
            return positions.raised(bases) | own
        origins = positions.raised(self.results) | self.notices
        for origin in {one for seen in self.results.values() for one in seen if place_of(one) not in self.results}:
            if place_of(origin) != positions.place and origins[origin] > stored.get(origin, 0):
                origins[slot(Slot.PASSED, origin)] = origins[origin]
        if self.mode is Mode.FILLS:
            origins[slot(Slot.FILL)] = stored.get(slot(Slot.FILL), 0) // 2 * 2 + 2
            origins |= {slot(Slot.FLOOR, one): last for one, last in self.floor.items() if not is_base(last)}
        return origins | _base_without(self.results.keys() - self.adding, positions) if self.keeps_keys else origins

    def _joins_bases(self, positions: Positions) -> bool:
        """Return whether the added keys need a base of their own. A third datacenter may join the same bases in another
        order, and so keep other values. Equal vectors would hide that."""
        has_third = len({one.datacenter for one in positions.remote.values()}) > 1
        return has_third and any(bases_beyond(positions.now(place), seen) for place, seen in self.results.items())


def _base_without(places: Collection[int], positions: Positions) -> dict[int, int]:
    """Return the origins of a new base, which has no keys of those places."""
    base = positions.new_base()
    return base | {slot(Slot.REPLACED, origin, one): 1 for origin in base for one in places}


def bases_beyond(vector: Seen, other: Seen) -> list[tuple[int, int]]:
    """Return the time and the origin of each base that only the first vector has."""
    return [(last, origin) for origin, last in vector.items() if is_base(last) and not other.get(origin)]


def without_replaced(vector: Seen, stored: Mapping[int, int], place: int) -> Seen:
    """Return a shard's vector without the bases that have no keys of that place. `stored` are that shard's origins."""
    return {one: last for one, last in vector.items() if slot(Slot.REPLACED, one, place) not in stored}


def new_round(mode: Mode, sources: Sequence[Shipper], logged: Seen | None, stored: Mapping[int, int]) -> Round:
    own = Round(mode, deque(Source(one, one.target) for one in sources), logged)
    for status in (one.status for one in sources if one.status):
        if mode is Mode.RELOADS or (mode is Mode.ADDS and logged):
            own.notices[slot(Slot.EXPIRED, place_of(status.origin))] = stored[slot(Slot.EXPIRED)]
            own.listed = Keys.NAMES if reloads_from(stored, place_of(status.origin)) else Keys.EXPIRING
        else:
            own.notices |= notices_of(status, stored)
    return own


def has_expired_keys(source: RemoteStatus, stored: Mapping[int, int], own: int) -> bool:
    """Return whether the source may have keys that have expired early here. It must first have the entries that wrote
    them."""
    return awaits_keys(source, stored) and stored[slot(Slot.EXPIRED)] <= source.origins.get(own, 0)


def awaits_keys(source: RemoteStatus, stored: Mapping[int, int]) -> bool:
    compared = stored.get(slot(Slot.EXPIRED, place_of(source.origin)), 0)
    return source.supplies and compared < stored.get(slot(Slot.EXPIRED), 0)


def notices_of(source: RemoteStatus, stored: Mapping[int, int]) -> dict[int, int]:
    """Return the origins that record a look at the source's changed keys. `stored` are the shard's."""
    found = {
        slot(Slot.NOTICE, source.origin): source.origins.get(slot(Slot.NOTICE), 0),
        slot(Slot.PASSED, source.origin, 1): stored.get(slot(Slot.PASSED, source.origin), 0),
    }
    return {name: number for name, number in found.items() if number}


def has_notice(source: RemoteStatus, stored: Mapping[int, int]) -> bool:
    """Return whether the shard must look at the source's changed keys, although no write is missing."""
    merged = stored.get(source.origin, 0)
    return any(stored.get(name, 0) < number <= merged for name, number in notices_of(source, stored).items())
