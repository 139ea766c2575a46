"""The emulated distance between datacenters."""

import asyncio
import errno
import random
import socket

import pytest

from dynomite_mp.config.reading import build
from dynomite_mp.config.values import Address
from dynomite_mp.workers.links import dialling
from dynomite_mp.workers.links.distance import Direction, Distance


def distance_of(**settings):
    distance = Distance()
    distance.take(build({"listen": "127.0.0.1:1", "dyn_listen": "127.0.0.1:2", **settings}))
    return distance


async def dialled(distance, target):
    return await distance.apply(await dialling.dial(asyncio.get_running_loop(), Address(*target.getsockname())))


def test_bytes_arrive_after_half_a_round_trip_and_queue_for_the_bandwidth():
    direction = Direction(80, 0, 1000)
    arrivals = [direction.arrival_s(now_s, 500) for now_s in (10, 10, 20)]
    assert arrivals == pytest.approx([10.54, 11.04, 20.54])


def test_jitter_only_adds_to_the_delay():
    arrivals = {Direction(80, 10, 0).arrival_s(0, 500) for _ in range(50)}
    assert len(arrivals) > 1 and 0.04 <= min(arrivals) <= max(arrivals) <= 0.05


def test_a_stream_keeps_its_order_and_its_end():
    sent = random.Random(0).randbytes(1 << 20)

    async def run():
        loop, received = asyncio.get_running_loop(), bytearray()
        with socket.create_server(("127.0.0.1", 0)) as server:
            server.setblocking(False)
            with await dialled(distance_of(debug_dc_delay_ms="2", debug_dc_jitter_ms="2"), server) as near:
                assert near.family == socket.AF_UNIX and not dialling.is_stuck(near.fileno())
                await loop.sock_sendall(near, sent)
            with (await loop.sock_accept(server))[0] as remote:
                while data := await loop.sock_recv(remote, 1 << 16):
                    received += data
        return received

    assert asyncio.run(run()) == sent


def test_a_refused_connection_keeps_its_error():
    async def run():
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            with await dialled(distance_of(debug_dc_delay_ms="2"), closed) as sock:
                return sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)

    assert asyncio.run(run()) == errno.ECONNREFUSED
