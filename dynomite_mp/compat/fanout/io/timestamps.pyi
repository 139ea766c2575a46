from collections.abc import Callable
from typing import final

from dynomite_mp.compat.fanout.recent_writes import RecentWrites

@final
class Timestamps:
    recent: RecentWrites | None

    def set_identity(
        self, node_id: int, boot_id: int, *, skew_max_ms: int, shift_ms: int, on_skew: Callable[[str], None]
    ) -> None: ...
