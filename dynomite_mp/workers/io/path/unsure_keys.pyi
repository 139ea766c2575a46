from collections.abc import Sequence
from typing import final

@final
class UnsureKeys:
    """Keys whose replicas may differ."""

    def set_far_lag(self, lag_ms: int) -> None:
        """How old the oldest write is that waits here for a datacenter which answers; 0: none lags."""
    def is_wanted(self, key: bytes) -> bool:
        """Whether this node waits for a value that the key's lead is to publish."""
    def keys_settled(self, keys: Sequence[bytes]) -> None:
        """All replicas hold the same of them: what a killed process had begun is in doubt no more."""
    def keys_compared(self, keys: Sequence[bytes]) -> None:
        """All replicas of these have been compared, so their lead may say that there is no value."""
    def wanted_keys(self) -> int:
        """How many keys have still to be published."""
    def lacks_keys(self) -> bool:
        """Whether this node waits for values that their leads are to publish."""
