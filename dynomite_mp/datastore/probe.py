"""Checks whether a managed datastore that is starting is ready.

The supervisor uses this. It has no event loop and must not block. A Unix socket connects at once or not at all, and a
ready server answers almost at once. On a busy machine, the next check picks up the reply. A server that is still
loading its data returns an error.
"""

import select
import socket
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from dynomite_mp.datastore.dialect import Dialect

_PATIENCE_MS = 5


class StoreProbe:
    """Pings the server on a Unix socket, with at most one ping in flight."""

    def __init__(self) -> None:
        self._asked: socket.socket | None = None

    def answers(self, socket_path: str, dialect: "Dialect") -> bool:
        """Return whether the server is ready."""
        try:
            sock = self._asked or _ask(socket_path, dialect)
            self._asked = sock
            poll = select.poll()
            poll.register(sock, select.POLLIN)
            if not poll.poll(_PATIENCE_MS):
                return False
            reply = sock.recv(64)
        except OSError:
            reply = b""
        self.close()
        return bool(reply) and not dialect.refusal(reply)

    def close(self) -> None:
        if self._asked is not None:
            self._asked.close()
            self._asked = None


def _ask(socket_path: str, dialect: "Dialect") -> socket.socket:
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    try:
        sock.connect(socket_path)
        sock.send(dialect.ping)
    except OSError:
        sock.close()
        raise
    return sock
