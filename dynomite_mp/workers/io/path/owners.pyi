from collections.abc import Callable, Iterable
from typing import final

from dynomite_mp.membership.route import RouteTable
from dynomite_mp.workers.io.path.compat_hooks import CompatHooks
from dynomite_mp.workers.links.peer_out_conn import PeerOutConn

@final
class Owners:
    """Maps a key to its owners, and an owner to its connection."""

    compat: CompatHooks
    is_logged: bool
    is_catching_up: bool
    may_hang: Callable[[bytes], bool] | None
    def set_table(self, table: RouteTable, peer_count: int, conns: Iterable[PeerOutConn]) -> None: ...
