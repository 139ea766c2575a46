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
    """One connection of a protocol group. `index` is its position in the group."""

    has_databases: bool

    def __init__(self, path: DataPath, owner: Owner, group: int, index: int) -> None: ...
    @property
    def group(self) -> int:
        """GROUP_BASIC or GROUP_TYPED."""
    @property
    def index(self) -> int: ...
    def open_gate(self, instead: bytes) -> None:
        """Send the requests behind the gate. `instead` is empty, or replaces the first and has the same length."""
