import ssl
from collections.abc import Callable
from typing import Any, final

@final
class TlsLayer:
    """TLS of one connection. With `server_name` it is the client side."""

    def __init__(
        self,
        context: ssl.SSLContext,
        *,
        server_name: str | None = None,
        is_urgent: bool = True,
        on_handshake: Callable[[Any], object] | None = None,
    ) -> None:
        """`on_handshake(conn)` is called when the handshake has succeeded or failed, before any input is handled."""
    @property
    def session(self) -> ssl.SSLObject: ...
    @property
    def failure(self) -> Exception | None:
        """The error that ended the session."""
    @property
    def is_open(self) -> bool:
        """The handshake is complete."""
    @property
    def is_queued(self) -> bool:
        """The next step of the handshake waits for its turn."""
    @property
    def waited_ns(self) -> int:
        """Time that the handshake has spent in that queue."""
