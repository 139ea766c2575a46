"""Who is in the cluster and who is alive: one node's part of a SWIM protocol, as a state machine.

    datagram --step()--+                                              +--> packets to send
    time     --tick()--+--> own record, view, prober, exchanger, ... -+--> events
    orders   --set_*---+                                              +--> when to call tick() again

    own_record   this node's record: announcing, refuting, replacing      packets    the packet format
    view         the other members' records, places, fingerprint          record     one member
    probe        liveness probes                                          rumours    updates to pass on
    exchange     joining, comparing whole views, finding lost members     snapshot   the topology for other processes
    guests       Netflix Dynomite nodes and unresponsive seeds            failure    timings
    admission    whose updates are believed

The state machine has no socket, no clock and no randomness of its own: `now_ms` (any clock that never goes back) and a
Random are passed in, and its actions are returned. So a whole cluster of them runs in the simulator (tests/sim).
Invariants: no datagram, whatever its bytes, raises; every method that takes `now_ms` returns Outputs that contain all
packets and events since the last one; a late call of tick() never makes this node suspect another.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import msgpack  # type: ignore[import-untyped]

from dynomite_mp.config.values import Seed
from dynomite_mp.enums import NodeState, SecureServerOption
from dynomite_mp.membership.gossip import snapshot as membership_topology
from dynomite_mp.membership.gossip.exchange import Exchanger
from dynomite_mp.membership.gossip.failure import LAN, Suspicion, Timings
from dynomite_mp.membership.gossip.guest_record import TextRecord, parse_record
from dynomite_mp.membership.gossip.guests import Guest, Guests, records_of
from dynomite_mp.membership.gossip.own_record import Identity, OwnRecord
from dynomite_mp.membership.gossip.packets import BadMac, Kind, Packet, Writer, decode_any
from dynomite_mp.membership.gossip.post import Happened, Outputs, Post, Stats
from dynomite_mp.membership.gossip.probe import NEVER_MS, Prober
from dynomite_mp.membership.gossip.record import Address, BadUpdate, Liveness, Member, Profile, Update
from dynomite_mp.membership.gossip.record import decode as decode_update
from dynomite_mp.membership.gossip.snapshot import NodeRow
from dynomite_mp.membership.gossip.view import Outcome, View

if TYPE_CHECKING:
    from random import Random


class Membership:
    """One node's view of the cluster."""

    def __init__(
        self,
        identity: Identity,
        rng: "Random",
        now_ms: int,
        *,
        timings: Timings = LAN,
        key: bytes | None = None,
        secure: SecureServerOption = SecureServerOption.NONE,
        c_interval_ms: int = 30_000,
        first_version: int = 1,
        gossips: bool = True,
    ) -> None:
        """`first_version` must be above every snapshot version that this node has used before.
        Without `gossips`, the node neither probes nor is probed. It knows only its seeds, gossip text and links."""
        self._timings = timings
        self._rng = rng
        self._keys: Sequence[bytes | None] = (key,)
        self._secure = secure
        self._gossips = gossips
        self._now_ms = now_ms
        self._wakeup_ms = now_ms
        self._next_gossip_ms = now_ms
        self.writer = Writer(identity.node_id, key)
        self.view = View(now_ms, first_version)
        self._post = Post(self.writer, self.view, timings, rng)
        self.own = OwnRecord(identity, self.view, self._post, timings, now_ms)
        self.prober = Prober(identity.profile.dc, self.view, self._post, timings, rng)
        self._exchanger = Exchanger(self.own, self.view, self.prober, self._post, timings, rng, now_ms)
        self.guests = Guests(identity.profile.port, c_interval_ms)
        self._suspects: set[int] = set()
        self.stranger: Address | None = None
        """Where the last packet with a wrong signature came from."""

    def set_keys(self, keys: Sequence[bytes | None]) -> None:
        """Sign with the first key, and accept all. None stands for unsigned packets."""
        self._keys, self.writer.key = keys, keys[0]

    # -- inputs --------------------------------------------------------------------------------------------------------

    def start(self, now_ms: int, seeds: Iterable[Seed] = (), contacts: Iterable[Address] = ()) -> Outputs:
        """Begin: ask the seeds for the cluster."""
        self._now_ms = self._wakeup_ms = now_ms
        self.prober.start(now_ms)
        self._take_seeds(seeds, contacts)
        return self.tick(now_ms)

    def set_seeds(self, now_ms: int, seeds: Iterable[Seed], contacts: Iterable[Address] = ()) -> Outputs:
        """What a seed provider says: nodes with their places, and addresses where members may be found."""
        self._enter(now_ms)
        self._take_seeds(seeds, contacts)
        return self._finish()

    def _take_seeds(self, seeds: Iterable[Seed], contacts: Iterable[Address]) -> None:
        listed = list(seeds)
        self.guests.take_seeds(listed)
        if self._gossips:
            self._exchanger.set_contacts([*((s.address.host, s.address.port) for s in listed), *contacts])

    def step(self, now_ms: int, source: Address, data: bytes) -> Outputs:
        """Handle a received datagram."""
        self._enter(now_ms)
        stats = self._post.stats
        stats.packets_in += 1
        try:
            packet = decode_any(data, self._keys)
        except BadMac:
            stats.bad_signatures += 1
            self.stranger = source
            return self._finish()
        except BadUpdate:
            stats.bad_packets += 1
            return self._finish()
        is_own = packet.sender == self.own.node_id and source == self.own.member.address  # a seed may be this node
        if is_own or not self._exchanger.admission.screen(source, packet):
            return self._finish()
        updates = self._exchanger.admission.admit(packet)
        if updates is not None and (sender := self.view.members.get(packet.sender)) is not None:
            sender.timestamp = packet.timestamp
        for raw in updates or ():
            self._hear(raw, from_exchange=packet.kind is Kind.RECORDS)
        if updates is not None or packet.kind is not Kind.RECORDS:
            self._act(source, packet)
        return self._finish()

    def tick(self, now_ms: int) -> Outputs:
        """Run the timers. Call this no later than `next_wakeup_ms` of the last Outputs."""
        self._enter(now_ms)
        for node_id in self.prober.run(now_ms):
            self._accuse(node_id)
        self._end_suspicions()
        if now_ms >= self.prober.next_probe_ms:
            self.prober.probe_next(now_ms)
        self._exchanger.run(now_ms)
        self.own.run(now_ms)
        self.guests.run(now_ms)
        if len(self._post.rumours) and now_ms >= self._next_gossip_ms:
            self._next_gossip_ms = now_ms + self._timings.gossip_interval_ms
            self._gossip()
        return self._finish()

    def take_link(self, now_ms: int, address: Address, up: bool, is_c: bool | None = None) -> Outputs:
        """Handle an io worker's link going up or down. This sets a guest's state; a member is probed at once."""
        self._enter(now_ms)
        member = next((m for m in self.view.members.values() if m.address == address), None)
        if member is None:
            self.guests.take_link(address, up, is_c)
        elif member.is_present and not up:
            self.prober.probe(member, now_ms)
        elif member.liveness is Liveness.DOWN and up:
            self.prober.call(address, member, now_ms)
        return self._finish()

    def take_guest_records(self, now_ms: int, records: list[TextRecord], bad: int) -> Outputs:
        """Handle the records that a Netflix Dynomite node has sent. `bad` counts those that could not be read."""
        self._enter(now_ms)
        self._post.stats.bad_packets += bad > 0
        for record in records:
            self._take_record(record, by_c=True)
        return self._finish()

    # -- orders --------------------------------------------------------------------------------------------------------

    def set_state(self, now_ms: int, state: NodeState) -> Outputs:
        """Set this node's own state."""
        self._enter(now_ms)
        self.own.set_state(state)
        return self._finish()

    def set_profile(self, now_ms: int, profile: Profile) -> Outputs:
        """This node's tokens or addresses changed."""
        self._enter(now_ms)
        self.own.set_profile(profile)
        return self._finish()

    def set_hints(self, now_ms: int, hints: Mapping[int, int]) -> Outputs:
        """Set the number of hints that this node holds for each other node, by node id."""
        self._enter(now_ms)
        self.own.set_hints(hints, now_ms)
        return self._finish()

    def leave(self, now_ms: int, *, for_good: bool) -> Outputs:
        """Tell all members at once that this node leaves, permanently or until it restarts. The caller sends the
        packets twice, a moment apart, because this node will not be there to repeat lost ones."""
        self._enter(now_ms)
        was_announced = self.own.announced
        self.own.leave(for_good=for_good)
        if was_announced:
            farewell = [self.own.member.update().encode()]
            for member in self.view.present():
                self._post.send(member.address, Kind.RUMOURS, (), member, farewell)
        return self._finish()

    def forget(self, now_ms: int, node_id: int) -> Outputs:
        """Remove a member that is down and, according to an operator, will not return. It loses its tokens."""
        self._enter(now_ms)
        member = self.view.members.get(node_id)
        if member is not None and member.liveness is Liveness.DOWN:
            self._declare(member, Liveness.LEFT)
        return self._finish()

    # -- reading -------------------------------------------------------------------------------------------------------

    @property
    def stats(self) -> Stats:
        return self._post.stats

    @property
    def announced(self) -> bool:
        """Whether this node is announced to the others: it has joined, and no other node holds its tokens."""
        return self.own.announced

    @property
    def version(self) -> int:
        """Grows with every change that a snapshot shows."""
        return self.view.version + self.guests.version

    def members(self) -> Iterator[Member]:
        """All members, this node first."""
        yield self.own.member
        yield from self.view.members.values()

    def hints_for_me(self) -> dict[int, int]:
        """Return the number of hints that each live member of this datacenter holds for this node."""
        own = self.own.member
        return {
            m.node_id: m.hints[own.node_id]
            for m in self.view.present()
            if m.profile.dc == own.profile.dc and m.hints.get(own.node_id)
        }

    def snapshot(self) -> tuple[int, list[NodeRow], list[str]]:
        """Return the version, the rows in the order that all nodes use, and the conflicts that were resolved."""
        rows, clashes = membership_topology.settle(self._rows(), self._secure)
        return self.version, rows, clashes

    def to_topology(self) -> bytes:
        """Return the encoded snapshot for the other processes."""
        version, rows, _ = self.snapshot()
        return membership_topology.encode_snapshot(version, rows)

    def _rows(self) -> Iterator[NodeRow]:
        """Yield the rows in order of precedence: this node first, then by how reliable the information is."""
        yield membership_topology.member_row(self.own.member, is_local=True, is_announced=self.announced)
        others = sorted(self.view.members.values(), key=lambda m: (m.profile.claim, m.node_id), reverse=True)
        yield from (membership_topology.member_row(m) for m in others if m.is_present)
        hidden = self._hidden_guests()
        states = [(guest, self.guests.state_of(guest)) for guest in self.guests if guest not in hidden]
        yield from (membership_topology.guest_row(g, s) for g, s in states if g.is_c and s is not NodeState.DOWN)
        yield from (membership_topology.member_row(m) for m in others if m.liveness is Liveness.DOWN)
        yield from (membership_topology.guest_row(g, s) for g, s in states if not g.is_c or s is NodeState.DOWN)

    def _hidden_guests(self) -> set[Guest]:
        """Return the guests that are really members. A Netflix Dynomite node may replace a member that is gone."""
        own = self.own.member
        tokens = {(own.profile.dc, own.profile.rack, token) for token in own.profile.tokens}
        addresses = {own.address}
        gone = set()
        for member in self.view.members.values():
            covered = {(member.profile.dc, member.profile.rack, token) for token in member.profile.tokens}
            if member.is_present:
                tokens |= covered
                addresses.add(member.address)
            else:
                gone |= covered
        hidden = set()
        for guest in self.guests:
            covers = set(guest.covers())
            if guest.address in addresses or covers & tokens or (covers & gone and not guest.is_c):
                hidden.add(guest)
        return hidden

    # -- guests --------------------------------------------------------------------------------------------------------

    def guest_records(self, wall_s: int) -> list[TextRecord]:
        """Return the records for Netflix Dynomite nodes. `wall_s` is Unix time."""
        records: list[TextRecord] = []
        for member in self.members():
            if member.liveness is Liveness.LEFT:
                continue
            age_s = 0 if member.is_present else max(0, self._now_ms - member.changed_ms) // 1000
            profile, state = member.profile, member.shown_state
            records += [
                TextRecord(profile.dc, profile.rack, token, wall_s - age_s, state, profile.host)
                for token in profile.tokens
            ]
        hidden = self._hidden_guests()
        for guest in self.guests:
            if guest not in hidden:
                records += records_of(guest)
        return records

    def c_peers(self) -> list[Address]:
        """Return the addresses of the Netflix Dynomite nodes that get gossip text."""
        hidden = self._hidden_guests()
        return [guest.address for guest in self.guests.speakers(hidden.__contains__)]

    def _take_record(self, record: TextRecord, *, by_c: bool) -> None:
        for member in self.members():
            profile = member.profile
            same_rack = (profile.dc, profile.rack) == (record.dc, record.rack)
            if member.is_present and same_rack and record.token in profile.tokens:
                return  # a member speaks for itself
        if self.guests.take_record(record, self._now_ms, by_c=by_c):
            self._post.rumours.put_text((record.dc, record.rack, record.token), msgpack.packb(str(record)))
            self._post.event_at(Happened.GUEST, 0, (record.address, 0), str(record))

    # -- packets -------------------------------------------------------------------------------------------------------

    def _act(self, source: Address, packet: Packet) -> None:
        """Handle the body of a packet."""
        kind, body, now_ms = packet.kind, packet.body, self._now_ms
        if kind is Kind.EXCHANGE:
            return self._exchanger.on_exchange(source, packet, now_ms)
        if kind is Kind.RECORDS:
            return self._exchanger.on_records(source, packet)
        if kind is Kind.PING:
            # Answer whatever the target is, so that the sender learns which node is at this address.
            sender = self.view.members.get(packet.sender)
            self._post.send(source, Kind.ACK, (body[0], self.own.node_id), sender)
        elif kind is Kind.ACK:
            missing = self.prober.on_ack(body[0], body[1], packet.sender, now_ms)
            if missing:
                self._accuse(missing)
        elif kind is Kind.RELAY:
            self.prober.on_relay(source, body[0], body[1], (body[2], body[3]), now_ms)
        elif kind is Kind.NACK:
            self.prober.on_nack(body[0])
        return self._exchanger.compare(source, packet, now_ms)

    def _gossip(self) -> None:
        present = self.view.present()
        for member in self._rng.sample(present, min(self._timings.gossip_fanout, len(present))):
            if len(self._post.rumours):
                self._post.send(member.address, Kind.RUMOURS, (), member)

    # -- updates -------------------------------------------------------------------------------------------------------

    def _hear(self, raw: Any, *, from_exchange: bool) -> None:
        """Validate and apply one rumour."""
        if type(raw) is str:
            record = parse_record(raw)
            if record is not None:
                self._take_record(record, by_c=True)
            return
        if self._is_old(raw):
            return
        try:
            update = decode_update(raw)
        except BadUpdate:
            self._post.stats.bad_packets += 1
            return
        if update.node_id == self.own.node_id:
            self.own.hear(update, self.prober.health)
        elif update.liveness is Liveness.SUSPECT:
            self._hear_suspicion(update)
        else:
            self._take(update, from_exchange=from_exchange)

    def _is_old(self, raw: Any) -> bool:
        """Whether a rumour is known already: most are, so this looks before anything is decoded."""
        try:
            if raw[0] != self.own.node_id:
                known = self.view.members.get(raw[0])
            elif raw[8] is None and not self.own.twin:
                known = self.own.member
            else:
                return False  # an old record of this node tells its claim, or that a twin is gone
            rank = (raw[1], raw[2], raw[3])
            if known is None or rank > known.rank:
                return False
            # Accusations of the same incarnation add up.
            suspicion = known.suspicion
            return rank < known.rank or raw[3] != Liveness.SUSPECT or suspicion is None or suspicion.is_settled(raw[7])
        except (TypeError, IndexError, KeyError):
            return False

    def _take(self, update: Update, *, from_exchange: bool = False) -> None:
        """Apply an update about another member, and pass it on."""
        known = self.view.members.get(update.node_id)
        profile = update.profile or (known.profile if known else None)
        if profile and profile.place == self.own.member.profile.place and not self.own.hear_rival(update, profile):
            return
        before = (known.liveness, known.profile) if known else None
        outcome = self.view.apply(update, self._now_ms)
        if outcome not in (Outcome.ADDED, Outcome.CHANGED):
            return
        member = self.view.members[update.node_id]
        if update.liveness is not Liveness.SUSPECT:
            member.suspicion = None
            self._suspects.discard(update.node_id)
        if member.is_present and (before is None or before[0] >= Liveness.DOWN):
            self.prober.welcome(update.node_id)
        # A node that is still fetching everything has nothing new to tell.
        if not from_exchange or self.own.joined:
            self._post.rumours.put(update)
        self._report(member, before)
        self._settle_places()

    def _report(self, member: Member, before: tuple[Liveness, Profile] | None) -> None:
        post, liveness = self._post, member.liveness
        if before is None:
            if liveness is not Liveness.LEFT:
                post.event(Happened.JOINED, member, liveness.name.lower())
        elif liveness is Liveness.DOWN and before[0] is not Liveness.DOWN:
            post.stats.downs += 1
            post.event(Happened.DOWN, member)
        elif liveness is Liveness.LEFT:
            post.event(Happened.LEFT, member)
        elif liveness is Liveness.ALIVE:
            post.event(Happened.UP if before[0] >= Liveness.DOWN else Happened.CHANGED, member)

    def _settle_places(self) -> None:
        """Report replaced members after a change of the view, and check whether this node's place has become free."""
        for member, holder in self.view.replaced:
            self._suspects.discard(member.node_id)
            self._post.rumours.forget(member.node_id)
            self._post.event(Happened.REPLACED, member, f"by {holder:x}")
        self.view.replaced.clear()
        if self.own.rival:
            self.own.rival_changed()

    # -- suspicion -----------------------------------------------------------------------------------------------------

    def _accuse(self, node_id: int) -> None:
        """Suspect a member that has failed a probe from this node."""
        member = self.view.members.get(node_id)
        if member is not None and member.is_present:
            self._hear_suspicion(replace(member.update(by=self.own.node_id), liveness=Liveness.SUSPECT))

    def _hear_suspicion(self, update: Update) -> None:
        member = self.view.members.get(update.node_id)
        if member is None or not update.by or (update.boot, update.incarnation) < (member.boot, member.incarnation):
            return
        if member.suspicion is not None and update.rank == member.rank:
            if member.suspicion.confirm(update.by):
                self._post.rumours.put(update)
        elif update.rank > member.rank and self.view.apply(update, self._now_ms) is Outcome.CHANGED:
            living = len(self.view.present()) + 1
            member.suspicion = Suspicion(self._timings, self._now_ms, living, update.by)
            self._suspects.add(update.node_id)
            self._post.rumours.put(update)
            self._post.stats.suspicions += 1
            self._post.event(Happened.SUSPECTED, member, f"by {update.by:x}")

    def _end_suspicions(self) -> None:
        for node_id in list(self._suspects):
            member = self.view.members.get(node_id)
            if member is None or member.suspicion is None:
                self._suspects.discard(node_id)
            elif self._now_ms >= member.suspicion.deadline_ms:
                if member.heard_ms > member.suspicion.started_ms:
                    # The suspect answers this node, so leave the decision to those that get no answer.
                    living = len(self.view.present()) + 1
                    member.suspicion = Suspicion(self._timings, self._now_ms, living, self.own.node_id)
                else:
                    self._declare(member, Liveness.DOWN)

    def _declare(self, member: Member, liveness: Liveness) -> None:
        self._take(replace(member.update(), liveness=liveness))
        # If the member is alive after all, it is the first to learn of this.
        self._post.send(member.address, Kind.RUMOURS, (), member)

    # -- time ----------------------------------------------------------------------------------------------------------

    def _enter(self, now_ms: int) -> None:
        """Start handling an input. A late call means that this process was paused, not that others are unresponsive."""
        now_ms = max(now_ms, self._now_ms)
        late_ms = now_ms - self._wakeup_ms
        self._now_ms = now_ms
        if late_ms > self._timings.late_ms:
            self._post.stats.late_wakeups += 1
            self.prober.health.adjust(+1)
            self.prober.shift(late_ms)
            for node_id in self._suspects:
                member = self.view.members.get(node_id)
                if member is not None and member.suspicion is not None:
                    member.suspicion.shift(late_ms)

    def _finish(self) -> Outputs:
        """Finish handling an input: collect the outputs, and compute the next wake-up."""
        outputs = self._post.collect()
        due_ms = min(self.prober.next_due_ms(), self._exchanger.next_due_ms(), self.own.next_due_ms(NEVER_MS))
        if len(self._post.rumours) and self.view.present():
            due_ms = min(due_ms, self._next_gossip_ms)
        for node_id in self._suspects:
            member = self.view.members.get(node_id)
            if member is not None and member.suspicion is not None:
                due_ms = min(due_ms, member.suspicion.deadline_ms)
        self._wakeup_ms = outputs.next_wakeup_ms = max(due_ms, self._now_ms)
        return outputs
