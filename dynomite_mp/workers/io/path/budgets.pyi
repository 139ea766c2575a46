from typing import final

@final
class Budgets:
    """Enforces the memory budget of the process, and measures its queues."""

    def relieve_pressure(self) -> int:
        """Pause, resume or close clients according to the buffered bytes, and return that number."""
    def statistics(self) -> dict[str, int]:
        """Gauges measured now, by the names of ipc.counter_table."""
