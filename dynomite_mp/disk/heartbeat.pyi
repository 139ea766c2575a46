from collections.abc import Iterable
from typing import final

@final
class Heartbeat:
    """Sends all notices, so that those of two threads do not mix. It lives as long as the process."""

    repeated_us: int
    """The CPU time of the server's thread that counts as that of scripts."""
    def set_listeners(self, fds: Iterable[int]) -> None:
        """Set the non-blocking sockets. A socket must be removed before it is closed."""
    def send(self, line: bytes) -> None: ...
    def end_turn(self, line: bytes) -> None:
        """Send this line if the turn has sent any other."""
    def run(self, line: bytes, server: int, writer: int, bench_pid: int, scripts_fd: int, script_cpu_us: int) -> None:
        """Send this line as the heartbeat, and never return. `server` and `writer` are the CPU clocks of threads."""
