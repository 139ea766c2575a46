"""A leader's dealings with the other datacenters: a Shipper for each of their shards that has some of its keys, and
the merging of what those shards send.

Invariants:
- only committed entries leave, and only with the writes of this datacenter's own clients;
- an entry is merged behind those of a third datacenter that it had seen, while that one can be reached;
- the log keeps an entry until every other datacenter's entries show that it has been seen there, or the log is full;
- an entry's clock is later than that of every entry before it, merged ones included. Last-write-wins uses this clock.
"""

from collections import deque
from collections.abc import Sequence
from typing import Final

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.entries import FROM_REMOTE, FROM_REMOTE_VALUE, HOME, RESET, Entry, Write, entry_of
from dynomite_mp.protocol.log.messages import AWAIT, Asked, RemoteStatus, Replies, Request
from dynomite_mp.replication.datacenters.arrivals import Arrivals, Merged, wanted
from dynomite_mp.replication.datacenters.homes import Homes
from dynomite_mp.replication.datacenters.lifetime import Lifetime
from dynomite_mp.replication.datacenters.merger import WHOLE, Arrived
from dynomite_mp.replication.datacenters.origins import (
    RemoteShard,
    Seen,
    Sync,
    number_of,
    origin_of,
    overlaps,
    place_of,
    remote_origins,
    seq_of,
    sync_number,
    sync_of,
)
from dynomite_mp.replication.datacenters.shipper import Shipper
from dynomite_mp.replication.datacenters.window import Window
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.shards import Shard
from dynomite_mp.replication.log.surroundings import Surroundings

RANKS: Final = 16  # the lowest digits of a clock are its datacenter's, so two datacenters never have the same one
QUIET_ENTRIES, QUIET_BYTES = 1000, 1 << 20
FORGOTTEN_AT_ONCE: Final = 20_000  # writes; all those of a long partition would delay heartbeats
MEET_SILENCES: Final = 2  # so long an empty shard waits to hear whether another datacenter has its keys


