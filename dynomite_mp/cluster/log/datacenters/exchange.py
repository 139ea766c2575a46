"""A leader's dealings with the other datacenters: a Shipper for each of their shards that has some of its keys, and
the merging of what those shards send.

Invariants:
- only committed entries leave, and only with the writes of this datacenter's own clients;
- the log keeps an entry until every other datacenter's entries show that it has been seen there, or the log is full;
- an entry's clock is later than that of every entry before it, merged ones included. Last-write-wins uses this clock.
"""

from collections.abc import Sequence
from typing import Final

from dynomite_mp.cluster.log.datacenters.arrivals import Arrivals, Arrived, Merged
from dynomite_mp.cluster.log.datacenters.origins import (
    FarShard,
    Sync,
    far_origins,
    origin_of,
    overlaps,
    place_of,
    seq_of,
    sync_number,
    sync_of,
)
from dynomite_mp.cluster.log.datacenters.shipper import Shipper
from dynomite_mp.cluster.log.datacenters.window import Seen, Window
from dynomite_mp.cluster.log.local_copy import LocalCopy
from dynomite_mp.cluster.log.shards import Shard
from dynomite_mp.cluster.log.surroundings import Surroundings
from dynomite_mp.proto.log.datastore import Job
from dynomite_mp.proto.log.entries import RESET, Entry, entry_of
from dynomite_mp.proto.log.messages import FarStatus, Replies, Request

RANKS: Final = 16  # the lowest digits of a clock are its datacenter's, so two datacenters never have the same one
MEET_SILENCES: Final = 2  # so long an empty shard waits to hear whether another datacenter has its keys


