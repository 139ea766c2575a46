import socket

from dynomite_mp.workers.links.conn import Conn
from dynomite_mp.workers.links.tls_layer import TlsLayer

class TargetConn(Conn):
    """A connection that requests are sent to.

    Its owner implements on_connected(conn), on_handshake(conn, reply) and on_lost(conn, errno). on_handshake gets the
    complete reply to the oldest send_handshake(). errno is 0 if the other side closed the connection.
    """

    def open(self, sock: socket.socket, tls: TlsLayer | None = None) -> None: ...
    def send_handshake(self, command: bytes) -> None: ...
    def go_up(self) -> None: ...
    def close(self) -> None: ...
    @property
    def is_connecting(self) -> bool: ...
    @property
    def is_up(self) -> bool: ...
    @property
    def is_silent(self) -> bool: ...
    @property
    def in_flight(self) -> int:
        """Requests without a reply."""
    @property
    def waiting_bytes(self) -> int:
        """Bytes of requests without a reply, sent or not."""
