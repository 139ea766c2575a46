from typing import final

from dynomite_mp.workers.io.commands.sessions import Session
from dynomite_mp.workers.io.path.source_conn import SourceConn
from dynomite_mp.workers.links.hooks import DataPath

@final
class ClientConn(SourceConn):
    def __init__(self, path: DataPath, fd: int, address: str, read_level: int = 0, write_level: int = 0) -> None:
        """Levels are enums.Consistency."""
    @property
    def session(self) -> Session | None:
        """None until a command needs one."""
    @property
    def unread_bytes(self) -> int:
        """Of replies and messages."""
    @property
    def last_command(self) -> int:
        """Its id; 0: none yet."""
    def figures(self) -> tuple[int, int, int, int, int, int]:
        """Descriptor; seconds open and idle; bytes of unanswered requests, of room for more, of room for replies."""
    def close(self) -> None: ...
