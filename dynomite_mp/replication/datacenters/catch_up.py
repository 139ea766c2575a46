"""Gets the writes that no log will send, as whole values from any datacenter that has them.

    the shard is empty                                     all keys, from the shards of one datacenter
    the shard's keys have no position in this generation   the same, and then those that the source is missing
    the sender's log has dropped entries                   the changed keys, from the sender
    a datacenter is absent, or has a new origin            the changed keys, from a shard that has more of its log
    the source no longer knows which keys have changed     all keys, and then those that the source is missing
    the source has keys that predate its log               all keys
    the source has noticed that another origin has gone    the changed keys
    another catch-up has passed over the source's entries  the keys whose values it has asked for
    a wrong clock has expired keys at all replicas         the missing keys with deadlines, from each datacenter
    a cache has lost its items, and has kept its log       the missing keys, from each datacenter
    the shard or its source has lost keys; see reloads.py  the same

An origin that has gone may have left two things at one shard only: values from an unfinished catch-up, and keys whose
whole values it was asked for. So that shard asks the others to look at its changed keys.

A scan is no snapshot, so each value carries the source's vector at the time of its page (see copied_values.py). After
the last page, the shard takes the vector of the first page, and follows all logs from there. It skips the writes that a
value already has.

Invariants:
- positions rise only with the last page. So a catch-up that is interrupted claims nothing;
- a page is merged only in a form that the datastore can read, because its marks and positions claim the values;
- a shard takes values only if it knows all its writes that the source is missing. Otherwise it waits for the source to
  catch up. If the source cannot do that either, an operator decides;
- before its positions claim a lost write of its own that the source has skipped, a shard looks for the result in the
  other reachable datacenters. Otherwise it would answer the source's request with an older value;
- keys without a position leave the shard only if none of their shards has followed its log, or by an operator's order.
  They may be an old copy, which would undo deletions;
- such keys are replaced only by a source that has all writes of the shard's former log, or by an operator's order.
"""

import logging
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from dynomite_mp.datastore.interface import Executor, Job
from dynomite_mp.protocol.log.messages import CatchingUp, Decide, RemoteFetch, RemoteStatus, RemoteValues
from dynomite_mp.replication.datacenters import old_keys, reloads, rollbacks, rounds
from dynomite_mp.replication.datacenters.chosen_sides import ChosenSides
from dynomite_mp.replication.datacenters.copied_values import Mode, Page
from dynomite_mp.replication.datacenters.fill_sources import FillSources, Sources
from dynomite_mp.replication.datacenters.floors import Floors
from dynomite_mp.replication.datacenters.marks import Seen, covers, joined
from dynomite_mp.replication.datacenters.origins import Slot, is_base, place_of, remote_origins, slot
from dynomite_mp.replication.datacenters.positions import Positions
from dynomite_mp.replication.datacenters.result_search import ResultSearch
from dynomite_mp.replication.datacenters.rounds import Round, bases_beyond, has_expired_keys, has_notice
from dynomite_mp.replication.datacenters.shipper import Shipper
from dynomite_mp.replication.log.bulk import VALUES
from dynomite_mp.replication.log.diagnosis import Diagnosis
from dynomite_mp.replication.log.entry_log import UNLIMITED
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.shards import Shard, has_generation

log = logging.getLogger("dynomite_mp.io")

FILL, NOTICE = slot(Slot.FILL), slot(Slot.NOTICE)
MEET_SILENCES: Final = 2  # so long an empty shard waits to hear whether another datacenter has its keys
ABSENT_SILENCES: Final = 4  # longer than an election


