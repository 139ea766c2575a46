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
        """The bytes of replies and messages that are not sent yet."""
    @property
    def last_command(self) -> int:
        """The id of the last command, or 0 if there was none."""
    @property
    def awaits_leader(self) -> bool:
        """Whether an unanswered request needs the reply of a leader, and none may serve a blocked client."""
    def statistics(self) -> tuple[int, int, int, int, int, int]:
        """Return the fd, age and idle time in seconds, unanswered bytes, free input bytes and output capacity."""
    def close(self) -> None: ...