class Exchange:
    def __init__(self, around: Surroundings, shard: Shard, copy: LocalCopy) -> None:
        self._around = around
        self._copy = copy
        self._place = FarShard(around.datacenter, shard).place
        far = [FarShard(name, one) for name, shards in around.far.items() for one in shards if overlaps(shard, one)]
        self.shippers = [Shipper(around, shard, copy, one) for one in far]
        self._by_place = {one.far.place: one for one in self.shippers}
        self._has_third = len(around.far) > 1
        self._window = Window(copy, self._has_third)
        self._seen_by: dict[int, Seen] = {}  # by place: what its last entry had seen
        self._forgotten = 0  # no entry up to this one is concurrent with any that is still to come
        self._rank = sorted([around.datacenter, *around.far]).index(around.datacenter) % RANKS
        self._clock = 0
        self._was_empty = self._has_begun = False
        self.is_filling = not (copy.has_position and far_origins(copy.origins))  # until `begin` has looked
        self._began_ms = 0.0

    @property
    def origin(self) -> int:
        """0 until this leader has committed an entry."""
        log_id = self._copy.ballot.log_id
        return origin_of(self._place, log_id, self._copy.origins) if log_id and self._has_begun else 0

    def begin(self) -> Job[None]:
        """Before the leader's first entry."""
        copy = self._copy
        newest = copy.log.read(copy.log.last, 0)
        self._clock = entry_of(newest[0]).clock if newest else 0
        self._was_empty = not far_origins(copy.origins) and not (yield from copy.has_keys())
        self._began_ms = self._around.now_ms
        self.find_receivers()

    def stamp(self, entry: Entry, origins: dict[int, int]) -> Entry:
        """`origins` are those behind the entry."""
        self._clock = (max(self._around.host.wall_us(), self._clock) // RANKS + 1) * RANKS + self._rank
        return entry._replace(clock=self._clock, seen=far_origins(origins))

    def status(self) -> FarStatus:
        origins = {origin: number for origin, number in self._copy.origins.items() if origin > RESET}
        return FarStatus(self.origin, origins, self.is_filling, all(one.status for one in self.shippers))

    # ---- sending

    def find_receivers(self) -> None:
        before = self.is_filling, [bool(one.status) for one in self.shippers]
        for shipper in self.shippers:
            shipper.find_receiver()
        self.is_filling = self._lacks_keys()
        if before != (self.is_filling, [bool(one.status) for one in self.shippers]):
            self._around.has_news = True
        self.ship()

    def _lacks_keys(self) -> bool:
        """Whether it has started empty, and a datacenter that it can reach has not sent it all keys yet."""
        origins = self._copy.origins
        for status in (one.status for one in self.shippers if one.status):
            if sync_of(origins, status.origin) is Sync.FILLS or (self._was_empty and status.origin not in origins):
                return True
        peers = self._around.peers.all
        silent = (peers[member] for one in self.shippers if not one.status for member in one.far.shard.members)
        is_early = self._around.now_ms < self._began_ms + MEET_SILENCES * self._around.limits.silence_ms
        self._was_empty = self._was_empty and not far_origins(origins)
        return self._was_empty and is_early and not all(peer.has_ended for peer in silent)

    def on_commit(self) -> None:
        if not self._has_begun:
            self._has_begun = self._around.has_news = True
        self.ship()

    def ship(self) -> None:
        if origin := self.origin:
            current = [one.status.origin for one in self.shippers if one.status]
            for shipper in self.shippers:
                shipper.ship(origin, current)

    def on_replies(self, sender: str, shard: str, message: Replies) -> None:
        for shipper in self.shippers:
            if shard == shipper.far.shard.name and sender in shipper.far.shard.members:
                shipper.on_replies(message)
        self.ship()

    def tick(self) -> None:
        for shipper in self.shippers:
            shipper.tick()

    @property
    def confirmed(self) -> int:
        """A majority of every other datacenter has this shard's writes up to this entry."""
        return min(one.confirmed for one in self.shippers)

    # ---- merging

    def arrivals(self, request: Request) -> Job[Arrivals]:
        """For a transaction that begins with this request."""
        seen = seq_of(self._copy.log, request[4][3].get(self.origin, 0))
        yield from self._window.read(self.origin, self._forgotten if len(self.shippers) > 1 else seen)
        return Arrivals(
            self._copy, self._window, self.origin, self._around.wall_ms(), self.is_filling, self._around.host.count
        )

    def merge(
        self, arrivals: Arrivals, origin: int, request: Request, origins: dict[int, int]
    ) -> Job[Sequence[Merged]]:
        """`origins` are those of the transaction, and get the state of a sync."""
        number, _, _, _, (writes, present, absent, seen, page), _, clock = request
        self._clock = max(self._clock, clock)
        entry = Arrived(origin, number, clock, seen, present, set(absent))
        self._around.host.count("log_merged_writes", len(writes))
        if page is None:
            return arrivals.merge(entry, writes)
        is_last, values = page
        known = {**self._copy.origins, **origins}
        sync = sync_of(known, origin)
        if sync is Sync.COMPLETE:
            is_empty = origin not in known and (self.is_filling or not (yield from self._copy.has_keys()))
            sync = Sync.REPLACES if origin in known else Sync.FILLS if is_empty else Sync.ADDS
        origins[origin + 1] = sync_number(number, Sync.COMPLETE if is_last else sync)
        self._around.host.count("log_synced_keys", len(values))
        shipper = self._by_place.get(place_of(origin))
        is_mutual = sync is Sync.REPLACES and shipper is not None and shipper.is_syncing(seen.get(self.origin, 0))
        if shipper is not None and is_mutual and self._around.datacenter < shipper.far.datacenter:
            sync = Sync.ADDS  # else the two would swap their values
        return arrivals.take_page(entry, values, sync)

    def on_merged(self, origin: int, request: Request, entry: Entry) -> None:
        """The log has the transaction that ended with this request."""
        self._seen_by[place_of(origin)] = request[4][3]
        self._window.note(self.origin, entry)
        if self.is_filling:
            self.find_receivers()

    def forget_old(self) -> None:
        log, window = self._copy.log, self._window
        window.forget(self._is_seen)
        if self._seen_by.keys() >= self._by_place.keys():
            seen = min(seq_of(log, self._seen_by[place].get(self.origin, 0)) for place in self._by_place)
            first = window.first if self._has_third else None
            self._forgotten = max(self._forgotten, seen if first is None else min(seen, first - 1))

    def _is_seen(self, origin: int, number: int) -> bool:
        source = self._by_place.get(place_of(origin))
        return all(
            self._seen_by.get(place, {}).get(origin, 0) >= number
            for place, one in self._by_place.items()
            if source is None
            or (one.far.datacenter != source.far.datacenter and overlaps(one.far.shard, source.far.shard))
        )

    @property
    def keep_from(self) -> int:
        return self._forgotten + 1