class CatchUp:
    def __init__(
        self, env: Environment, shard: Shard, copy: LocalCopy, positions: Positions, shippers: Sequence[Shipper]
    ) -> None:
        self._env, self._name, self._copy, self._positions = env, shard.name, copy, positions
        self._shippers = {one.remote.place: one for one in shippers}
        self.floors = Floors(env, copy, positions, self._shippers)
        self._fills = FillSources(env, copy, positions, shippers)
        self._round: Round | None = None
        self._interrupted: Round | None = None  # it goes on if its sources return before any other round begins
        self._began_ms = self._busy_ms = env.now_ms
        self._heard_ms = dict.fromkeys(self._shippers, env.now_ms)
        self._blocked: list[Shipper] = []
        self._overtaking: list[int] = []  # origins
        self._tried: set[Shipper] = set()  # the sources of catch-ups that have left it blocked
        self._search = ResultSearch(positions, self._shippers, self._mode)
        self._chosen = ChosenSides(copy, positions, self.floors)
        self._has_served, self._gives_up, self._left = False, False, dict[int, int]()  # see Slot.LEFT for the last
        self.old_keys = old_keys.OldKeys(copy, positions.place, has_generation=has_generation(env.me))
        self._preferred = ""  # the datacenter that an operator has chosen, if the keys are outdated
        self.is_filling = not (copy.has_position and remote_origins(copy.origins)) or self._has_begun_fill
        self.forks: Seen = {}  # see rollbacks.py
        self.coming: Seen = {}
        """What the shard is missing, and can get by a catch-up."""

    def begin(self) -> Job[None]:
        self._has_served = self._is_new and (yield from self._copy.has_keys())
        self._began_ms = self._env.now_ms

    @property
    def _statuses(self) -> list[RemoteStatus]:
        return [one.status for one in self._shippers.values() if one.status]

    @property
    def _is_new(self) -> bool:
        return not remote_origins(self._copy.origins)

    @property
    def _has_begun_fill(self) -> bool:
        return bool(self._copy.origins.get(FILL, 0) % 2)

    @property
    def _is_outdated(self) -> bool:
        """Whether it has only keys without a position. Any other full sync has taken a source's page."""
        places = set(map(place_of, remote_origins(self._copy.origins))) - {self._positions.place}
        return self._has_begun_fill and not (places or self._copy.origins.get(slot(Slot.COPIED)))

    @property
    def holds_entries(self) -> bool:
        return self._has_begun_fill or (self._round is not None and self._round.mode is Mode.FILLS)

    @property
    def gives_up_writes(self) -> bool:
        return self._round is not None and self._round.mode is Mode.REPLACES

    @property
    def fills(self) -> bool:
        """Whether a full sync runs or may soon, and can end without a commit. The first commit gives a log its id."""
        is_due = self._round.mode is Mode.FILLS if self._round else self._is_undecided and self._is_early
        return is_due and bool(self._copy.ballot.log_id)

    def holds(self, origin: int, number: int) -> bool:
        """Return whether that entry must wait, for a scan or for its sender's writes under a former origin."""
        if self._interrupted is not None and self._interrupted.replaces(origin, number):
            self._interrupted = None
        return origin in self._overtaking or (self._round is not None and self._round.replaces(origin, number))

    @property
    def state(self) -> CatchingUp:
        """A blocked shard still gets some writes through a third datacenter. That may never end, so it is a wait."""
        copies = self._round and not self._round.repeats(self._tried)
        return CatchingUp.COPIES if copies else CatchingUp.WAITS if self._blocked else CatchingUp.NO

    @property
    def source(self) -> str:
        """The datacenter from which it copies, or for which it waits."""
        sources = [one for one, _ in self._round.sources] if self._round else self._blocked
        return sources[0].remote.datacenter if sources else "another datacenter"

    def is_absent(self, place: int) -> bool:
        return self._env.now_ms > self._heard_ms[place] + ABSENT_SILENCES * self._env.limits.silence_ms

    def may_hear_more(self) -> bool:
        silent = (member for one in self._shippers.values() if not one.status for member in one.remote.shard.members)
        return not all(self._env.peers.all[member].has_ended for member in silent)

    # ---- what the shard needs

    def reconsider(self) -> None:
        now_ms = self._env.now_ms
        heard = {place: now_ms for place, one in self._shippers.items() if one.status}
        if any(map(self.is_absent, heard)):  # a partition has ended, so the others may be about to return too
            heard = dict.fromkeys(self._shippers, now_ms)
        self._heard_ms |= heard
        sources = {one: one.status for one in self._shippers.values() if one.status and one.status.supplies}
        if self._round and not all(one in sources and one.target == own for one, own in self._round.sources):
            self._round, self._interrupted = None, self._round
        told = (one.origins for one in self._statuses)
        self.forks = rollbacks.forks_in((self._copy.origins, *told), self.forks)
        is_filling, self._left = self._needs_fill(sources) or self._has_lost_source, dict(self._departures())
        if (spread := self.floors.spread()) and all(map(self.has_supplied, self._shippers.values())):
            self._left |= spread
        self._blocked, self._overtaking, self.coming = [], [], {}
        if self._is_outdated:
            sources, has_heard = self._fills.followers(sources), all(one.status for one in self._shippers.values())
            is_due = has_heard or (self.old_keys.may_be_first and not self._is_early)
            self._gives_up |= is_due and not (sources or old_keys.must_wait(self._copy.origins, self._statuses))
            whole = self._fills.of_datacenters(sources, self._may_replace)
            self._blocked, sources = [] if whole or self._round else list(sources), whole
        is_empty = (self._is_undecided or self._has_begun_fill) and not self._is_outdated
        self._fills.reconsider(sources, is_empty=is_empty)
        self._gives_up |= is_empty and self._fills.are_all_empty
        if is_filling and self._round is None and (best := self._fills.best(needs_all=self._is_early)):
            self._start(Mode.FILLS, best)
        elif not is_filling:
            self._choose(sources)
        expects_source = self._is_undecided and (self._is_early or self.awaits_decision or self._fills.expects_keys)
        self.is_filling = is_filling or self._fills.awaits_pages(is_undecided=self._is_undecided) or expects_source
        self._has_served |= not self.is_filling
        self._tried = self._tried if self._blocked else set()
        if not self._blocked or CatchingUp.COPIES in (self.state, *(one.catching_up for one in sources.values())):
            self._busy_ms = now_ms

    def _may_replace(self, shipper: Shipper, status: RemoteStatus) -> bool:
        return self._fills.is_as_new(shipper, status) or shipper.remote.datacenter == self._preferred

    @property
    def _is_undecided(self) -> bool:
        return self._is_new and not self._has_served

    @property
    def _is_early(self) -> bool:
        is_soon = self._env.now_ms < self._began_ms + MEET_SILENCES * self._env.limits.silence_ms
        return (is_soon and self.may_hear_more()) or self._env.is_unlisted

    @property
    def awaits_decision(self) -> bool:
        """Whether a shard that is deciding about its keys may fill this one. A merged entry would prevent that."""
        return self._is_new and any(map(old_keys.is_deciding, self._statuses))

    def _needs_fill(self, sources: Sources) -> bool:
        if self.holds_entries or not (self._is_new and self._has_served):
            return self.holds_entries or (self._is_new and bool(sources))
        is_known = covers({}, self._positions.floor(next(iter(self._shippers))))
        return is_known and any(remote_origins(status.origins) for status in sources.values())

    @property
    def _has_lost_source(self) -> bool:
        """Whether its full sync was interrupted before the first page, which would have stored that it is under way."""
        return self._is_undecided and not self._has_begun_fill and self._fills.must_finish(self._interrupted)

    def _choose(self, sources: Sources) -> None:
        """Choose the sources. Those that block the shard come last, because a third datacenter may unblock it."""
        modes = {one: self._mode(one, status) for one, status in sources.items() if self._has_gap(one, status)}
        unsent, origins = {one.remote.place for one, mode in modes.items() if mode is None}, self._copy.origins
        for one, status in sources.items():
            missing = self._missing(one, status, unsent)
            if not (missing or has_notice(status, origins)):
                continue
            if (mode := modes[one] if one in modes else self._mode(one, status)) is None:
                self._blocked += [one] if missing else []
                former = (last for own, last in missing.items() if place_of(own) == one.remote.place)
                self._overtaking += [] if all(map(is_base, former)) else [status.origin]
                continue
            self.coming = joined(self.coming, {own: last for own, last in missing.items() if not is_base(last)})
            if self._round is None:
                logged = {**self._vector_of(one, status), status.origin: UNLIMITED}
                self._start(mode, [one], None if missing else logged)
        chosen = self._chosen.unfinished(self._blocked, self._shippers.values()) if self._blocked else ()
        if chosen and self.state is CatchingUp.WAITS:
            self._replace_from(chosen[0].remote.datacenter, chosen, is_repeated=True)
        for one, status in sources.items():
            if self._round is None and has_expired_keys(status, origins, self._positions.origin):
                if self._copy.datastore.flush_rules is None:
                    self._start(Mode.RELOADS, [one])
                elif self._mode(one, status) is Mode.MERGES:  # the shard can name the deletions that the source lacks
                    self._start(Mode.ADDS, [one], {**self._vector_of(one, status), status.origin: UNLIMITED})

    def _vector_of(self, shipper: Shipper, status: RemoteStatus) -> Seen:
        return self._positions.shared(shipper.remote.place, status.origins, shipper.remote.place)

    def _has_gap(self, shipper: Shipper, status: RemoteStatus) -> bool:
        return self._copy.origins.get(status.origin, 0) < (status.first or 0)

    def _missing(self, shipper: Shipper, status: RemoteStatus, unsent: set[int]) -> Seen:
        place, positions = shipper.remote.place, self._positions
        mine = positions.now(place)
        found = {status.origin: status.first or 0} if self._has_gap(shipper, status) else {}
        for origin, last in self._vector_of(shipper, status).items():
            is_more = last > mine.get(origin, 0) and origin != positions.origin
            if is_more and (place_of(origin) in unsent or is_base(last) or self._has_gone(origin)):
                found[origin] = last
        return found

    def _has_gone(self, origin: int) -> bool:
        if (sender := self._shippers.get(place_of(origin))) is None:
            return True
        return sender.status.origin != origin if sender.status else self.is_absent(place_of(origin))

    def orphaned(self, mine: Seen) -> Seen:
        """Return the positions in the origins that have gone, of which no log will send more."""
        return {origin: last for origin, last in mine.items() if self._has_gone(origin)}

    def _departures(self) -> Iterator[tuple[int, int]]:
        origins = self._copy.origins
        yield from ((one, last) for one, last in rollbacks.stored(self.forks).items() if last > origins.get(one, 0))
        for origin in filter(self._has_gone, remote_origins(origins)):
            clock = max(origins.get(slot(Slot.CLOCK, origin), 0), origins.get(slot(Slot.PAGE, origin), 0))
            sender = self._shippers.get(place_of(origin))
            has_listener = len(self._env.remote) > 1 or (sender is not None and sender.status is not None)
            if has_listener and clock > origins.get(slot(Slot.LEFT, origin), 0):
                yield slot(Slot.LEFT, origin), clock

    def _mode(self, shipper: Shipper, status: RemoteStatus) -> Mode | None:
        """Return None if the shard may have writes that the source is missing, and that it cannot name.

        Of two shards with keys from before their logs, the one with the older keys first adds the other's."""
        place, positions = shipper.remote.place, self._positions
        mine, theirs = positions.now(place), self._vector_of(shipper, status)
        own = bases_beyond(rounds.without_replaced(mine, self._copy.origins, place), theirs)
        others = bases_beyond(rounds.without_replaced(theirs, status.origins, positions.place), mine)
        if not own and self.floors.may_merge(shipper, {**theirs, status.origin: UNLIMITED}):
            return Mode.MERGES
        return Mode.ADDS if others and (not own or min(own) < min(others)) else None

    def has_supplied(self, shipper: Shipper) -> bool:
        """Return whether that shard has everything of this one that no log will send. It may take until a silent
        datacenter counts as absent. A leader of release 0.3.0 takes no catch-up."""
        if (status := shipper.status) is None or status.first is None:
            return status is not None
        if any(self._departures()) or not all(one.status or self.is_absent(at) for at, one in self._shippers.items()):
            return False
        own, theirs = self._positions.origin, self._vector_of(shipper, status)
        mine = self._positions.now(shipper.remote.place)
        unlogged = {origin: last for origin, last in mine.items() if origin != own and self._has_gone(origin)}
        is_heeded = status.origins.get(slot(Slot.NOTICE, own), 0) >= self._copy.origins.get(NOTICE, 0)
        return is_heeded and covers(theirs, unlogged)

    # ---- an operator

    def diagnosis(self) -> Diagnosis | None:
        env = self._env
        away = [one for place, one in self._shippers.items() if self.is_absent(place)]
        if self._is_outdated and self._blocked:
            return self._fills.choice_between(self._blocked)
        if self._round is None and (stuck := self._fills.diagnosis(away, is_outdated=self._is_outdated)):
            return stuck
        if env.now_ms <= self._busy_ms + env.limits.timeout_ms:
            return None
        return self.floors.diagnosis(self._blocked, env.datacenter, env.me)

    def decide(self, order: Decide) -> None:
        if not (stuck := self.diagnosis()):
            return
        self._fills.lost.update(order.lost)
        has_no_source = self._is_outdated or all(map(self.is_absent, self._shippers))
        self._gives_up |= has_no_source and bool(stuck.waits_for) and set(stuck.waits_for) <= set(order.lost)
        if self._is_outdated and order.leader == self._env.me:
            self._gives_up, self._preferred = True, self._env.datacenter
        elif order.leader == self._env.me and any(one.leader == order.leader for one in stuck.choices):
            self.floors.keep_lost(self._blocked)
            if self._has_begun_fill:
                self._fills.accept_part()
            self.reconsider()
            self._gives_up |= self._has_begun_fill and self._round is None
        for one in self._blocked if self.state is CatchingUp.WAITS else ():
            name = one.remote.datacenter
            if order.leader in one.remote.shard.members and self._is_outdated:
                self._preferred = name
            elif order.leader in one.remote.shard.members:
                self._env.host.count("log_incomplete_merges")
                self._replace_from(name, self._blocked, is_repeated=False)

    def _replace_from(self, datacenter: str, sources: Sequence[Shipper], *, is_repeated: bool) -> None:
        self._start(Mode.REPLACES, [one for one in sources if one.remote.datacenter == datacenter])
        if self._round is not None:
            self._chosen.prepare(self._round, is_repeated=is_repeated)

    def new_origins(self) -> dict[int, int]:
        """Return the origins of a notice, of a reload, of an interrupted full sync, or of its end by an order."""
        origins = self._copy.origins
        if self._has_lost_source:
            return {FILL: origins.get(FILL, 0) + 1, slot(Slot.COPIED): 1}
        gives_up, self._gives_up = self._gives_up and self._has_begun_fill and self._round is None, False
        if gives_up:
            self._interrupted = None
            merged = self._fills.merged_before(is_chosen=self._preferred == self._env.datacenter)
            base = self._positions.new_base(one.origins for one in self._statuses)
            return {FILL: origins[FILL] + 1, **base, **merged}
        left, self._left = {one: clock for one, clock in self._left.items() if clock > origins.get(one, 0)}, {}
        if left:
            return {**left, NOTICE: self._copy.log.number_of(self._copy.log.last + 1)}
        return {} if self.is_filling or self._round else reloads.next_step(self._copy, self._shippers)

    # ---- asking

    def _start(self, mode: Mode, sources: Sequence[Shipper], logged: Seen | None = None) -> None:
        new = rounds.new_round(mode, sources, logged, self._copy.origins)
        if mode is Mode.FILLS:
            self._fills.prepare(new, sources, is_outdated=self._is_outdated, has_served=self._has_served)
        self._round, self._interrupted, self._env.has_update = new.continuing(self._interrupted), None, True
        verb = "begins" if self._round is new else "continues"
        log.info("shard %s: a catch-up from %s %s", self._name, self.source, verb)

    def next_job(self) -> Job[None] | None:
        if (own := self._round) is not None and own.awaits_table(self._copy.log):
            self._copy.log.index_slice()
            return self._copy.datastore.pause()
        if own is None or own.fetch is not None or not own.sources:
            return None
        needs_marks = self.forks or (own.has_keys is None and self._positions.copied_at(self._copy.log.last))
        if needs_marks and not self._copy.log.index_slice():  # so that no client waits for all of it
            return self._copy.datastore.pause()
        if own.has_keys is None or own.passes[0].is_own:
            return self._look(own)
        self._ask(own, ())
        return None

    def _look(self, own: Round) -> Job[None]:
        if own.has_keys is None:
            own.has_keys = own.mode is not Mode.FILLS or (yield from self._copy.has_keys())
            own.plan(is_full=own.mode is not Mode.MERGES)
            return
        owns = self._env.host.keys_in(own.sources[0].shipper.remote.shard)
        if keys := (yield from own.own_keys(self._copy.datastore, owns)):
            self._ask(own, keys)

    def restart(self) -> None:
        """Restart the round: the shard has lost writes that its requests claimed, so the source omitted their keys."""
        self._interrupted = None
        if self._round is not None:
            self._round.plan(is_full=self._round.is_full)

    def _ask(self, own: Round, keys: Sequence[bytes]) -> None:
        self._send(own, own.ask(keys, self._positions, self.forks, self._env.host.nonce(), self._env.now_ms))

    def _send(self, own: Round, fetch: RemoteFetch) -> None:
        shipper, (member, _) = own.sources[0]
        self._env.send(member, shipper.remote.shard.name, fetch)

    def tick(self) -> None:
        if (own := self._round) is not None and own.sources:
            part_ms = self._env.bulk.received_ms(own.sources[0].target[0], (self._name, VALUES))
            own.check_timeout(self._env.now_ms, self._env.limits.silence_ms, part_ms)

    # ---- taking

    def on_values(self, values: RemoteValues) -> None:
        if self._round is not None:
            self._round.on_values(values)

    @property
    def next_page(self) -> tuple[int, Seen | None] | None:
        """The source's place, and its vector unless the page needs no history."""
        own = self._round
        if own is None or own.fetch is None or own.index not in own.arrived or own.awaits_table(self._copy.log):
            return None
        return own.sources[0].shipper.remote.place, own.arrived[own.index].seen if own.has_keys else None

    def try_page(self, executor: Executor, fitting: Callable[[Iterable[bytes]], int]) -> Job[bool]:
        """Return whether the next page can be taken. After a refusal, the catch-up asks for ordinary commands."""
        own = self._round
        assert own is not None
        if own.has_keys and own.mode is not Mode.RELOADS:
            own.split(fitting)
            yield from self.floors.check_page(own)
        values = [write for _, writes, _ in own.arrived[own.index].rows for write in writes]
        if not (own.is_portable or (yield from executor.accepts(values))):
            own.is_portable, own.fetch = True, None
        return own is self._round and own.fetch is not None

    def take_page(self) -> Page | None:
        """Return the next page. The caller's transaction merges the page and stores its origins. If it fails, this
        leader's term ends."""
        own = self._round
        assert own is not None and own.fetch is not None
        shipper, values = own.sources[0].shipper, own.arrived.pop(own.index)
        place, mode, positions = shipper.remote.place, own.mode, self._positions
        if positions.flushes_in(values.moves, place) != positions.flushes_in(self._copy.origins, place):
            own.fetch = None  # one side has yet to carry out a flush, so the page is read again
            return None
        if mode is Mode.RELOADS:
            return own.page_of_keys(shipper, values, is_last=self._advance(own, values))
        self.floors.note(shipper, values.floor)
        is_stale = mode is Mode.FILLS and self._fills.would_undo(own, shipper, values.seen)
        is_stale |= own.is_repeated and not self._chosen.still_holds(shipper)
        if is_stale or (mode is Mode.MERGES and not self.floors.may_merge(shipper, values.seen)):
            self._round, self._interrupted = None, None if is_stale else own  # the page may only be too old
            return None
        if mode is Mode.MERGES and not own.logged and (search := self._search.round_before(own, values)):
            self._round = search
            return None
        mine, unnamed = positions.now(place), {} if own.logged or not own.has_keys else self.floors.missing(shipper)
        values = values._replace(floor=joined(values.floor, unnamed))  # a copied floor may hide a deletion
        own.unnamed = values.floor
        if not (own.is_full or own.logged or covers(mine, values.floor)):
            log.warning("shard %s: %s does not know which keys have changed, and sends all", self._name, self.source)
            own.plan(is_full=True)
            return None
        is_first, first = not own.results, own.results.setdefault(place, values.seen)
        is_plain = mode is Mode.FILLS and covers(first, values.floor)
        own.floor = joined(own.floor, values.floor) if is_plain else own.floor
        assert shipper.status is not None
        origin = shipper.status.origin
        origins = {**values.moves, origin: 0, slot(Slot.PAGE, origin): values.clock}
        origins |= positions.copying(values.seen, mine)
        origins[slot(Slot.PAGE, origin, 1)] = values.seen[origin]
        if not own.logged and mode is not Mode.ADDS:
            origins |= self.floors.stored(shipper, values.clock)
        if is_first and mode is Mode.FILLS and not self._has_begun_fill:
            origins[FILL] = self._copy.origins.get(FILL, 0) + 1
        origins |= (own.decision if is_first else {}) | (self._chosen.of_page(own) if mode is Mode.REPLACES else {})
        copied = {one: shipper.status.origins.get(slot(Slot.COPIED, one), 0) for one in mine}
        page = Page(place, origin, values, mode, mine, bool(own.has_keys), is_plain, origins, copied)
        page = page._replace(awaited_keys=own.awaited.get(own.index, ()), given_up=self._chosen.given_up(own, shipper))
        if is_last := self._advance(own, values):
            self._tried |= {shipper} if self._blocked else set()
            self._search.note_end(own)
            page = page._replace(result=own.result(positions, self._copy.origins))
        origins |= own.bases(positions, is_first=is_first, is_last=is_last)
        deferrals = own.deferrals_of(page, positions, self._shippers, self.orphaned, self._copy.origins.get(NOTICE, 0))
        return page._replace(is_last=is_last, sent=None if page.has_history else own.sent, deferrals=deferrals)

    def finish(self) -> None:
        """End the catch-up, once the log has its last page. An operator may have started another one meanwhile."""
        if self._round is not None and not self._round.sources:
            self.floors.note_end(self._round)
            self._round.conclude(self._name, self._shippers)
            self._round = None
        self._env.has_update = True

    def _advance(self, own: Round, values: RemoteValues) -> bool:
        """Return whether that was the last page."""
        if (credit := own.advance(values, self._env.now_ms)) is not None:
            self._send(own, credit)
        return not own.sources
