"""Which sockets get another control of congestion than the machine's."""

import socket

import pytest

from dynomite_mp.ipc.loopback import spare_pacing


def control_of(sock):
    return sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, 16).rstrip(b"\0")


@pytest.mark.parametrize("host", ["127.0.0.1", "127.9.8.7", "::1"])
def test_on_loopback_it_is_the_simplest(host):
    with socket.socket() as sock:
        spare_pacing(sock, host)
        assert control_of(sock) == b"reno"


@pytest.mark.parametrize("host", ["0.0.0.0", "::", "192.0.2.1", "fe80::1%lo"])
def test_what_may_cross_a_network_keeps_the_machines(host):
    with socket.socket() as sock, socket.socket() as untouched:
        spare_pacing(sock, host)
        assert control_of(sock) == control_of(untouched)
