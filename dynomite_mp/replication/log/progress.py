"""What a leader knows of one follower, and how much it may send ahead of that follower's acknowledgements."""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from dynomite_mp.protocol.log.messages import Ack

WINDOW_BYTES: Final = 8 << 20  # sent to a follower and not yet applied


@dataclass(slots=True)
class Progress:
    next: int = 0
    """The next entry to send; 0 until the follower has said where it resumes."""
    clean: int = 0
    applied: int = 0
    round: int = 0
    in_flight: deque[tuple[int, int]] = field(default_factory=deque)
    """The last entry and the size of each Append that it has not applied."""
    in_flight_bytes: int = 0
    current_ms: float = 0.0
    """When it last had every entry whose replies were given."""
    rejoin_ms: float = 0.0

    @property
    def has_room(self) -> bool:
        return self.in_flight_bytes < WINDOW_BYTES

    def resume_at(self, seq: int) -> None:
        self.next, self.in_flight_bytes = seq, 0
        self.in_flight.clear()

    def note_sent(self, packed: Sequence[bytes]) -> None:
        size_bytes = sum(map(len, packed))
        self.next += len(packed)
        self.in_flight.append((self.next - 1, size_bytes))
        self.in_flight_bytes += size_bytes

    def note_ack(self, ack: Ack) -> None:
        self.clean, self.applied, self.round = ack.clean, ack.applied, max(self.round, ack.round)
        while self.in_flight and self.in_flight[0][0] <= ack.applied:
            self.in_flight_bytes -= self.in_flight.popleft()[1]
