"""A former owner sends moved keys again, because their new shard has lost all keys and started empty.

The values count as older than every write of that shard. So its deletions hold, and its other writes are repeated on
top of the values. The ranges of other shards are not read.
"""

from collections.abc import Mapping
from typing import Final

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.entries import AT_QUORUM
from dynomite_mp.protocol.log.moves import Report, Unmerged, UnmergedEntry
from dynomite_mp.replication.log.shards import Shard
from dynomite_mp.replication.moves.cluster_map import Layout
from dynomite_mp.replication.moves.intake import NAME
from dynomite_mp.replication.moves.merging import Sender, reading_time_ms
from dynomite_mp.replication.moves.ports import MoveHost
from dynomite_mp.replication.moves.ranges import Ranges
from dynomite_mp.replication.pager import PAGE_KEYS_FIRST, fitting, next_page_keys

PAGE_KEYS, PAGE_BYTES = 1000, 256 << 10
EARLIEST_US: Final = 1


def emptied_shards(layout: Layout, reports: Mapping[str, Report | None]) -> list[Shard]:
    def is_emptied(shard: Shard) -> bool:
        return any((report := reports.get(layout.ids[one])) and shard.name in report.emptied for one in shard.members)

    return [shard for shards in layout.shards.values() for shard in shards if is_emptied(shard)]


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
