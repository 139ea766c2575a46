"""A leader's dealings with the other datacenters: a Shipper for each of their shards that has some of its keys, and
the merging of what those shards send. A catch-up gets the writes that no log can send.

Invariants:
- only committed entries leave, and only with the writes of this datacenter's own clients;
- after a start, no entry leaves before the positions of all reachable receivers have been compared with the log;
- an entry is merged only behind the one before it, or behind a catch-up that has covered that one;
- an entry is merged behind those of a third datacenter that it had seen, while that one can be reached;
- the log keeps an entry until every other datacenter's entries show that it has been seen there, or the log is full;
- an entry's clock is later than that of every entry before it, merged ones included. See write_times.py.
"""

import logging
from collections import deque
from collections.abc import Callable, Sequence
from typing import TypeVar

from dynomite_mp.datastore.interface import Executor, Job
from dynomite_mp.protocol.log import messages
from dynomite_mp.protocol.log.entries import (
    COMMAND,
    HOME,
    KEYS,
    RESET,
    SEQ_BITS,
    SOURCE,
    WRITES,
    Entry,
    Write,
    entry_of,
)
from dynomite_mp.protocol.log.messages import AWAIT, CatchingUp, RemoteFetch, RemoteStatus, RemoteValues, Replies
from dynomite_mp.protocol.log.packing import pack
from dynomite_mp.protocol.log.records import Asked, Request
from dynomite_mp.replication.datacenters import page_rows, reloads, rollbacks
from dynomite_mp.replication.datacenters.arrivals import Arrivals, Merged
from dynomite_mp.replication.datacenters.catch_up import MEET_SILENCES, CatchUp
from dynomite_mp.replication.datacenters.copied_pages import CopiedPage
from dynomite_mp.replication.datacenters.copied_values import Mode, Page
from dynomite_mp.replication.datacenters.flushes import Flushes
from dynomite_mp.replication.datacenters.homes import Homes
from dynomite_mp.replication.datacenters.marks import Seen
from dynomite_mp.replication.datacenters.merge_history import MergeHistory
from dynomite_mp.replication.datacenters.merger import Arrived
from dynomite_mp.replication.datacenters.missed_writes import MissedWrites
from dynomite_mp.replication.datacenters.origins import (
    WRITTEN,
    Slot,
    Sync,
    is_base,
    place_of,
    remote_origins,
    slot,
    sync_number,
    sync_of,
)
from dynomite_mp.replication.datacenters.own_forks import OwnForks
from dynomite_mp.replication.datacenters.positions import START, Positions
from dynomite_mp.replication.datacenters.received_entries import ReceivedEntries
from dynomite_mp.replication.datacenters.receiver_forks import ReceiverForks
from dynomite_mp.replication.datacenters.shipper import Shipper, carries_writes
from dynomite_mp.replication.datacenters.supplier import Supplier
from dynomite_mp.replication.datacenters.unconfirmed import MERGED, UnconfirmedKeys
from dynomite_mp.replication.datacenters.undelivered import UndeliveredWrites
from dynomite_mp.replication.datacenters.write_times import RANKS, EntryClock, runs_of
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.shards import Shard

log = logging.getLogger("dynomite_mp.io")

QUIET_ENTRIES, QUIET_BYTES = 1000, 1 << 20
A = TypeVar("A", bound=Arrivals)


