from typing import final

@final
class Answers:
    """Completes requests, and holds sources whose next request must wait."""

    def part(self) -> None:
        """Prepare for a drain: close each client after its next reply."""
    def begin_drain(self) -> None: ...
