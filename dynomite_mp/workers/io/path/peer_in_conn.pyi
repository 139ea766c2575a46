from typing import final

from dynomite_mp.workers.io.path.source_conn import SourceConn
from dynomite_mp.workers.links.hooks import DataPath
from dynomite_mp.workers.links.peer_cipher import NodeKey
from dynomite_mp.workers.links.peer_gate import PeerGate

@final
class PeerInConn(SourceConn):
    """A connection that another node has made to us."""

    gate: PeerGate | None
    """Sees every request first, until it has admitted the other node."""

    def __init__(self, path: DataPath, fd: int, address: str, keys: NodeKey | None) -> None: ...
    def close(self) -> None: ...