class Peering:
    def __init__(self, env: Environment, shard: Shard, copy: LocalCopy) -> None:
        self._env, self._name, self._copy, self._has_replicas = env, shard.name, copy, len(shard.members) > 1
        self._is_cache = copy.datastore.flush_rules is not None
        self._entry_clock = EntryClock(env.host.wall_us, env.monotonic_us, is_cache=self._is_cache)
        self._positions = positions = Positions(env, shard, copy)
        self.shippers = [Shipper(env, shard, copy, positions, one) for one in positions.remote.values()]
        self._by_place = {one.remote.place: one for one in self.shippers}
        self.history = MergeHistory(env, copy, env.host.disk(shard), positions)
        self.catch_up = CatchUp(env, shard, copy, positions, self.shippers)
        self._supplier, self._receiver_forks = Supplier(env, copy, positions), ReceiverForks(copy.log)
        self.flushes = Flushes(env, shard, copy, positions, self._entry_clock)
        self._seen_by: dict[int, Seen] = {}  # by place: what its last entry had seen
        self.keep_from = 0  # no entry before this one is concurrent with any that is still to come
        self._rank = sorted([env.datacenter, *env.remote]).index(env.datacenter) % RANKS
        self._clock = self._quiet_bytes = self._ships_us = self._written = self.last_sent = 0
        self.homes = Homes(env, shard)
        self._unconfirmed = {name: UnconfirmedKeys(copy.log) for name in env.remote}
        self._held: dict[int, deque[Asked]] = {}  # by origin
        self._released: dict[int, int] = {}  # by origin: the number of the last one
        self._received, self._own_forks = ReceivedEntries(copy), OwnForks(copy, positions, self.shippers)
        self._complete: Seen = {}  # it has all writes up to these numbers, because no entry before the next one is sent
        self._repeated: list[Asked] = []  # they are merged already, and only need a reply
        self._awaiting: list[Asked] = []
        self._has_begun = self.fills_alone = False
        self._begins_with = self._last_page = 0  # entries
        self.is_behind = len(shard.members) == 1 or (self._is_cache and not copy.has_position)
        self._missed, self._may_miss_writes = MissedWrites(copy, self.catch_up, self.shippers), False
        is_exempt = env.limits.is_cache and not self._is_cache
        self._undelivered = UndeliveredWrites(copy, positions, self.catch_up, is_exempt=is_exempt)

    @property
    def origin(self) -> int:
        """0 until this leader has committed an entry with it."""
        return self._positions.origin if self._copy.ballot.log_id and self._has_begun else 0

    @property
    def is_filling(self) -> bool:
        return self.catch_up.is_filling

    def begin(self, *, has_lost_position: bool, may_miss_entries: bool) -> Job[None]:
        """Prepare the exchange before the leader's first entry, which stores the origins."""
        copy, self._may_miss_writes = self._copy, has_lost_position or may_miss_entries
        self._written = copy.log.number_of(copy.log.last)
        for newest in map(entry_of, copy.log.read(copy.log.last, 0)):
            self._clock = self._entry_clock.resume(newest)
            self._written = self._written if newest.is_sent else newest.seen.get(WRITTEN, self._written)
        if has_lost_position:
            of_keys = yield from self.catch_up.old_keys.origins()
            copy.origins = copy.origins_with(({START: copy.log.last, **of_keys},))
        elif may_miss_entries:
            yield from rollbacks.renew_origin(copy, self._positions, has_replicas=self._has_replicas)
        yield from self.catch_up.begin()
        self.find_receivers()

    def new_origins(self) -> dict[int, int] | None:
        """Return origins if the leader must now send an entry with them."""
        if not self._has_fork:
            has_named_entry = self._supplier.has_named_entry or any(one.has_skipped for one in self.shippers)
            self._supplier.has_named_entry = False
            for shipper in self.shippers:
                shipper.has_skipped = False
            if origins := self.catch_up.new_origins() if self.origin else {}:
                return origins
            has_sent_last = self._copy.log.first <= self.last_sent == self._copy.log.last
            is_due = (has_named_entry and not has_sent_last) or self._entry_clock.needs_entry
            return {} if is_due or self.repeated_requests() else None
        log.warning("shard %s: another datacenter has writes that this one has lost; they are copied back", self._name)
        self._own_forks.renew()
        self._begins_with = self._copy.log.last + 1
        self.history.reset()
        self.catch_up.restart()
        return {}

    def now_us(self) -> int:
        return self._entry_clock.read(self._clock)

    def with_clock(self, entry: Entry, origins: dict[int, int], *, is_sent: bool) -> Entry:
        """Timestamp an entry; `origins` are those behind it. An entry without content for the other datacenters is sent
        only now and then, so that they learn what they may forget."""
        self._clock = (max(self.now_us(), self.flushes.latest(origins)) // RANKS + 1) * RANKS + self._rank
        self._copy.missing.note(entry)
        writes = [one[WRITES] for one in entry.operations if one[SOURCE] in MERGED or not one[WRITES]]
        self._quiet_bytes += QUIET_BYTES // QUIET_ENTRIES + sum(len(write[COMMAND]) for own in writes for write in own)
        has_moved = max(entry.origins, default=0) >= HOME
        self._env.has_update |= has_moved
        seen = {**self._positions.seen(origins), **self._positions.flushes_in(origins), WRITTEN: self._written}
        seen |= self._entry_clock.note(self._clock, number := entry.term << SEQ_BITS | entry.seq, entry.operations)
        if has_update := has_moved or len(writes) < len(entry.operations):
            self._written = number
            self.history.own_writes = sum(len(one[WRITES]) for one in entry.operations) - sum(map(len, writes))
        if is_sent := is_sent or has_update or self._quiet_bytes >= QUIET_BYTES or self._entry_clock.step == number:
            self._quiet_bytes, self.last_sent = 0, entry.seq
        return entry._replace(clock=self._clock, seen=seen, is_sent=is_sent)

    def status(self) -> RemoteStatus:
        origins = {origin: number for origin, number in self._copy.origins.items() if origin > RESET}
        origins |= self._received.origins
        reaches_all = all(one.status for one in self.shippers) and not self._may_miss_writes
        states = self._positions.first, self.catch_up.state, reloads.eviction_of(self._copy)
        is_behind = self.is_behind or self.catch_up.gives_up_writes  # the copy could overflow the table, and undo more
        sent = self._copy.log.number_of(self.last_sent)
        return RemoteStatus(self.origin, origins, self.is_filling, reaches_all, sent, is_behind, *states)

    @property
    def serves(self) -> bool:
        return not (self.is_filling or self.is_behind or self.catch_up.gives_up_writes)

    @property
    def is_settled(self) -> bool:
        """Whether neither this shard nor a reachable one needs a catch-up."""
        is_sending = all(one.is_current for one in self.shippers if one.status)
        return is_sending and self.catch_up.state is CatchingUp.NO and not self.is_filling

    # ---- sending

    @property
    def _standing(self) -> tuple[object, ...]:
        return self.is_filling, self.is_behind, self._may_miss_writes, [bool(one.status) for one in self.shippers]

    def find_receivers(self) -> None:
        before, heard = self._standing, sum(bool(one.status) for one in self.shippers)
        for shipper in self.shippers:
            known = shipper.target, shipper.incarnation
            shipper.find_receiver()
            if shipper.status and self._copy.ballot.log_id:
                self.flushes.hear(shipper.status.origins, shipper.status.origins)
                self._find_forks(shipper.status, is_new=(shipper.target, shipper.incarnation) != known)
        self.catch_up.reconsider()
        self._undelivered.check(self.shippers)
        self._check_missed_writes()
        if before != self._standing:
            self._env.has_update = True
            if sum(bool(one.status) for one in self.shippers) > heard:
                self._entry_clock.announce()
        self.ship()

    def _find_forks(self, status: RemoteStatus, *, is_new: bool) -> None:
        place, gone = place_of(status.origin), self.catch_up.orphaned(remote_origins(self._copy.origins))
        found, forks = self._receiver_forks.find(place, status.origins, gone), self.catch_up.forks
        found |= self._own_forks.compare(place, status, is_new=is_new, is_filling=self.is_filling)
        forks |= {origin: min(fork, forks.get(origin, fork)) for origin, fork in found.items()}
        self._has_begun &= not self._has_fork

    @property
    def _has_fork(self) -> bool:
        return self._own_forks.fork is not None

    def _check_missed_writes(self) -> None:
        has_fork, is_blocked = self._has_fork, self.catch_up.state is CatchingUp.WAITS
        if self.is_behind:
            self.is_behind = not is_blocked and (self._missed.of_stand_ins(has_fork=has_fork) or self._is_meeting)
        if self._may_miss_writes or has_fork:
            self._may_miss_writes = self._missed.of_any(has_fork=has_fork)

    @property
    def _is_meeting(self) -> bool:
        """Whether this node has just started, and has yet to hear a shard that may be running."""
        return self._env.now_ms < MEET_SILENCES * self._env.limits.silence_ms and self.catch_up.may_hear_more()

    @property
    def _may_send(self) -> bool:
        """Only one of two receivers may know of a rollback. The other would take the new numbers for the lost ones."""
        return bool(self.origin) and not (len(self.shippers) > 1 and self._is_meeting)

    def on_commit(self, *, is_urgent: bool) -> None:
        """Ship committed entries. While a request is in flight, wait for the tick: larger frames compress better."""
        if not self._has_begun and not self._has_fork and self._copy.commit >= self._begins_with:
            self._has_begun = self._env.has_update = True
        self._supplier.on_commit()
        if is_urgent or not all(one.is_waiting for one in self.shippers):
            self.ship()

    def ship(self) -> None:
        """A backlog gets at most half of the time. Otherwise clients would wait for a page for each queued reply."""
        has_work = any(one.status and (one.has_unsent or not one.is_current) for one in self.shippers)
        if has_work and self._may_send and (began_us := self._env.monotonic_us()) >= self._ships_us:
            self._own_forks.has_shipped = True
            current = [one.status.origin for one in self.shippers if one.status]
            for shipper in self.shippers:
                shipper.ship(self.origin, current)
            ended_us = self._env.monotonic_us() if self.has_unsent else 0
            self._ships_us = ended_us + min(ended_us - began_us, int(self._env.heartbeat_ms * 1000))

    @property
    def has_unsent(self) -> bool:
        return any(one.has_unsent for one in self.shippers)

    @property
    def has_unconfirmed(self) -> bool:
        """Whether a reachable datacenter is missing a committed entry."""
        return any(one.status and one.confirmed < self._copy.commit for one in self.shippers)

    def send_now(self, seq: int) -> tuple[int, ...]:
        """Ship an entry for which a client in another datacenter waits, and return its Replies.after."""
        self.ship()
        return (self.origin, self._copy.log.number_of(seq)) if self.origin else ()

    def unconfirmed(self, datacenter: str, keys: Sequence[bytes]) -> bytes:
        """Answer an UNCONFIRMED request."""
        confirmed = [one.confirmed for one in self.shippers if one.remote.datacenter == datacenter]
        seq = self._unconfirmed[datacenter].last_write(keys, min(confirmed)) if confirmed else 0
        return pack((self._positions.origin, self._copy.log.number_of(seq))) if seq else b""

    def on_replies(self, sender: str, shard: str, message: Replies) -> None:
        for shipper in self.shippers:
            if shard == shipper.remote.shard.name and sender in shipper.remote.shard.members:
                shipper.on_replies(message)
        self.ship()

    def tick(self) -> None:
        for shipper in self.shippers:
            shipper.tick()
        self.catch_up.tick()
        self.ship()

    @property
    def confirmed(self) -> int:
        """A majority of every other datacenter has this shard's writes up to this entry."""
        return min(one.confirmed for one in self.shippers)

    # ---- catching up

    def on_message(self, sender: str, message: RemoteFetch | RemoteValues) -> None:
        if isinstance(message, RemoteValues):
            self.catch_up.on_values(message)
        elif message.place in self._by_place:
            self._supplier.on_fetch(sender, message)

    def next_job(self) -> Job[None] | None:
        """Return a short job that makes no entry."""
        if job := self.flushes.next_job() or self.catch_up.next_job() or self.history.next_job():
            return job
        if self._may_send and not self.is_filling and (job := self._supplier.next_job(self._clock)):
            self._own_forks.has_supplied = True
        return job

    @property
    def has_page(self) -> bool:
        """A page waits for the commit of the one before, so that followers keep up, unless they wait for the fill."""
        is_due = not self._has_fork if self.fills_alone else self._copy.commit >= self._last_page and self.origin
        if (page := self.catch_up.next_page) is None or not is_due:
            return False
        place, seen = page
        return seen is None or self.history.read_for_page(place, seen, self._seen_by.get(place, {}))

    def merge_page(self, executor: Executor) -> Job[tuple[Arrivals, Page, Sequence[Merged]] | None]:
        is_readable = yield from self.catch_up.try_page(executor, self.history.fitting)
        if not is_readable or (page := self.catch_up.take_page()) is None:
            return None
        page, suppliers = yield from page_rows.chosen(self._env, self._copy, page, self._positions, self._by_place)
        values, history, marks, forks = page.values, self.history, {}, self.catch_up.forks
        if page.has_history:
            floor: Seen | None = None if page.mode is Mode.MERGES else {}
            keys = (key for key, _, _ in values.rows)
            marks = dict((yield from history.look_up(page.place, values.seen, keys, floor, is_page=True)))
        if page.mode is Mode.REPLACES:
            self.catch_up.floors.give_up(page.place, marks.values())
        if page.has_history and (listed := [key for key, _, _ in values.rows] if forks else page.awaited_keys):
            indexed = yield from rollbacks.all_marks(self._copy, self._positions, listed)
            page = page._replace(forks=forks, indexed=indexed)
        source = self._by_place[page.place], self._positions.place, self.catch_up.floors
        page = yield from page_rows.with_kept_keys(self._env, self._copy, page, marks, *source)
        self._clock, self._last_page = max(self._clock, values.clock), self._copy.log.last
        self._env.host.count("log_synced_keys", len(values.rows))
        arrivals = self._new_arrivals(CopiedPage, is_filling=False)
        return arrivals, page, (yield from arrivals.take_copied(page, marks, self._positions.owners, suppliers))

    # ---- merging

    def hold(self, asked: Asked) -> None:
        if asked.request.kind == AWAIT:
            self._awaiting.append(asked)
        elif place_of(asked.origin) in self._by_place and self._is_same_history(asked):
            origin, number, previous = asked.origin, asked.request.number, asked.request.protocol
            merged, held = self._copy.origins.get(origin, 0), self._held.get(origin)
            last = max(merged, self._released.get(origin, 0), held[-1].request.number if held else 0)
            if number <= merged:
                self._repeated.append(asked)
            elif previous <= last < number:  # otherwise it is here already, or was sent before this shard lost data
                self._held.setdefault(origin, deque()).append(asked)
                self._received.add(origin, asked.request)

    def _is_same_history(self, asked: Asked) -> bool:
        """A leader of release 0.3.0 may never notice its rollback, so a refusal would stop its entries for good."""
        sender = self._by_place[place_of(asked.origin)].status
        return (sender is not None and sender.first is None) or self._received.check(asked.origin, asked.request)

    def release(self) -> list[Asked]:
        """Return the entries whose predecessors from third datacenters have been merged, and the requests that have
        awaited an entry. Nothing waits for a datacenter that no node can reach, or that has no leader."""
        if not (self._held or self._awaiting or self._repeated):
            return []
        peers = self._env.peers
        relayed = {member for one in peers.routes for member in peers.all[one].hears_directly} - peers.routes.keys()
        reachable = {one.remote.place for one in self.shippers if one.status or relayed & set(one.remote.shard.members)}
        current = {one.remote.place: one.status.origin for one in self.shippers if one.status}
        # A vector may name an entry that is never sent. The next one that is sent may in turn wait for that vector's.
        for origin, held in self._held.items():
            if held[0].request.protocol <= self._copy.origins.get(origin, 0):
                self._complete[origin] = held[0].request.number - 1

        def has(origin: int, number: int) -> bool:
            place = place_of(origin)
            is_coming = place in reachable and current.get(place, origin) == origin
            is_coming = is_coming or self.catch_up.coming.get(origin, 0) >= number
            return not is_coming or max(self._copy.origins.get(origin, 0), self._complete.get(origin, 0)) >= number

        ready, self._repeated = self._repeated + [one for one in self._awaiting if has(*one.request.payload)], []
        self._awaiting = [one for one in self._awaiting if not has(*one.request.payload)]
        is_open = not self._has_fork and not (self.catch_up.holds_entries or self.catch_up.awaits_decision)
        for origin, held in list(self._held.items()) if is_open else ():
            if self._copy.origins.get(origin, 0) < self._released.get(origin, 0):
                continue  # clients queue behind at most one slice of each origin
            mine, room = self._positions.shared(place_of(origin), self._copy.origins), self.history.slice_writes
            while held and room > 0 and self._may_merge(origin, held[0].request, mine, has):
                ready.append(held.popleft())
                self._released[origin] = ready[-1].request.number
                room -= len(ready[-1].request.payload[messages.REMOTE_WRITES])
            if not held:
                del self._held[origin]
        return ready

    def _may_merge(self, origin: int, request: Request, mine: Seen, has: Callable[[int, int], bool]) -> bool:
        if request.number <= self._copy.origins.get(origin, 0):
            return True
        moves, seen = request.payload[messages.REMOTE_MOVES], self._vector(origin, request)
        if (moves and not self.flushes.hear(moves, seen)) or self.catch_up.holds(origin, request.number):
            return False
        return all(has(one, last) for one, last in seen.items() if one != origin and last > mine.get(one, 0))

    def _vector(self, origin: int, request: Request) -> Seen:
        place = place_of(origin)
        return {**self._positions.shared(place, request.payload[messages.REMOTE_SEEN], place), origin: request.number}

    def has_read_log(self, origin: int, request: Request) -> bool:
        return not carries_writes(request) or self.history.read_some(place_of(origin), self._vector(origin, request))

    def arrivals(self, request: Request) -> Arrivals | None:
        """Return the Arrivals of a transaction from this request on, or None without writes. Needs `has_read_log`."""
        return self._new_arrivals(Arrivals, is_filling=self.is_filling) if carries_writes(request) else None

    def _new_arrivals(self, kind: type[A], *, is_filling: bool) -> A:
        own, absent = self._positions.origin, list(filter(self.catch_up.is_absent, self._by_place))
        others = self._supplier.last_read, self._entry_clock, self._seen_by
        new = kind(self._copy, self.history, own, self._env, absent, *others, is_filling=is_filling)
        new.evicted.places = [at for at, one in self._by_place.items() if reloads.evicts_more(one.status, self._copy)]
        return new

    def merge(
        self, arrivals: Arrivals | None, origin: int, request: Request, origins: dict[int, int]
    ) -> Job[Sequence[Merged]]:
        """Merge a remote request. `origins` are those of the transaction, and get the state of a sync."""
        number, clock, self._clock = request.number, request.timestamp, max(self._clock, request.timestamp)
        writes, present, absent, seen, page, moves, *times = self._by_place[place_of(origin)].payload_of(request)
        origins |= {home: move for home, move in moves.items() if move > self._copy.origins.get(home, 0)}
        origins |= {slot(Slot.NUMBER, origin): number, slot(Slot.CLOCK, origin): clock}
        if arrivals is None:
            return ()
        place, vector = place_of(origin), self._vector(origin, request)
        mine = {**self._positions.shared(place, self._copy.origins), origin: number}
        missing = (one for one, last in vector.items() if last > mine.get(one, 0) and not is_base(last))
        is_early = any(place_of(one) in self._by_place and vector[one] > self._complete.get(one, 0) for one in missing)
        sender, dated = self._by_place[place], self._copy.datastore.with_field_deadlines(writes)
        runs = self.flushes.surviving(runs_of(dated, clock, *times), moves, sender.status)
        entry = Arrived(origin, number, clock, seen, present, absent, is_early)
        self._env.host.count("log_merged_writes", len(writes))
        keys = (key for write in (page[messages.PAGE_WRITES] if page else writes) for key in write[KEYS])
        floor = {origin: number + 1} if self._positions.may_have_copied(origin, number) else None
        marks = yield from self.history.look_up(place, vector, keys, floor, writes=writes, deadlines=present)
        marked = {one for own in marks.values() for one in own.writes} - {self._positions.origin}
        orphaned = self.catch_up.orphaned({one: mine.get(one, 0) for one in marked})
        for own in marks.values():  # an unfinished catch-up can leave marks that no vector will ever cover
            own.limit(orphaned)
        arrivals.source = sender
        if (forks := self.catch_up.forks) and not self.catch_up.has_supplied(sender):
            arrivals.doubted |= yield from rollbacks.doubted_keys(self._copy, self._positions, forks, writes)
        if page is None:
            return (yield from arrivals.merge(entry, runs, marks)) + arrivals.delete_unordered(entry, writes)
        (is_last, values), known = page, {**self._copy.origins, **origins}
        sync = sync_of(known, origin)
        if sync is Sync.COMPLETE:
            is_empty = origin not in known and (self.is_filling or not (yield from self._copy.has_keys()))
            sync = Sync.REPLACES if origin in known else Sync.FILLS if is_empty else Sync.ADDS
        origins[origin + 1] = sync_number(number, Sync.COMPLETE if is_last else sync)
        self._env.host.count("log_synced_keys", len(values))
        return arrivals.take_page(entry, values, sync)

    def value_requests(self, datacenter: str, keys: Sequence[bytes]) -> list[Write]:
        sources = [one for one in self.shippers if one.remote.datacenter == datacenter]
        return reloads.repair_requests(self._env, self._copy, sources, self._positions.place, keys)

    def repeated_requests(self) -> list[Write]:
        copy = self._copy
        keys = copy.missing.to_repeat(copy.log.known_after, copy.log.last, copy.dirty) if copy.missing.keys else {}
        return [reloads.request(copy, key, place) for key, place in keys.items()]

    def on_merged(self, origin: int, request: Request, entry: Entry, *, has_writes: bool) -> None:
        """Record that the log has the transaction that ended with this request."""
        self._seen_by[place_of(origin)] = self._vector(origin, request)
        if has_writes:  # otherwise the window may be missing the entries before this one
            self.history.note(entry)
        if not self.serves:
            self.find_receivers()

    def on_page(self, *, is_last: bool) -> None:
        """Record that the log has the transaction of a page."""
        self._last_page = self._copy.log.last
        if is_last:
            self.catch_up.finish()
            self.history.note_catch_up()
            self.find_receivers()

    def forget_old(self) -> None:
        """Trim the merge history. A datacenter with a new origin may have lost what it had seen."""
        seqs, reachable = [], []
        for place, shipper in self._by_place.items():
            seen = self._seen_by.get(place)
            is_known = seen is not None and (shipper.status is None or shipper.status.origin in seen)
            seqs.append(self._positions.last_seen(place, seen) if seen and is_known else 0)
            reachable += [] if self.catch_up.is_absent(place) else seqs[-1:]
        are_true = not self.catch_up.forks or all(map(self.catch_up.has_supplied, self.shippers))  # their vectors
        may_trim = are_true and self.is_settled  # a catch-up needs the table of changed keys, which a trim would delete
        self.keep_from = min(seqs) + 1 if may_trim and min(seqs) >= self._copy.log.first else 0
        self.history.forget(min(reachable, default=min(seqs)))
