from collections.abc import Callable
from typing import final

@final
class Answers:
    """Completes requests, and holds sources whose next request must wait."""

    on_error: Callable[[bytes, object], bool] | None
    @property
    def in_flight(self) -> int: ...
    def set_gate(self, gate: int) -> None: ...
    def want_turn(self) -> None: ...
    def part(self) -> None:
        """Prepare for a drain: close each client after its next reply."""
    def begin_drain(self, with_peers: bool = True) -> None: ...
