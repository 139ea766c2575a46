from collections.abc import Callable
from typing import final

from dynomite_mp.ipc.counters import SlabWriter
from dynomite_mp.ipc.doorbell import Doorbell
from dynomite_mp.ipc.ring import SpscRing
from dynomite_mp.ipc.spill import SpillDirectory

@final
class WorkerLink:
    """The ring buffers to and from another io worker. `other_record(type, payload)` gets all other messages."""

    def __init__(
        self,
        peer_index: int,
        outbound: SpscRing,
        inbound: SpscRing,
        *,
        doorbell: Doorbell,
        spill: SpillDirectory,
        ring_index: int,
        other_record: Callable[[int, bytes], object],
        boot: int,
        slab: SlabWriter,
    ) -> None: ...
    @property
    def peer_index(self) -> int: ...
