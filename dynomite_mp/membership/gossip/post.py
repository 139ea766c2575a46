"""Collects the outputs of membership until the caller takes them: packets with their rumours, events and metrics.

Nothing is sent here: a packet is a pair (address, bytes) in `Outputs`, and the owner of a socket sends it.

Invariants: a packet to a member that is suspected or declared down carries that accusation, so that the member can
refute it at once.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import TYPE_CHECKING, Any

from dynomite_mp.membership.gossip.failure import Timings, retransmissions
from dynomite_mp.membership.gossip.packets import PACKET_BYTES, Kind, Writer, address_hash
from dynomite_mp.membership.gossip.record import Address, Liveness, Member
from dynomite_mp.membership.gossip.rumours import Rumours
from dynomite_mp.membership.gossip.view import View

if TYPE_CHECKING:
    from random import Random

_HEAD_ROOM_BYTES = 100
_SEQUENCES = 2**32


class Happened(Enum):
    """The kinds of membership event."""

    JOINED = auto()
    UP = auto()
    """It was down and is back."""
    SUSPECTED = auto()
    DOWN = auto()
    LEFT = auto()
    CHANGED = auto()
    """Its state, address, tokens or hint counts have changed."""
    REPLACED = auto()
    """Another node has its place now."""
    GUEST = auto()
    """A Netflix Dynomite node has appeared or changed its address."""
    ANNOUNCED = auto()
    """This node is now announced to the others."""
    PLACE_TAKEN = auto()
    """Another live node has this node's tokens. This node waits; see own_record.py."""
    PLACE_LOST = auto()
    """Another node has taken this node's tokens."""
    TWIN = auto()
    """Another live node has this node's id, for example after the data directory was copied."""
    CONFLICT = auto()
    """A stranger is ignored, because one of the two clusters may be a copy of the other; see admission.py."""
    BOOT_BEHIND = auto()
    """The others know a higher boot number of this node, for example after an old data directory was restored."""
    REFUTED = auto()
    """This node has refuted a rumour that it is suspected or down."""


@dataclass(frozen=True, slots=True)
class Event:
    """One thing that happened, for the log and for those who act on it."""

    happened: Happened
    node_id: int
    address: Address
    detail: str = ""


@dataclass(slots=True)
class Outputs:
    """The caller's tasks: send the packets, report the events, and call tick() again by next_wakeup_ms."""

    packets: list[tuple[Address, bytes]] = field(default_factory=list)
    events: list[Event] = field(default_factory=list)
    next_wakeup_ms: int = 0


@dataclass(slots=True)
class Stats:
    """Gossip metrics, counted since the start."""

    packets_in: int = 0
    packets_out: int = 0
    bytes_out: int = 0
    bad_packets: int = 0
    bad_signatures: int = 0
    probes: int = 0
    probes_failed: int = 0
    suspicions: int = 0
    refutations: int = 0
    downs: int = 0
    exchanges: int = 0
    late_wakeups: int = 0


class Post:
    """The outbox that all parts of one node's membership share."""

    def __init__(self, writer: Writer, view: View, timings: Timings, rng: "Random") -> None:
        self.rumours = Rumours()
        self.stats = Stats()
        self._writer = writer
        self._view = view
        self._timings = timings
        self._sequence = rng.randrange(_SEQUENCES)
        self._outputs = Outputs()
        self._population = -1
        self._times = 0

    def sequence(self) -> int:
        """Return the next sequence number, which pairs a request with its answer."""
        self._sequence = (self._sequence + 1) % _SEQUENCES
        return self._sequence

    def send(
        self, to: Address, kind: Kind, body: Sequence[Any], about: Member | None = None, extra: Sequence[bytes] = ()
    ) -> None:
        """A packet with as many rumours as fit; `about` is the receiver, as far as it is a known member."""
        notice = list(extra)
        if about is not None and about.liveness in _ACCUSED:
            notice.append(about.update(full=False).encode())
        room_bytes = PACKET_BYTES - _HEAD_ROOM_BYTES - sum(map(len, notice))
        if len(self.rumours):
            notice += self.rumours.take(room_bytes, self._times_told())
        self._put(to, kind, body, notice)

    def send_records(self, to: Address, body: Sequence[Any], records: Sequence[bytes]) -> None:
        """A packet with these records and nothing else."""
        self._put(to, Kind.RECORDS, body, records)

    def send_empty_exchange(self, to: Address) -> None:
        """Probe a node of another cluster. Unlike a PING, this makes no release take or ask for any records."""
        self._put(to, Kind.EXCHANGE, (self.sequence(), 0, 0, []), ())

    def _put(self, to: Address, kind: Kind, body: Sequence[Any], rumours: Sequence[bytes]) -> None:
        address = address_hash(self._view.own.address) if self._view.own else 0
        changes = self._view.address_changes.get(self._writer.sender, 0)
        data = self._writer.encode(kind, self._view.fingerprint, body, rumours, (address, changes))
        self._outputs.packets.append((to, data))
        self.stats.packets_out += 1
        self.stats.bytes_out += len(data)

    def _times_told(self) -> int:
        population = len(self._view.present())
        if population != self._population:
            self._population = population
            self._times = max(1, retransmissions(self._timings, population))
        return self._times

    def event(self, happened: Happened, member: Member, detail: str = "") -> None:
        self.event_at(happened, member.node_id, member.address, detail)

    def event_at(self, happened: Happened, node_id: int, address: Address, detail: str = "") -> None:
        self._outputs.events.append(Event(happened, node_id, address, detail))

    def collect(self) -> Outputs:
        """Return and clear the packets and events since the last call."""
        outputs, self._outputs = self._outputs, Outputs()
        return outputs


_ACCUSED = (Liveness.SUSPECT, Liveness.DOWN)
