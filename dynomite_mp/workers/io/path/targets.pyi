from collections.abc import Callable
from typing import final

@final
class Targets:
    """From a request to its targets, and what comes back from them."""

    def set_node_state(self, state: int) -> None:
        """An enums.NodeState."""
    def set_largest_value(self, size_bytes: int) -> None: ...
    def set_on_demand(self, connect: Callable[[], object] | None) -> None: ...
