"""Emulates the distance between datacenters for a cluster on one machine. It needs no privileges.

    PeerOutConn <--socket pair--> delay, in both directions <--TCP--> node of another datacenter

The node that opens a connection delays it. Every other socket is untouched, and so is gossip. Bytes keep their order
and none is lost, because TCP ends on this machine; a test of packet loss needs a real network device.
"""

import asyncio
import logging
import random
import socket
from typing import Final

from dynomite_mp.config.reading import Config

log = logging.getLogger("dynomite_mp.io")

READ_BYTES: Final = 64 << 10
READS_IN_FLIGHT: Final = 1024  # then the sender is held back, as by a full TCP window


class Direction:
    """One direction of the emulated link. The connections of a process share its bandwidth."""

    def __init__(self, round_trip_ms: float, jitter_ms: float, bytes_per_s: int) -> None:
        self._delay_s = round_trip_ms / 2000
        self._jitter_s = jitter_ms / 1000
        self._bytes_per_s = bytes_per_s
        self.free_s = 0.0  # when the link has sent all that it was given

    def arrival_s(self, now_s: float, size_bytes: int) -> float:
        """Send so many bytes, and return when they arrive."""
        self.free_s = max(self.free_s, now_s) + (size_bytes / self._bytes_per_s if self._bytes_per_s else 0)
        return self.free_s + self._delay_s + random.random() * self._jitter_s


class Distance:
    """The emulated link of one process."""

    def __init__(self) -> None:
        self._directions: tuple[Direction, Direction] | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    def take(self, config: Config) -> None:
        shape = config.debug_dc_delay_ms, config.debug_dc_jitter_ms, config.debug_dc_bandwidth_bytes
        self._directions = (Direction(*shape), Direction(*shape)) if any(shape) else None

    async def apply(self, remote: socket.socket) -> socket.socket:
        """Return the socket to use in place of `remote`, which is connecting to another datacenter.

        A socket that fails to connect is returned as it is, so the caller sees the real error.
        """
        if self._directions is None or not await _has_connected(remote):
            return remote
        outer, inner = socket.socketpair()
        outer.setblocking(False)
        inner.setblocking(False)
        task = asyncio.create_task(_relay(inner, remote, *self._directions))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return outer


DISTANCE: Final = Distance()


async def _has_connected(sock: socket.socket) -> bool:
    loop, ready = asyncio.get_running_loop(), asyncio.Event()
    loop.add_writer(sock.fileno(), ready.set)
    try:
        await ready.wait()
    finally:
        loop.remove_writer(sock.fileno())
    try:
        sock.getpeername()  # reading SO_ERROR would clear it
    except OSError:
        return False
    return True


async def _relay(inner: socket.socket, remote: socket.socket, out: Direction, back: Direction) -> None:
    """Carry both directions until one has delivered the end of its stream."""
    tasks, writers = [], []
    for source, target, direction in ((inner, remote, out), (remote, inner, back)):
        in_flight: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(READS_IN_FLIGHT)
        writers.append(asyncio.create_task(_deliver(in_flight, target)))
        tasks += [writers[-1], asyncio.create_task(_receive(source, direction, in_flight))]
    with inner, remote:
        try:
            await asyncio.wait(writers, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)  # they must stop watching the sockets before those are closed


async def _receive(source: socket.socket, direction: Direction, in_flight: asyncio.Queue[tuple[float, bytes]]) -> None:
    loop, data = asyncio.get_running_loop(), b"?"
    while data:
        try:
            data = await loop.sock_recv(source, READ_BYTES)
        except OSError as failure:
            log.debug("a delayed connection has ended: %s", failure)
            data = b""
        await in_flight.put((direction.arrival_s(loop.time(), len(data)), data))
        await asyncio.sleep(direction.free_s - loop.time())


async def _deliver(in_flight: asyncio.Queue[tuple[float, bytes]], target: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    while True:
        arrival_s, data = await in_flight.get()
        if arrival_s > loop.time():
            await asyncio.sleep(arrival_s - loop.time())
        if not data:
            return
        try:
            await loop.sock_sendall(target, data)
        except OSError as failure:
            log.debug("a delayed connection has ended: %s", failure)
            return
