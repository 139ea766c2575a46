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
    """What connections share; `schedule_tick()` asks for tick() in 10 ms."""

    def __init__(
        self,
        schedule_turn: Callable[[], object],
        schedule_tick: Callable[[], object],
        slab: SlabWriter,
        sessions: object,
        data_store: int = 0,
    ) -> None: ...
    def node_ended(self, address: bytes) -> None:
        """The process of a node that was lost has ended: it was not cut off."""
    @property
    def slab(self) -> SlabWriter: ...
    @property
    def clients(self) -> int:
        """Open now."""
