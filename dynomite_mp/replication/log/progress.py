"""What a leader knows of one follower, and how much it may send ahead of that follower's acknowledgements."""

from collections import deque
from collections.abc import Sequence
from typing import Final

from dynomite_mp.protocol.log.messages import Ack

WINDOW_BYTES: Final = 8 << 20  # sent to a follower and not yet applied


class Progress:
    def __init__(self, current_ms: float, applied: int = 0) -> None:
        self.next = 0
        """The next entry to send; 0 until the follower has said where it resumes."""
        self.clean, self.applied, self.round = 0, applied, 0
        self.in_flight: deque[tuple[int, int]] = deque()
        """The last entry and the size of each Append that it has not applied."""
        self.in_flight_bytes = 0
        self.current_ms = current_ms
        """When it last had every entry whose replies were given."""
        self.rejoin_ms = 0.0

    def has_room(self) -> bool:
        return self.in_flight_bytes < WINDOW_BYTES

    def resume_at(self, seq: int) -> None:
        self.next, self.in_flight_bytes = seq, 0
        self.in_flight.clear()

    def note_sent(self, packed: Sequence[bytes]) -> None:
        size_bytes = 0
        for entry in packed:
            size_bytes += len(entry)
        self.next += len(packed)
        self.in_flight.append((self.next - 1, size_bytes))
        self.in_flight_bytes += size_bytes

    def note_ack(self, ack: Ack) -> None:
        self.clean, self.applied, self.round = ack.clean, ack.applied, max(self.round, ack.round)
        while self.in_flight:
            last, size_bytes = self.in_flight[0]
            if last > self.applied:
                return
            self.in_flight.popleft()
            self.in_flight_bytes -= size_bytes
        assert self.in_flight_bytes == 0
