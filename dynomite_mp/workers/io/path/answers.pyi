from typing import final

@final
class Answers:
    """How requests end, and how they wait to begin."""

    def part(self) -> None:
        """Before a drain: each client is let go of behind its next answer."""
    def begin_drain(self) -> None: ...
