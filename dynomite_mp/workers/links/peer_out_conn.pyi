from typing import final

from dynomite_mp.workers.links.hooks import DataPath
from dynomite_mp.workers.links.peer_cipher import LinkCipher
from dynomite_mp.workers.links.target_conn import TargetConn

@final
class LaterReply:
    """A request that is answered out of order."""

@final
class PeerOutConn(TargetConn):
    """A connection to another node; the index is its place among those to the same node."""

    node: int
    """Place in the route table, -1: no longer part of the topology."""
    is_ours: bool
    """A node of this program; known when it has answered."""
    takes_batches: bool
    """It reads several writes behind one header."""
    orders_writes: bool
    """As a lead it executes every write whose order or reply matters."""
    is_for_leads: bool
    """It carries requests to the node as a lead, and nothing else."""
    is_leading: bool
    """It says that it leads."""

    def __init__(
        self, path: DataPath, owner: object, node: int, index: int, same_dc: bool, cipher: LinkCipher | None
    ) -> None: ...
    def ask_more(self, question: bytes) -> None:
        """A question of its owner, once it is up; on_handshake gets the answer."""
    def move_to(self, successor: PeerOutConn | None) -> None:
        """Hold new requests until all replies have come, then take over the socket of `successor`, call
        `owner.on_moved()` and close the old socket. Neither connection may have a cipher. None: give that up."""
    @property
    def index(self) -> int: ...
    @property
    def same_dc(self) -> bool: ...
    @property
    def version_seen(self) -> int:
        """Of the frame that came last."""
