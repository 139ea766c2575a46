"""The emulated network between datacenters, with plain sockets in place of nodes."""

import socket
import time
from types import SimpleNamespace

import pytest

from tests.kit import lossy_network
from tests.kit.lossy_network import Shape

HOSTS = {"127.9.0.1": "dc1", "127.9.0.2": "dc1", "127.9.0.3": "dc2"}


@pytest.fixture
def network():
    if not lossy_network.is_usable():
        pytest.skip("needs root, ip and a tun device")
    with lossy_network.lossy_network() as made:
        yield made


def connect(network, shape):
    network.connect([SimpleNamespace(host=host, conf={"datacenter": name}) for host, name in HOSTS.items()], shape)


def received(source, target, count):
    """Send so many datagrams, and return the numbers of those that arrive."""
    with socket.socket(type=socket.SOCK_DGRAM) as sender, socket.socket(type=socket.SOCK_DGRAM) as receiver:
        sender.bind((source, 0))
        receiver.bind((target, 0))
        receiver.settimeout(10)
        for number in (*range(count), *[255] * 30):
            sender.sendto(bytes([number]), receiver.getsockname())
        return [one[0] for one in iter(lambda: receiver.recv(1), b"\xff")]


def test_only_packets_between_datacenters_are_lost_and_counted(network):
    connect(network, Shape(round_trip_ms=2, jitter_ms=5, loss=0.3))
    near, same, remote = HOSTS
    assert received(near, same, 100) == list(range(100))
    assert network.sent_bytes() == {"dc1": 0, "dc2": 0}
    numbers = received(near, remote, 100)
    assert 50 < len(numbers) < 90 and numbers == sorted(numbers)
    assert network.sent_bytes()["dc1"] > 100 * 29


def test_a_connection_takes_at_least_a_round_trip(network):
    connect(network, Shape(round_trip_ms=100))
    near, _, remote = HOSTS
    began_s = time.monotonic()
    with socket.create_server((remote, 0)) as server, socket.create_connection(server.getsockname(), 10, (near, 0)):
        assert time.monotonic() >= began_s + 0.1
