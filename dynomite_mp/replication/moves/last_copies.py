"""A former owner sends moved keys again, because their new shard has lost all keys and started empty.

With several datacenters, it does that only if none has the keys of the switch. Otherwise a full sync supplies them.

The values count as older than every write of that shard. So its deletions hold, and its other writes are repeated on
top of the values. The ranges of other shards are not read.

Invariant: the keys count as sent only while the shard's log has the entries that have merged them.
"""

from collections.abc import Mapping
from itertools import pairwise
from typing import Final

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.entries import AT_QUORUM, FIRST_SEQ, TERM
from dynomite_mp.protocol.log.messages import Role, role_of
from dynomite_mp.protocol.log.moves import Holding, Report, Unmerged, UnmergedEntry
from dynomite_mp.replication.datacenters.origins import overlaps
from dynomite_mp.replication.log.entry_log import TERMS_KEPT, UNLIMITED
from dynomite_mp.replication.log.shards import Shard, datacenter_of
from dynomite_mp.replication.moves.cluster_map import ClusterMap, Layout
from dynomite_mp.replication.moves.intake import NAME
from dynomite_mp.replication.moves.merging import Sender, leaders_of, reading_time_ms
from dynomite_mp.replication.moves.ports import Commits, MoveHost
from dynomite_mp.replication.moves.ranges import Ranges, union, without
from dynomite_mp.replication.pager import PAGE_KEYS_FIRST, fitting, next_page_keys

PAGE_KEYS, PAGE_BYTES = 1000, 256 << 10
EARLIEST_US: Final = 1


def _has_other_keys(shard: Shard, layout: Layout, reports: Mapping[str, Report | None]) -> bool:
    """Return whether it serves without the keys of the switch. With one datacenter, its ballot says that instead."""
    holdings = {one.led[shard.name] for one in leaders_of(shard, layout, reports).values()}
    return len(layout.shards) > 1 and holdings == {Holding.OTHER_KEYS}


def emptied_shards(cluster_map: ClusterMap, reports: Mapping[str, Report | None], *, is_cache: bool) -> list[Shard]:
    layout = cluster_map.layout
    shards = [shard for own in layout.shards.values() for shard in own]

    def is_no_source(shard: Shard) -> bool:
        is_dead = all(layout.ids[one] in cluster_map.dead for one in shard.members)
        return is_dead or _has_other_keys(shard, layout, reports)

    def is_emptied(shard: Shard) -> bool:
        if _has_other_keys(shard, layout, reports):
            return not is_cache and all(is_no_source(one) for one in shards if overlaps(shard, one))
        return any((report := reports.get(layout.ids[one])) and shard.name in report.emptied for one in shard.members)

    return list(filter(is_emptied, shards))


def full_name(shard: Shard) -> str:
    return f"{datacenter_of(shard.members[0])}/{shard.name}"


def returned_shards(cluster_map: ClusterMap, returned: Mapping[str, Commits]) -> dict[Shard, Commits]:
    """See Stored.returned."""
    shards = (shard for own in cluster_map.layout.shards.values() for shard in own) if returned else ()
    return {shard: returned[full_name(shard)] for shard in shards if full_name(shard) in returned}


def has_lost_pages(shard: Shard, commits: Commits, layout: Layout, reports: Mapping[str, Report | None]) -> bool:
    """Return whether the shard's latest leader is missing one of those entries."""
    histories = (one.histories.get(shard.name) for one in leaders_of(shard, layout, reports).values())
    log_id, terms = max(filter(None, histories), key=lambda one: (one[0], one[1][-1][TERM]), default=(0, ()))
    ends = {term: following for (term, _), (_, following) in pairwise([*terms, (0, UNLIMITED)])}
    # A log that starts anew from a datastore keeps its terms, and adds one that no election has given.
    anew = max((first for term, first in terms if role_of(term) is not Role.LEADER), default=0)

    def is_held(own_id: int, term: int, seq: int) -> bool:
        is_forgotten = len(terms) >= TERMS_KEPT and seq < terms[0][FIRST_SEQ]
        return own_id == log_id and seq >= anew and (seq < ends.get(term, 0) or is_forgotten)

    return bool(terms) and not all(is_held(*commit) for commit in commits)


def served_ranges(cluster_map: ClusterMap, reports: Mapping[str, Report | None], unsent: Ranges) -> Ranges | None:
    """Return the tokens that a complete shard serves in some datacenter. None until all living members are in sync.
    `unsent` are those whose keys this node could still send again."""
    serving = {one: report for one, report in reports.items() if report is not None and report.is_serving}
    if any(one not in serving and one not in cluster_map.dead for one in cluster_map.voters):
        return None
    layout, found = cluster_map.layout, []
    for shard in (one for shards in layout.shards.values() for one in shards):
        own = [serving[layout.ids[member]] for member in shard.members if layout.ids[member] in serving]
        if own and not any(shard.name in report.incomplete for report in own):
            found.append(without(shard.ranges, unsent if _has_other_keys(shard, layout, reports) else ()))
    return union(*found)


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
    def commits(self) -> Commits:
        return [(log_id, term, seq) for (log_id, term), seq in self.sender.commits.items()]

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
            entry: UnmergedEntry = origin, self._pages, [operation], {}
            self.sender.take(Unmerged(self._host.nonce(), self.shard.name, origin, [entry], are_older=True))
            del self._listed[: len(keys)]
