from collections.abc import Callable, Sequence
from typing import Any, final

from dynomite_mp.protocol.log.slices import Strings
from dynomite_mp.replication.log.coordinator import Coordinator
from dynomite_mp.replication.log.gathering import Gathered
from dynomite_mp.replication.log.outboxes import Outboxes
from dynomite_mp.workers.links.hooks import DataPath
from dynomite_mp.workers.links.peer_out_conn import PeerOutConn
from dynomite_mp.workers.links.target_conn import TargetConn

@final
class LogAsker(Gathered):
    """A request that the log has to answer."""

@final
class LogPath:
    """Where the request path meets the replication log."""

    has_written: bool
    sample_mask: int
    part_bytes: int
    await_id: int
    on_late: Callable[[bytes, object, int], None]
    """Gets the request, its source or None, and its latency in nanoseconds."""
    late_ns: int
    late_left: int
    blocked: dict[bytes, Any]
    @property
    def evicts(self) -> bool: ...
    @property
    def may_log_evictions(self) -> bool: ...
    def connect(
        self,
        service: Any,
        ends: Sequence[int],
        shards: Sequence[int],
        coordinators: Sequence[Coordinator],
        outboxes: Outboxes | None,
    ) -> None: ...
    def allow_reads(self, shard: int, racks: int) -> None: ...
    def serve_reads(self, shard: int, is_served: bool) -> None: ...
    def reply_all(self, askers: list[Any], replies: Strings) -> None: ...
    def reply(self, waiting: LogAsker | Callable[[bytes], None], reply: bytes) -> None: ...
    def send(self, conn: PeerOutConn | None, frame: bytes, is_urgent: bool = False) -> int: ...
    def send_request(self, conn: PeerOutConn | None, request: bytes) -> None: ...
    @property
    def has_gathered(self) -> bool: ...
    def on_timer(self) -> None: ...
    def wake(self) -> None: ...

@final
class ExchangeConn(TargetConn):
    """A replica's connection to its datastore."""

    on_replies: Callable[[list[bytes]], None]
    def __init__(self, path: DataPath, owner: Any) -> None: ...
    def unanswered(self) -> tuple[bytes, int]: ...
    def exchange(self, payload: bytes, replies: int) -> None: ...
