from typing import Protocol, final, type_check_only

from dynomite_mp.workers.links.hooks import DataPath
from dynomite_mp.workers.links.target_conn import TargetConn

@type_check_only
class Owner(Protocol):
    def on_connected(self, conn: DatastoreConn) -> None: ...
    def on_handshake(self, conn: DatastoreConn, reply: bytes) -> None: ...
    def on_lost(self, conn: DatastoreConn, error: int) -> None: ...

@final
class DatastoreConn(TargetConn):
    """One of the connections of a protocol group; the index is its place in the group."""

    has_databases: bool

    def __init__(self, path: DataPath, owner: Owner, group: int, index: int) -> None: ...
    @property
    def group(self) -> int:
        """GROUP_BASIC or GROUP_TYPED."""
    @property
    def index(self) -> int: ...
    def open_gate(self, instead: bytes) -> None:
        """What waits is sent; in the place of its first request these bytes, which are as many, or none."""
