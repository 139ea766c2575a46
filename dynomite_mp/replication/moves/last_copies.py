"""A former owner sends moved keys again, because their new shard has lost all keys and started empty.

With several datacenters, it does that only if none has the keys of the switch. Otherwise a full sync supplies them.

The values count as older than every write of that shard. So its deletions hold, and its other writes are repeated on
top of the values. The ranges of other shards are not read.

Invariants:
- the copies of a token are deleted only while a node that can be heard shows that it has that token's keys;
- the keys count as sent only while the shard's log has the entries that have merged them.
"""

import logging
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.entries import AT_QUORUM
from dynomite_mp.protocol.log.moves import Report, Unmerged, UnmergedEntry
from dynomite_mp.replication.log.shards import Shard
from dynomite_mp.replication.moves.leftovers import NAME, full_name, is_missing
from dynomite_mp.replication.moves.merging import Sender, leaders_of, reading_time_ms
from dynomite_mp.replication.moves.ports import MoveHost, Returned, Stored
from dynomite_mp.replication.moves.ranges import Ranges, common, union, without
from dynomite_mp.replication.pager import PAGE_KEYS_FIRST, fitting, next_page_keys

log = logging.getLogger("dynomite_mp.io")

PAGE_KEYS, PAGE_BYTES = 1000, 256 << 10
EARLIEST_US: Final = 1


def with_copies(before: Stored, after: Stored) -> Stored:
    """Return the state for a later map. A removed node that has missed a switch cannot tell whether the new shards had
    its keys, so it keeps them."""
    assert before.map is not None and after.map is not None
    if before.map.generation == after.map.generation:
        return replace(after, given=before.given, returned=before.returned)
    if not before.given or after.id in after.map.layout.nodes:
        return after
    log.warning("this node has missed a topology change, so it keeps the keys that it had before its removal")
    return replace(after, held=(), has_leftovers=False, awaits_others=False, given=())


class Holders:
    """What the reports of the nodes that can be heard show about the keys that a node no longer owns."""

    def __init__(self, stored: Stored, reports: Mapping[str, Report | None], *, is_cache: bool) -> None:
        assert stored.map is not None
        self._map, self._layout, self._reports = stored.map, stored.map.layout, reports
        self._given, self._returned = () if is_cache else stored.given, stored.returned
        self._leftovers = without(stored.held, self._layout.ranges_of(stored.id))
        self._shards = [shard for own in self._layout.shards.values() for shard in own]

    def _of_replicas(self, shard: Shard) -> list[Report]:
        return [report for one in shard.members if (report := self._reports.get(self._layout.ids[one]))]

    def _of_leaders(self, shard: Shard) -> list[Report]:
        return list(leaders_of(shard, self._layout, self._reports).values())

    def _held(self, shard: Shard, reports: Sequence[Report]) -> Ranges:
        """Return the tokens for which one of those replicas has the keys of the switch, or has got them again."""
        sent = self._returned.get(full_name(shard), Returned()).ranges if self._of_leaders(shard) else ()
        return union(sent, *(one.switched.get(shard.name, shard.ranges) for one in reports))

    def kept_pages(self) -> dict[str, Returned]:
        """Return Stored.returned without the shards that have lost some of those keys again."""
        returned = ((shard, self._returned.get(full_name(shard))) for shard in self._shards if self._returned)
        return {full_name(one): own for one, own in returned if own is not None and not self.has_lost(one, own)}

    def has_lost(self, shard: Shard, sent: Returned) -> bool:
        """Return whether the shard's latest leader is missing one of those entries."""
        return is_missing(shard, self._of_leaders(shard), sent.commits)

    @property
    def are_only_copies(self) -> bool:
        """Whether no replica is known to have some of those keys."""
        return bool(without(self._given, union(*(self._held(one, self._of_replicas(one)) for one in self._shards))))

    def next_receiver(self) -> tuple[Shard, Ranges] | None:
        """Return a shard, and the tokens of the keys that it is to get again. A shard without a leader may have its
        keys, unless all its replicas are declared lost."""
        led, missing = list[Shard](), self._given
        for shard in self._shards:
            if leaders := self._of_leaders(shard):
                led, missing = [shard, *led], without(missing, self._held(shard, leaders))
            elif not all(self._layout.ids[one] in self._map.dead for one in shard.members):
                missing = without(missing, shard.ranges)
        return next(((shard, ranges) for shard in led if (ranges := common(shard.ranges, missing))), None)

    @property
    def are_in_sync(self) -> bool:
        """Whether all members serve, apart from those that are declared lost."""
        reports = (self._reports.get(one) for one in self._map.voters if one not in self._map.dead)
        return all(report is not None and report.is_serving for report in reports)

    def are_running(self, ranges: Ranges) -> bool:
        """Return whether a leader serves each of these tokens, with or without their keys. Just after a switch, a
        leader is in sync before it has heard the other datacenters, and has lost nothing."""
        running = (shard for shard in self._shards if any(one.is_serving for one in self._of_leaders(shard)))
        return not without(ranges, union(*(shard.ranges for shard in running)))

    def unserved(self, copied: Ranges) -> Ranges:
        """Return the tokens of the leftovers that no complete shard serves in any datacenter. Those of a copy do not
        count, because Leftovers compares them with their source."""
        found = []
        for shard in self._shards:
            own = [report for report in self._of_replicas(shard) if report.is_serving]
            if own and not any(shard.name in report.incomplete for report in own):
                held = self._held(shard, self._of_leaders(shard) or own)
                found.append(without(shard.ranges, without(self._given, held)))
        return without(self._leftovers, union(without(copied, self._given), *found))