class Exchange:
    def __init__(self, around: Surroundings, shard: Shard, copy: LocalCopy) -> None:
        self._around = around
        self._copy = copy
        self._place = RemoteShard(around.datacenter, shard).place
        remote = [
            RemoteShard(name, one) for name, shards in around.remote.items() for one in shards if overlaps(shard, one)
        ]
        self.shippers = [Shipper(around, shard, copy, one) for one in remote]
        self._by_place = {one.remote.place: one for one in self.shippers}
        self._has_third = len(around.remote) > 1
        self._window = Window(copy, self._has_third)
        self._seen_by: dict[int, Seen] = {}  # by place: what its last entry had seen
        self._forgotten = 0  # no entry up to this one is concurrent with any that is still to come
        self._rank = sorted([around.datacenter, *around.remote]).index(around.datacenter) % RANKS
        self._clock = self._quiet_bytes = self.last_sent = 0
        self.homes = Homes(around, shard)
        self._held: dict[int, deque[Asked]] = {}  # by origin
        self._awaiting: list[Asked] = []
        self._was_empty = self._has_begun = self.has_more_to_forget = False
        self._has_read = False  # a new leader reads all that its predecessor had kept
        self.is_filling = not (copy.has_position and remote_origins(copy.origins))  # until `begin` has looked
        self._began_ms = 0.0
        self.is_behind = len(shard.members) == 1
        self._missed: dict[int, int] = {}  # by origin: its last entry when this leader first heard of it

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
        self._was_empty = not remote_origins(copy.origins) and not (yield from copy.has_keys())
        self._began_ms = self._around.now_ms
        self.find_receivers()

    def stamp(self, entry: Entry, origins: dict[int, int], *, is_sent: bool) -> Entry:
        """`origins` are those behind the entry. It is sent if it has something to say, and otherwise now and then, so
        that the other datacenters learn what they may forget."""
        self._clock = (max(self._around.host.wall_us(), self._clock) // RANKS + 1) * RANKS + self._rank
        writes = [one[4] for one in entry.operations if one[5] in (FROM_REMOTE, FROM_REMOTE_VALUE) or not one[4]]
        self._quiet_bytes += QUIET_BYTES // QUIET_ENTRIES + sum(len(write[3]) for own in writes for write in own)
        has_moved = max(entry.origins, default=0) >= HOME
        self._around.has_news |= has_moved
        if is_sent := is_sent or has_moved or len(writes) < len(entry.operations) or self._quiet_bytes >= QUIET_BYTES:
            self._quiet_bytes, self.last_sent = 0, entry.seq
        return entry._replace(clock=self._clock, seen=remote_origins(origins), is_sent=is_sent)

    def status(self) -> RemoteStatus:
        origins = {origin: number for origin, number in self._copy.origins.items() if origin > RESET}
        sent = number_of(self._copy.log, self.last_sent)
        reaches_all = all(one.status for one in self.shippers)
        return RemoteStatus(self.origin, origins, self.is_filling, reaches_all, sent, self.is_behind)

    @property
    def serves(self) -> bool:
        return not (self.is_filling or self.is_behind)

    # ---- sending

    def find_receivers(self) -> None:
        before = self.is_filling, self.is_behind, [bool(one.status) for one in self.shippers]
        for shipper in self.shippers:
            shipper.find_receiver()
        self.is_filling = self._lacks_keys()
        self.is_behind = self.is_behind and self._lacks_writes()
        if before != (self.is_filling, self.is_behind, [bool(one.status) for one in self.shippers]):
            self._around.has_news = True
        self.ship()

    def _lacks_keys(self) -> bool:
        """Whether it has started empty, and a datacenter that it can reach has not sent it all keys yet."""
        origins = self._copy.origins
        for status in (one.status for one in self.shippers if one.status):
            if sync_of(origins, status.origin) is Sync.FILLS or (self._was_empty and status.origin not in origins):
                return True
        is_early = self._around.now_ms < self._began_ms + MEET_SILENCES * self._around.limits.silence_ms
        self._was_empty = self._was_empty and not remote_origins(origins)
        return self._was_empty and is_early and self._may_hear_more()

    def _lacks_writes(self) -> bool:
        """Whether a datacenter that can stand in for this shard has writes from before this leader's start."""
        for status in (one.status for one in self.shippers if one.status and one.status.serves):
            self._missed[status.origin] = missed = min(status.sent, self._missed.get(status.origin, status.sent))
            if self._copy.origins.get(status.origin, 0) < missed:
                return True
        return self._around.now_ms < MEET_SILENCES * self._around.limits.silence_ms and self._may_hear_more()

    def _may_hear_more(self) -> bool:
        silent = (member for one in self.shippers if not one.status for member in one.remote.shard.members)
        return not all(self._around.peers.all[member].has_ended for member in silent)

    def on_commit(self, *, is_urgent: bool) -> None:
        """While a request is on its way, entries gather until the next tick. Larger frames compress better."""
        if not self._has_begun:
            self._has_begun = self._around.has_news = True
        if is_urgent or not all(one.is_waiting for one in self.shippers):
            self.ship()

    def ship(self) -> None:
        if self.has_unsent and (origin := self.origin):
            current = [one.status.origin for one in self.shippers if one.status]
            for shipper in self.shippers:
                shipper.ship(origin, current)

    @property
    def has_unsent(self) -> bool:
        return any(one.has_unsent for one in self.shippers)

    @property
    def has_unconfirmed(self) -> bool:
        """Whether a reachable datacenter lacks a committed entry."""
        return any(one.status and one.confirmed < self._copy.commit for one in self.shippers)

    def send_now(self, seq: int) -> tuple[int, ...]:
        """A client in another datacenter waits for that entry. Returns Replies.after for it."""
        self.ship()
        return (self.origin, number_of(self._copy.log, seq)) if self.origin else ()

    def on_replies(self, sender: str, shard: str, message: Replies) -> None:
        for shipper in self.shippers:
            if shard == shipper.remote.shard.name and sender in shipper.remote.shard.members:
                shipper.on_replies(message)
        self.ship()

    def tick(self) -> None:
        for shipper in self.shippers:
            shipper.tick()
        self.ship()

    @property
    def confirmed(self) -> int:
        """A majority of every other datacenter has this shard's writes up to this entry."""
        return min(one.confirmed for one in self.shippers)

    # ---- merging

    def hold(self, asked: Asked) -> None:
        if asked[2][1] == AWAIT:
            self._awaiting.append(asked)
        else:
            self._held.setdefault(asked[1], deque()).append(asked)

    def release(self) -> list[Asked]:
        """The entries whose predecessors from third datacenters have been merged, and the requests that have awaited
        an entry. Nothing waits for a datacenter that no node can reach, or that has no leader."""
        if not (self._held or self._awaiting):
            return []
        peers = self._around.peers
        relayed = {member for one in peers.routes for member in peers.all[one].hears_directly} - peers.routes.keys()
        reachable = {one.remote.place for one in self.shippers if one.status or relayed & set(one.remote.shard.members)}
        current = {one.remote.place: one.status.origin for one in self.shippers if one.status}

        def has(position: Sequence[int]) -> bool:
            origin, place = position[0], place_of(position[0])
            is_coming = place in reachable and current.get(place, origin) == origin
            return not is_coming or self._copy.origins.get(origin, 0) >= position[1]

        ready = [one for one in self._awaiting if has(one[2][4])]
        self._awaiting = [one for one in self._awaiting if not has(one[2][4])]
        for origin, held in list(self._held.items()):
            while held and all(map(has, held[0][2][4][3].items())):
                ready.append(held.popleft())
            if not held:
                del self._held[origin]
        return ready

    def arrivals(self, request: Request) -> Job[Arrivals | None]:
        """For a transaction from this request on. None: the request has no writes, so the window need not be read."""
        if not request[4][0] and request[4][4] is None:
            return None
        seen = seq_of(self._copy.log, request[4][3].get(self.origin, 0))
        may_skip = len(self.shippers) == 1 and self._has_read and not self._window.expired
        yield from self._window.read(self.origin, seen if may_skip else self._forgotten)
        self._has_read = True
        return Arrivals(self._copy, self._window, self.origin, self._around.host, is_filling=self.is_filling)

    def merge(
        self, arrivals: Arrivals | None, origin: int, request: Request, origins: dict[int, int]
    ) -> Job[Sequence[Merged]]:
        """`origins` are those of the transaction, and get the state of a sync."""
        number, _, _, _, (writes, present, absent, seen, page, moves), _, clock = request
        origins |= {home: move for home, move in moves.items() if move > self._copy.origins.get(home, 0)}
        self._clock = max(self._clock, clock)
        if arrivals is None:
            return ()
        merged = self._copy.origins
        is_early = any(place_of(one) in self._by_place and last > merged.get(one, 0) for one, last in seen.items())
        entry = Arrived(origin, number, clock, seen, present, absent, is_early)
        self._around.host.count("log_merged_writes", len(writes))
        if page is None:
            return (yield from arrivals.merge(entry, writes))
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
        if shipper is not None and is_mutual and self._around.datacenter < shipper.remote.datacenter:
            sync = Sync.ADDS  # else the two would swap their values
        return arrivals.take_page(entry, values, sync)

    def wishes(self, datacenter: str, keys: Sequence[bytes]) -> list[Write]:
        remote = [one.remote for one in self.shippers if one.remote.datacenter == datacenter]
        owners = [(one.place, self._around.host.keys_in(one.shard)) for one in remote]
        lacking = Lifetime.worst()
        return [wanted(key, (place, True, WHOLE), lacking) for key in keys for place, owns in owners if owns(key)]

    def on_merged(self, origin: int, request: Request, entry: Entry, *, has_writes: bool) -> None:
        """The log has the transaction that ended with this request."""
        self._seen_by[place_of(origin)] = request[4][3]
        if has_writes:  # otherwise the window may lack the entries before this one
            self._window.note(self.origin, entry)
        if not self.serves:
            self.find_receivers()

    def forget_old(self) -> None:
        log, window = self._copy.log, self._window
        self.has_more_to_forget = window.forget(self._is_seen, FORGOTTEN_AT_ONCE)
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
            or (one.remote.datacenter != source.remote.datacenter and overlaps(one.remote.shard, source.remote.shard))
        )

    @property
    def keep_from(self) -> int:
        return self._forgotten + 1
