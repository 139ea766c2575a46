from typing import final

from dynomite_mp.workers.links.hooks import DataPath
from dynomite_mp.workers.links.peer_cipher import LinkCipher
from dynomite_mp.workers.links.target_conn import TargetConn

@final
class PeerOutConn(TargetConn):
    """An outgoing connection to another node. `index` is its position among the connections to that node."""

    node: int
    """The index in the route table, or -1 if the node is no longer part of the topology."""
    is_ours: bool
    """The peer is a dynomite-mp node. This is known once it has answered."""
    takes_batches: bool
    """The peer accepts several writes behind one header."""
    takes_origins: bool
    """As a leader, the peer executes every write whose order or reply matters."""
    is_for_primary: bool
    """The connection carries only requests to the node as a leader."""
    """The peer has announced that it is the leader."""

    def __init__(
        self, path: DataPath, owner: object, node: int, index: int, same_dc: bool, cipher: LinkCipher | None
    ) -> None: ...
    def check(self, silent_ms: float) -> None: ...
    def ask_more(self, question: bytes) -> None:
        """Send a request for the owner once the connection is up. on_handshake gets the reply."""
    def move_to(self, successor: PeerOutConn | None) -> None:
        """Hold new requests until all replies have come, then take over the socket of `successor`, call
        `owner.on_moved()` and close the old socket. Neither connection may have a cipher. None: give that up."""
    @property
    def index(self) -> int: ...
    @property
    def same_dc(self) -> bool: ...
    @property
    def version_seen(self) -> int:
        """The version of the last frame received."""