class LastCopies:
    """One scan for one shard. It lives as long as its datastore connection."""

    def __init__(self, host: MoveHost, shard: Shard, ranges: Ranges, sender: Sender) -> None:
        self.shard = shard
        self.ranges = ranges
        self.sender = sender
        self._host = host
        self._store = host.datastore(NAME, ranges)
        self._origin = (1 << 40) + host.nonce() % (1 << 60)
        self._cursor: int | None = 0
        self._listed: list[bytes] = []
        self._pages, self._page_keys = 0, PAGE_KEYS_FIRST

    @property
    def is_done(self) -> bool:
        return self._cursor is None and not self._listed and self.sender.page is None

    @property
    def sent(self) -> Returned:
        return Returned(self.ranges, tuple((log_id, term, seq) for (log_id, term), seq in self.sender.commits.items()))

    def added_to(self, returned: Mapping[str, Returned]) -> dict[str, Returned]:
        """A shard gets several scans if the other owners of its tokens start one after the other."""
        before, sent = returned.get(full_name(self.shard), Returned()), self.sent
        both = Returned(union(before.ranges, sent.ranges), before.commits + sent.commits)
        return {**returned, full_name(self.shard): both}

    def read_page(self) -> Job[None]:
        store = self._store
        if not self._listed and self._cursor is not None:
            if not self._cursor:
                yield from store.open()
            after, self._listed = yield from store.scan(self._cursor, PAGE_KEYS)
            self._cursor = after or None
        if keys := self._listed[: self._page_keys]:
            keys = keys[: (yield from fitting(store, keys))]
            writes = yield from store.values(keys, False, reading_time_ms(self._host, store))
            yield from store.verify()
            self._page_keys = next_page_keys(len(keys), writes, PAGE_KEYS, PAGE_BYTES)
            origin, self._pages = self._origin, self._pages + 1
            operation = origin, self._pages, EARLIEST_US, None, writes, AT_QUORUM
            entry: UnmergedEntry = origin, self._pages, [operation], {}, {}
            self.sender.take(Unmerged(self._host.nonce(), self.shard.name, origin, [entry], are_older=True))
            del self._listed[: len(keys)]
