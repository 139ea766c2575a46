"""A blocking connection to a node, a datastore or a Redis that is imported."""

import contextlib
import select
import socket
import ssl
from collections.abc import Iterator, Sequence
from typing import Any, Final, Self
from urllib.parse import SplitResult

import hiredis

from dynomite_mp.errors import BackupError
from dynomite_mp.node.connections import Destination
from dynomite_mp.protocol.redis.requests import request

CONNECT_S: Final = 5.0
TIMEOUT_S: Final = 60.0
READ_BYTES: Final = 128 * 1024
LINE_BYTES: Final = 64 * 1024

Words = tuple[bytes | str | int, ...]


class Unavailable(BackupError):
    """The other side cannot be reached or cannot serve at the moment. Another attempt may succeed."""


def port_of(url: SplitResult, default: int) -> int:
    """Raise ValueError for an empty port or 0, as from an unset variable: the default may be another server's."""
    if url.netloc.endswith(":") or url.port == 0:
        raise ValueError("the port is empty or 0")
    return url.port or default


def is_error(reply: object) -> bool:
    return isinstance(reply, hiredis.ReplyError)


def open_socket(name: str, destination: Destination) -> socket.socket:
    try:
        sock = destination.connect(CONNECT_S)
    except ssl.SSLCertVerificationError as error:
        raise BackupError(f"{name}: {error.verify_message}", "name the CA that signed its certificate") from None
    except OSError as error:
        raise Unavailable(f"{name} cannot be reached: {error.strerror or error}") from None
    sock.settimeout(TIMEOUT_S)
    if sock.family != socket.AF_UNIX:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return sock


class Connection:
    """Reads either RESP replies or raw lines and bytes. Switch between the two only while no reply is outstanding."""

    def __init__(self, name: str, sock: socket.socket) -> None:
        self.name = name
        self._sock = sock
        self._replies = hiredis.Reader()
        self._unread = bytearray()

    @classmethod
    def open(cls, name: str, destination: Destination, user: str | None = None, password: str | None = None) -> Self:
        connection = cls(name, open_socket(name, destination))
        if password:
            with connection.closed_on_error():
                login = [one.encode(errors="surrogateescape") for one in (user, password) if one]
                (reply,) = connection.pipeline([("AUTH", *login)])
                if is_error(reply):
                    raise BackupError(f"{name} refuses the login: {reply}", "check the user and the password")
        return connection

    def close(self) -> None:
        self._sock.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    @contextlib.contextmanager
    def closed_on_error(self) -> Iterator[None]:
        try:
            yield
        except BaseException:
            self.close()
            raise

    def send(self, data: bytes) -> None:
        try:
            self._sock.sendall(data)
        except OSError as error:
            raise Unavailable(f"the connection to {self.name} failed: {error.strerror or error}") from None

    def _receive(self) -> bytes:
        try:
            data = self._sock.recv(READ_BYTES)
        except OSError as error:
            raise Unavailable(f"the connection to {self.name} failed: {error.strerror or error}") from None
        if not data:
            raise Unavailable(f"{self.name} closed the connection")
        return data

    # ---- RESP

    def replies(self, count: int) -> list[Any]:
        """Error replies are returned, not raised."""
        found: list[Any] = []
        try:
            while len(found) < count:
                if (reply := self._replies.gets()) is False:
                    self._replies.feed(self._receive())
                else:
                    found.append(reply)
        except hiredis.ProtocolError:
            raise BackupError(f"{self.name} does not speak the Redis protocol", "check the port and TLS") from None
        return found

    def pipeline(self, commands: Sequence[Words]) -> list[Any]:
        self.send(b"".join([request(*words) for words in commands]))
        return self.replies(len(commands))

    def call(self, *words: bytes | str | int) -> Any:
        (reply,) = self.pipeline([words])
        if is_error(reply):
            name = words[0].decode() if isinstance(words[0], bytes) else words[0]
            raise BackupError(f"{self.name} refuses {name}: {reply}")
        return reply

    # ---- raw

    def line(self) -> bytes:
        """Return the next line without its end."""
        while (end := self._unread.find(b"\n")) < 0:
            if len(self._unread) > LINE_BYTES:
                raise BackupError(f"{self.name} does not speak the expected protocol", "check the port and TLS")
            self._unread += self._receive()
        return self.exactly(end + 1).rstrip(b"\r\n")

    def exactly(self, size: int) -> bytes:
        while len(self._unread) < size:
            self._unread += self._receive()
        data = bytes(self._unread[:size])
        del self._unread[:size]
        return data

    def some(self, wait_s: float | None = None) -> bytes:
        """Return what has arrived. With `wait_s`, return b"" if nothing arrives in that time."""
        if self._unread:
            return self.exactly(len(self._unread))
        if wait_s is not None and not (isinstance(self._sock, ssl.SSLSocket) and self._sock.pending()):
            poll = select.poll()
            poll.register(self._sock, select.POLLIN)
            if not poll.poll(wait_s * 1000):
                return b""
        return self._receive()

    def put_back(self, data: bytes) -> None:
        self._unread[:0] = data
