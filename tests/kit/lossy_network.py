"""Delay, jitter, packet loss and a bandwidth limit between datacenters, below TCP. It needs root, but no netem.

    with lossy_network() as network:                       this thread and its new children are in a network namespace
        prepare = lambda nodes: network.connect(nodes, Shape(round_trip_ms=200, loss=0.01))
        with running_cluster(layout, prepare=prepare) as cluster: ...
        network.sent_bytes()                               by sending datacenter, with IP and TCP headers

The nodes keep their loopback addresses. Policy routing sends the packets between datacenters to a tun device, and a
relay process writes them back when they are due. Packets are 1,500 bytes at most, and nodes use TCP Reno on loopback
addresses. Clients connect from 127.0.0.1, so they are not delayed.
"""

import contextlib
import ctypes
import fcntl
import heapq
import itertools
import multiprocessing
import os
import random
import select
import shutil
import socket
import struct
import subprocess
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from dynomite_mp.workers.links.distance import Direction
from tests.kit.load.bare_store import die_with_parent
from tests.kit.nodes import Node

CLONE_NEWNET, TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x40000000, 0x400454CA, 0x1, 0x1000
DEVICE, TUN = "wan", Path("/dev/net/tun")
QUEUE_S = 0.1  # of the bandwidth; a router drops what does not fit


class Shape(NamedTuple):
    round_trip_ms: float = 80
    jitter_ms: float = 0
    """It reorders no packets."""
    loss: float = 0
    """The share of packets that is dropped in each direction."""
    bytes_per_s: int = 0
    """In each direction between two datacenters; 0: no limit."""


def is_usable() -> bool:
    if os.geteuid() or not (shutil.which("ip") and shutil.which("unshare") and TUN.exists()):
        return False
    command = ["unshare", "--net", "ip", "tuntap", "add", DEVICE, "mode", "tun"]
    return not subprocess.run(command, capture_output=True, check=False).returncode


class Network:
    def __init__(self, tun: int) -> None:
        self._tun = tun
        self._names: list[str] = []
        self._sent: Any = ()
        self._relay: Any = None

    def connect(self, nodes: Sequence[Node], shape: Shape) -> None:
        """Route the packets between the nodes' datacenters through the relay. Call it once, before the nodes start."""
        self._names = sorted({str(node.conf["datacenter"]) for node in nodes})
        places = {node.host: self._names.index(str(node.conf["datacenter"])) for node in nodes}
        pairs = [(one, other) for one, other in itertools.permutations(places, 2) if places[one] != places[other]]
        _ip(*(f"rule add pref 10 from {one} to {other} iif lo lookup 100" for one, other in pairs))
        for node in nodes:
            node.conf["debug_dc_delay_ms"] = 0
        context = multiprocessing.get_context("fork")
        self._sent = context.RawArray("Q", len(self._names))
        packed = {socket.inet_aton(host): place for host, place in places.items()}
        self._relay = context.Process(target=_relay, args=(self._tun, packed, shape, self._sent))
        self._relay.start()

    def sent_bytes(self) -> dict[str, int]:
        return dict(zip(self._names, self._sent, strict=True))

    def close(self) -> None:
        if self._relay is not None:
            self._relay.kill()
            self._relay.join()


@contextlib.contextmanager
def own_namespace() -> Iterator[None]:
    """This thread and its new children are in a new network namespace meanwhile."""
    libc = ctypes.CDLL(None, use_errno=True)

    def check(result: int) -> None:
        if result:
            raise OSError(ctypes.get_errno(), "cannot change the network namespace")

    with open("/proc/thread-self/ns/net", "rb") as before:
        check(libc.unshare(CLONE_NEWNET))
        try:
            yield
        finally:
            check(libc.setns(before.fileno(), CLONE_NEWNET))


@contextlib.contextmanager
def lossy_network() -> Iterator[Network]:
    with own_namespace(), contextlib.ExitStack() as stack:
        tun = os.open(TUN, os.O_RDWR | os.O_NONBLOCK)
        stack.callback(os.close, tun)
        fcntl.ioctl(tun, TUNSETIFF, struct.pack("16sH22x", DEVICE.encode(), IFF_TUN | IFF_NO_PI))
        # The device must carry loopback addresses, and take packets whose source is an address of this namespace.
        for device, (name, value) in itertools.product(
            ("all", DEVICE), {"route_localnet": 1, "accept_local": 1, "rp_filter": 0}.items()
        ):
            Path(f"/proc/sys/net/ipv4/conf/{device}/{name}").write_text(str(value))
        _ip(
            "link set lo up", f"link set {DEVICE} txqueuelen 20000 up", f"route add default dev {DEVICE} table 100",
            "rule add pref 100 lookup local", "rule del pref 0",
        )  # fmt: skip
        yield stack.enter_context(contextlib.closing(Network(tun)))


def _ip(*commands: str) -> None:
    subprocess.run(["ip", "-batch", "-"], input="\n".join(commands).encode(), check=True)


def _relay(tun: int, places: dict[bytes, int], shape: Shape, sent: Any) -> None:
    die_with_parent()
    rng, order = random.Random(0), itertools.count()
    ways = itertools.permutations(set(places.values()), 2)
    directions = {way: Direction(shape.round_trip_ms, shape.jitter_ms, shape.bytes_per_s) for way in ways}
    last_s = dict.fromkeys(directions, 0.0)
    in_flight: list[tuple[float, int, bytes]] = []
    while True:
        select.select([tun], [], [], max(in_flight[0][0] - time.monotonic(), 0) if in_flight else None)
        now_s = time.monotonic()
        for packet in _read_all(tun):
            way = places.get(packet[12:16], -1), places.get(packet[16:20], -1)
            if way in directions:  # the kernel also sends IPv6 discovery
                sent[way[0]] += len(packet)
                if rng.random() >= shape.loss and directions[way].free_s < now_s + QUEUE_S:
                    last_s[way] = max(last_s[way], directions[way].arrival_s(now_s, len(packet)))
                    heapq.heappush(in_flight, (last_s[way], next(order), packet))
        while in_flight and in_flight[0][0] <= now_s:
            os.write(tun, heapq.heappop(in_flight)[2])


def _read_all(tun: int) -> Iterator[bytes]:
    while True:
        try:
            yield os.read(tun, 2048)
        except BlockingIOError:
            return
