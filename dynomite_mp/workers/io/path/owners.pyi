from collections.abc import Iterable
from typing import final

from dynomite_mp.membership.route import RouteTable
from dynomite_mp.workers.io.path.replication_ring import RemoteLane
from dynomite_mp.workers.links.peer_out_conn import PeerOutConn

@final
class Owners:
    """Maps a key to its owners, and an owner to its connection."""

    remote: RemoteLane
    is_logged: bool
    fans_out: bool
    has_primary: bool
    has_c_nodes: bool
    is_catching_up: bool
    write_gate: int
    def set_table(self, table: RouteTable, peer_count: int, conns: Iterable[PeerOutConn]) -> None: ...
