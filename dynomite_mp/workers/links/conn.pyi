import socket
from collections.abc import Callable
from typing import Any

from dynomite_mp.workers.links.tls_layer import TlsLayer

def rest_for_pieces(window_ns: int, sources: int, reads: int, requests: int) -> int: ...
def rest_after(window_ns: int, sources: int, reads: int, requests: int, sent_on: int) -> int:
    """Return how many nanoseconds to rest before a turn, from the counts of the last window.

    `reads` from `sources` brought `requests`, for which `sent_on` frames went to peers.
    """

class PollSet:
    """An epoll set; `schedule_turn()` is called when `turn` is wanted although no event will come."""

    @property
    def fd(self) -> int:
        """The fd that the event loop watches. It is readable when `turn` has work to do."""

    def __init__(self, schedule_turn: Callable[[], object]) -> None: ...
    def turn(self) -> None: ...
    def want_turn(self) -> None: ...
    def linger(self, doorbell_fd: int) -> None:
        """Let turn() wait for outstanding replies itself from now on. The doorbell ends that wait at once."""
    def share_calls(self) -> None:
        """Batch the socket calls of clients from now on. Raise OSError if the kernel does not support it."""
    def connections(self) -> list[Conn]: ...
    def buffered_bytes(self) -> int: ...
    def shrink_idle(self) -> None: ...
    def close_all(self) -> None: ...

class Conn:
    """A socket of a PollSet."""

    @property
    def fd(self) -> int:
        """-1 once it is closed."""
    @property
    def tls(self) -> TlsLayer | None: ...
    def accept_tls(self, layer: TlsLayer) -> None:
        """Be the server side of TLS. Input that has come already is the start of the handshake."""

class Listener(Conn):
    """Calls `on_accept(fd, address)` for each new connection; address is what socket.accept() gives."""

    def __init__(
        self,
        poll: PollSet,
        sock: socket.socket,
        on_accept: Callable[[int, Any], object],
        on_exhausted: Callable[[], object],
    ) -> None: ...
    def stop(self) -> None: ...
    def restart(self) -> None: ...
    def close(self) -> None: ...

class Watch(Conn):
    """Ends the set's lingering when `fd` is readable."""

    def __init__(self, poll: PollSet, fd: int) -> None: ...

class Timer(Conn):
    """A periodic timer of the kernel, in the epoll set."""

    def __init__(self, poll: PollSet, on_expiry: Callable[[], object]) -> None: ...
    def every(self, period_ms: int) -> None:
        """Call `on_expiry()` with this period from now on. A period of 0 stops the timer."""
