from collections.abc import Callable

from dynomite_mp.ipc.counters import SlabWriter
from dynomite_mp.workers.links.conn import PollSet

GROUP_BASIC: int
GROUP_TYPED: int
GROUPS: int
ORDER_BUCKETS: int
PAUSE_AWAITED: int
PAUSE_BUDGET: int
PAUSE_HELD: int
PAUSE_PRESSURE: int
TAKEN: int
HOLD: int
REFUSED: int

class DataPath(PollSet):
    """The state that connections share. `schedule_tick()` asks for tick() in 10 ms."""

    def __init__(
        self,
        schedule_turn: Callable[[], object],
        schedule_tick: Callable[[], object],
        slab: SlabWriter,
        sessions: object,
        data_store: int = 0,
    ) -> None: ...
    @property
    def slab(self) -> SlabWriter: ...
    @property
    def clients(self) -> int:
        """The number of open client connections."""
