"""TCP between processes of one machine: there is no network to be careful of."""

import ipaddress
import logging
import socket

log = logging.getLogger(__name__)


def spare_pacing(sock: socket.socket, host: str) -> None:
    """Before it listens at, or connects to, this numeric address. If that is of loopback it gets the simplest control
    of congestion: where the machine's is BBR, measuring the way and pacing take 3 % of a request."""
    if not ipaddress.ip_address(host).is_loopback:
        return
    try:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b"reno")
    except OSError as refusal:
        log.debug("TCP with %s keeps the machine's control of congestion: %s", host, refusal)
