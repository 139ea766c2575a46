"""Exchanges whole membership views at the start and when views differ, and looks for members that seem to be gone.

    joining     EXCHANGE, empty   --> a few seeds, again every join_retry_ms;   RECORDS of everything <--
    later       EXCHANGE, digests --> a member that differs, or periodically any; RECORDS of what either is missing
    admitting   EXCHANGE, empty   --> a stranger (admission.py);                RECORDS of everything <--
    always      PING              --> one member that is down, or a seed that never answered
    waiting     PING              --> the node that holds this node's place or id, until it answers

Digests are split by ranges of ids, and each packet names its range. So every datagram is self-contained. The
fingerprints reveal a loss, which causes a new exchange, and there is no stream state to keep.

Not here: what the records change (membership.py).
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from dynomite_mp.membership.gossip.admission import Admission
from dynomite_mp.membership.gossip.failure import Timings
from dynomite_mp.membership.gossip.own_record import OwnRecord
from dynomite_mp.membership.gossip.packets import ENTRIES_LIMIT, Kind, Packet, batches
from dynomite_mp.membership.gossip.post import Post
from dynomite_mp.membership.gossip.probe import NEVER_MS, Prober
from dynomite_mp.membership.gossip.record import LARGEST_ID, Address, Member
from dynomite_mp.membership.gossip.view import View, ranges

if TYPE_CHECKING:
    from random import Random

JOIN_CONTACTS = 3
ANSWERS_PER_S = 200
"""Most EXCHANGEs answered per second. An answer is larger than its request, and the source address may be forged."""


class Exchanger:
    """Keeps this node's view equal to those of the others."""

    def __init__(
        self, own: OwnRecord, view: View, prober: Prober, post: Post, timings: Timings, rng: "Random", now_ms: int
    ) -> None:
        self.contacts: tuple[Address, ...] = ()
        self.admission = Admission(own.node_id, view, post)
        self._own = own
        self._view = view
        self._prober = prober
        self._post = post
        self._timings = timings
        self._rng = rng
        self._alone_ms = now_ms + timings.join_alone_ms
        self._next_join_ms = now_ms
        self._next_exchange_ms = now_ms + timings.exchange_interval_ms
        self._next_mismatch_ms = self._next_stranger_ms = now_ms
        self._mismatch_since_ms = NEVER_MS
        self._next_reconnect_ms = now_ms + timings.reconnect_interval_ms
        self._answers_left = ANSWERS_PER_S
        self._answers_until_ms = now_ms + 1000
        # Parts of the answers to joining EXCHANGEs that are still missing; one set of questions per contact.
        self._tries: dict[Address, dict[int, set[int] | None]] = {}

    def set_contacts(self, contacts: Iterable[Address]) -> None:
        """Set the addresses where members may be found."""
        own = self._own.member.address
        self.contacts = tuple(dict.fromkeys(address for address in contacts if address != own))

    # -- packets -------------------------------------------------------------------------------------------------------

    def ask(self, to: Address, member: Member | None = None) -> list[int]:
        """Send this node's digests, and return the sequence numbers of the packets."""
        self._post.stats.exchanges += 1
        numbers = []
        for low, high, entries in ranges(self._view.entries(), ENTRIES_LIMIT):
            numbers.append(self._post.sequence())
            self._post.send(to, Kind.EXCHANGE, (numbers[-1], low, high, entries), member)
        return numbers

    def _ask_for_all(self, to: Address) -> list[int]:
        """Ask for a whole view. Digests would hide a record that is no newer, but has another address."""
        self._post.stats.exchanges += 1
        number = self._post.sequence()
        self.admission.expect(number, is_from_seed=to in self.contacts)
        self._post.send(to, Kind.EXCHANGE, (number, 0, LARGEST_ID, []))
        return [number]

    def on_exchange(self, source: Address, packet: Packet, now_ms: int) -> None:
        if now_ms >= self._answers_until_ms:
            self._answers_left, self._answers_until_ms = ANSWERS_PER_S, now_ms + 1000
        if not self._answers_left:
            return
        self._answers_left -= 1
        number, low, high, entries, *_ = packet.body
        newer, wanted = self._view.compare(low, high, entries)
        groups = batches(update.encode() for update in newer)
        for place, group in enumerate(groups):
            self._post.send_records(source, (number, place, len(groups), [] if place else wanted), group)

    def on_records(self, source: Address, packet: Packet) -> None:
        number, place, count, wanted, *_ = packet.body
        if wanted:
            for group in batches(update.encode() for update in self._view.full_update(wanted)):
                if group:
                    self._post.send_records(source, (0, 0, 1, []), group)
        if not self._own.joined:
            self._note_part(number, place, count)

    def _note_part(self, number: int, place: int, count: int) -> None:
        for contact, numbers in self._tries.items():
            if number in numbers:
                missing = numbers[number]
                if missing is None:
                    missing = numbers[number] = set(range(min(count, 4096)))
                missing.discard(place)
                if not any(parts is None or parts for parts in numbers.values()):
                    self._tries.clear()
                    self._prober.answered[contact] = self._prober.answered.get(contact, 0)
                    self._own.join(asked=bool(self._view.members))
                return

    def compare(self, source: Address, packet: Packet, now_ms: int) -> None:
        """Look at the fingerprint of a packet that came; ask its sender when views stay different."""
        if self.admission.is_stranger(packet):
            if packet.address_hash and self._own.joined and now_ms >= self._next_stranger_ms:
                self._next_stranger_ms = now_ms + self._timings.gossip_interval_ms
                self._ask_for_all(source)
            return
        if packet.fingerprint == self._view.fingerprint:
            self._mismatch_since_ms = NEVER_MS
            self._own.agree()
            return
        if now_ms < self._next_mismatch_ms or not self._own.joined:
            return
        timings = self._timings
        self._mismatch_since_ms = min(self._mismatch_since_ms, now_ms)
        stranger = packet.sender not in self._view.members and packet.sender != self._own.node_id
        settled = now_ms - self._view.changed_ms >= timings.settle_ms
        if stranger or settled or now_ms - self._mismatch_since_ms >= 4 * timings.settle_ms:
            self._next_mismatch_ms = now_ms + self._rng.randrange(
                timings.mismatch_exchange_ms // 2, timings.mismatch_exchange_ms * 3 // 2
            )
            self._mismatch_since_ms = NEVER_MS
            self.ask(source, self._view.members.get(packet.sender))

    # -- time ----------------------------------------------------------------------------------------------------------

    def run(self, now_ms: int) -> None:
        if not self._own.joined:
            self._run_join(now_ms)
        elif self._own.holder is not None and not self._own.has_holder_answered:
            self._ping_holder(*self._own.holder, now_ms)
        if now_ms >= self._next_exchange_ms:
            self._next_exchange_ms = now_ms + self._spread(self._timings.exchange_interval_ms)
            self._view.expire(now_ms, self._timings.left_keep_ms)
            if present := self._view.present():
                member = self._rng.choice(present)
                self.ask(member.address, member)
        if now_ms >= self._next_reconnect_ms:
            self._next_reconnect_ms = now_ms + self._spread(self._timings.reconnect_interval_ms)
            self._reconnect(now_ms)

    def _run_join(self, now_ms: int) -> None:
        if not self.contacts or now_ms >= self._alone_ms:
            self._own.join(asked=False)
        elif now_ms >= self._next_join_ms:
            self._next_join_ms = now_ms + self._timings.join_retry_ms
            for contact in self._rng.sample(self.contacts, min(JOIN_CONTACTS, len(self.contacts))):
                numbers = self.ask(contact) if self._view.members else self._ask_for_all(contact)
                self._tries[contact] = dict.fromkeys(numbers)

    def _ping_holder(self, address: Address, node_id: int, now_ms: int) -> None:
        if self._prober.answered.get(address) == node_id:
            self._own.has_holder_answered = True
        elif now_ms >= self._next_join_ms:
            self._next_join_ms = now_ms + self._timings.join_retry_ms
            self._prober.call(address, None, now_ms)

    def _reconnect(self, now_ms: int) -> None:
        """Ping one member that is down, or one contact that has never answered."""
        down = self._view.down()
        lost: list[tuple[Address, Member | None]] = [(member.address, member) for member in down]
        met = {member.address for member in self._view.members.values()}
        lost += [(c, None) for c in self.contacts if c not in met and not self._is_met(c)]
        if lost:
            address, called = self._rng.choice(lost)
            self._prober.call(address, called, now_ms)
            if not self._view.members:
                self._ask_for_all(address)  # a seed may answer the PING from another address than its listed one

    def _is_met(self, contact: Address) -> bool:
        """Return whether a live member has answered at this address, although it advertises another one."""
        member = self._view.members.get(self._prober.answered.get(contact, 0))
        return member is not None and member.is_present

    def _spread(self, interval_ms: int) -> int:
        """Add jitter to an interval, so that nodes that started together drift apart."""
        return self._rng.randrange(interval_ms * 3 // 4, interval_ms * 5 // 4)

    def next_due_ms(self) -> int:
        due_ms = min(self._next_exchange_ms, self._next_reconnect_ms)
        return due_ms if self._own.joined else min(due_ms, self._next_join_ms, self._alone_ms)
