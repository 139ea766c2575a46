from collections.abc import Callable, Sequence

from dynomite_mp.ipc.counters import SlabWriter
from dynomite_mp.protocol.dnode.frames import ExtensionFields
from dynomite_mp.workers.links.hooks import DataPath
from dynomite_mp.workers.links.peer_out_conn import PeerOutConn

_Reply = tuple[bytes, ExtensionFields | None]

class CallBatch:
    """Requests that were sent together and what came back for them."""

    @property
    def replies(self) -> list[_Reply | None]: ...
    @property
    def pending(self) -> int: ...

class CallPath(DataPath):
    """The requests of the replication process to single nodes, each with its reply."""

    def __init__(
        self,
        schedule_turn: Callable[[], object],
        schedule_tick: Callable[[], object],
        slab: SlabWriter,
        *,
        deadline_ms: int,
        data_store: int = 0,
    ) -> None: ...
    def send(
        self,
        conn: PeerOutConn,
        payloads: Sequence[bytes],
        on_done: Callable[[list[_Reply | None]], object],
        *,
        is_forward: bool = False,
        extensions: Sequence[bytes] | None = None,
    ) -> CallBatch | None:
        """Send all payloads in order on one connection. Return None, and send nothing, if it is unusable.

        `extensions` has one entry per payload. A Netflix Dynomite node gets no extensions.
        """
    def waiting_bytes(self) -> int:
        """Bytes of requests that are not answered yet."""
    def tick(self) -> bool:
        """Check the deadlines. Return True if it must be called again in 10 ms."""
