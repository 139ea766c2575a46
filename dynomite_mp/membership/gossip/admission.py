"""Decides whose updates a node believes, so that a copy of a cluster never merges with the original.

A stranger is a sender that the view does not have at the address that the sender announces. Its rumours are ignored.
The node asks for the stranger's whole view instead, and takes either all of that view or nothing.

Invariant: two views do not merge while each has another live node for one id or place. After a real change of address,
the failure detector declares the former node down, and the conflict ends.

A restart of the original nodes must not end the conflict too. So a node that finds its own id or place in a stranger's
view probes the node listed there. An answer proves that both run, so neither has moved. This node then neither
believes nor answers that stranger, until this node restarts or the stranger joins through it.

A node that has met no member takes the view of its own seeds. A restart must not carry a copy's writes into the
original cluster that way. So a node remembers how often each peer has changed its address. A stranger with a lower
count is the original of that peer, and the node neither believes nor answers it.

Packets of the releases before 0.4.0 name no address, and are believed.
"""

from dataclasses import dataclass, field
from typing import Any

from dynomite_mp.membership.gossip.packets import Kind, Packet, address_hash
from dynomite_mp.membership.gossip.post import Happened, Post
from dynomite_mp.membership.gossip.record import Address, BadUpdate, Liveness, Member, decode
from dynomite_mp.membership.gossip.view import MEMBERS_LIMIT, View

ANSWERS_LIMIT = 32
"""Most answers that are awaited at once. The oldest is dropped first."""


@dataclass(slots=True)
class Answer:
    """The packets of one whole view that have arrived."""

    is_from_seed: bool
    parts: dict[int, list[Any]] = field(default_factory=dict)
    has_sender: bool = False
    shares_member: bool = False
    is_admitted: bool = False


@dataclass(slots=True)
class Duplicate:
    """The node that has this node's id or place in a stranger's view."""

    node_id: int
    address: Address
    has_answered: bool = False


class Admission:
    """Filters the updates in received packets."""

    def __init__(self, node_id: int, view: View, post: Post) -> None:
        self._node_id = node_id
        self._view = view
        self._post = post
        self._answers: dict[int, Answer] = {}
        self._reported: dict[int, Address] = {}
        self._duplicates: dict[tuple[Address, int], Duplicate] = {}  # by the stranger's address and id

    def is_stranger(self, packet: Packet) -> bool:
        member = self._view.members.get(packet.sender)
        return packet.address_hash not in (None, member and address_hash(member.address))

    def screen(self, source: Address, packet: Packet) -> bool:
        """Return False if the packet must be dropped."""
        return self._screen_duplicates(source, packet) and self._screen_originals(source, packet)

    def _screen_duplicates(self, source: Address, packet: Packet) -> bool:
        """Return False if the packet is from a cluster in which a duplicate of this node has answered."""
        key, own = (source, packet.sender), self._view.own
        if own is None or not self.is_stranger(packet) or _is_joining(packet):
            self._duplicates.pop(key, None)
            return True
        for each in self._duplicates.values():
            each.has_answered |= each.node_id == packet.sender and address_hash(each.address) == packet.address_hash
        if key in self._duplicates and self._duplicates[key].has_answered:
            return False
        if packet.kind is Kind.RECORDS and (found := self._find_duplicate(own, packet.rumours)):
            self._duplicates[key] = found
            if len(self._duplicates) > MEMBERS_LIMIT:
                del self._duplicates[next(iter(self._duplicates))]
            self._post.send_empty_exchange(found.address)
        return True

    def _find_duplicate(self, own: Member, records: list[Any]) -> Duplicate | None:
        for raw in records:
            try:
                update = decode(raw)
            except BadUpdate:
                self._post.stats.bad_packets += 1
                return None
            profile = update.profile
            if profile is None or update.liveness > Liveness.SUSPECT or profile.address == own.address:
                continue
            if update.node_id == own.node_id or profile.place == own.profile.place:
                return Duplicate(update.node_id, profile.address)
        return None

    def _screen_originals(self, source: Address, packet: Packet) -> bool:
        """Note a member's count of address changes. Return False if the packet is from the original of a peer."""
        counts = self._view.address_changes
        known = counts.get(packet.sender, 0)
        if packet.address_changes == known or packet.sender == self._node_id:
            return True
        is_original = packet.address_changes < known
        # A node pings and joins only its own cluster. So that original was put back in service here.
        has_returned = packet.kind is Kind.PING or _is_joining(packet)
        if not self.is_stranger(packet) or (is_original and has_returned):
            counts[packet.sender] = packet.address_changes
        elif is_original:
            self._report(packet.sender, source, "this cluster has used a later copy of its data_dir")
            return False
        return True

    def expect(self, number: int, *, is_from_seed: bool) -> None:
        """Note the sequence number of a request for a whole view."""
        self._answers[number] = Answer(is_from_seed)
        if len(self._answers) > ANSWERS_LIMIT:
            del self._answers[next(iter(self._answers))]

    def admit(self, packet: Packet) -> list[Any] | None:
        """Return the updates to apply, or None if the sender is not believed."""
        if not self.is_stranger(packet):
            return packet.rumours
        if packet.kind is not Kind.RECORDS or (answer := self._answers.get(packet.body[0])) is None:
            return None
        number, index, count, *_ = packet.body
        if answer.is_admitted or (answer.is_from_seed and not self._view.members):
            answer.is_admitted = True
            return packet.rumours
        if index > MEMBERS_LIMIT or not all(self._check(answer, packet.sender, raw) for raw in packet.rumours):
            del self._answers[number]
            return None
        answer.parts[index] = packet.rumours
        # A shared member shows that this is one cluster. So a lost packet of a large view does not delay a new node.
        answer.is_admitted = answer.has_sender and (answer.shares_member or len(answer.parts) >= count)
        return [raw for part in answer.parts.values() for raw in part] if answer.is_admitted else None

    def _check(self, answer: Answer, sender: int, raw: Any) -> bool:
        """Note one record of an answer. Return False if it is malformed, or conflicts with a live member."""
        try:
            update = decode(raw)
        except BadUpdate:
            self._post.stats.bad_packets += 1
            return False
        if update.profile is None or update.liveness > Liveness.SUSPECT:
            return True
        answer.has_sender |= update.node_id == sender
        for member in self._view.holders(update.node_id, update.profile.place):
            if member.address != update.profile.address:
                host, port = member.address
                self._report(member.node_id, update.profile.address, f"{host}:{port} has the same id or tokens")
                return False
            answer.shares_member |= member.node_id == update.node_id
        return True

    def _report(self, node_id: int, address: Address, why: str) -> None:
        if self._reported.get(node_id) != address:
            self._reported[node_id] = address
            self._post.event_at(Happened.CONFLICT, node_id, address, f"(its gossip is ignored, because {why})")


def _is_joining(packet: Packet) -> bool:
    return packet.kind is Kind.EXCHANGE and not packet.address_hash
