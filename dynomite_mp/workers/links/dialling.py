"""Opens sockets to other nodes and to datastores, and checks whether sent data is acknowledged.

This module neither waits for a connection nor reconnects. EPOLLOUT tells a `TargetConn` the outcome.
"""

import asyncio
import logging
import socket
import struct
from typing import Any, Final

from dynomite_mp.config.values import Address
from dynomite_mp.ipc.loopback import spare_pacing

log = logging.getLogger("dynomite_mp.io")

USER_TIMEOUT_MS: Final = 2000
TCPI_RETRANSMITS: Final = 2  # offset in struct tcp_info of the number of consecutive retransmissions
TCPI_LAST_DATA: Final = struct.Struct("=44xI4xI")  # the milliseconds since data was last sent, and last received

Buffers = tuple[tuple[int, int], ...]
"""Socket options with their sizes, which Linux doubles. They limit the bytes in flight. Without a limit, TCP fills the
queue of a slow network with seconds of data, and the heartbeats of all other connections wait behind it."""
LIMITED_REPLIES: Final[Buffers] = ((socket.SO_RCVBUF, 256 << 10),)
LIMITED_BOTH_WAYS: Final[Buffers] = ((socket.SO_RCVBUF, 128 << 10), (socket.SO_SNDBUF, 128 << 10))


def detect_loss(sock: socket.socket) -> None:
    """Let the kernel end a TCP connection whose other end no longer acknowledges."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, USER_TIMEOUT_MS)


async def dial(
    loop: asyncio.AbstractEventLoop, address: Address, bind_host: str = "", buffers: Buffers = ()
) -> socket.socket:
    """Return a socket whose non-blocking connect() has been called. Raise OSError if that fails at once.

    `bind_host` is the source address, so that one packet filter rule can partition a pair of nodes.
    """
    family: int
    target: Any
    if address.path:
        family, target = socket.AF_UNIX, address.path
    else:
        found = await loop.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
        family, *_, target = found[0]
    sock = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK)
    try:
        if family != socket.AF_UNIX:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            detect_loss(sock)
            for option, size_bytes in buffers:
                sock.setsockopt(socket.SOL_SOCKET, option, size_bytes)
            spare_pacing(sock, target[0])
            _bind(sock, bind_host)
        sock.connect(target)
    except BlockingIOError:
        pass  # in progress
    except OSError:
        sock.close()
        raise
    return sock


def _bind(sock: socket.socket, host: str) -> None:
    if not host:
        return
    try:
        sock.setsockopt(socket.IPPROTO_IP, getattr(socket, "IP_BIND_ADDRESS_NO_PORT", 24), 1)
        sock.bind((host, 0))
    except OSError as failure:
        log.debug("cannot bind to %s: %s", host, failure)


def idle_s(fd: int) -> float:
    """Return for how long no data has been sent or received on this TCP socket."""
    sock = socket.socket(fileno=fd)
    try:
        found = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, TCPI_LAST_DATA.size)
        return int(min(TCPI_LAST_DATA.unpack(found))) / 1000
    finally:
        sock.detach()


def is_stuck(fd: int) -> bool:
    """Return whether the kernel is retransmitting unacknowledged data on this socket.

    After a network partition of two seconds, the kernel may wait two more before it retransmits.
    """
    sock = socket.socket(fileno=fd)
    try:
        if sock.family == socket.AF_UNIX:  # an emulated distance
            return False
        return sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 8)[TCPI_RETRANSMITS] > 0
    finally:
        sock.detach()
