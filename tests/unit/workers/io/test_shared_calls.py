"""Many clients in one turn: with one system call for all, without, and when the kernel stops taking such calls."""

import asyncio
import os
import resource
import select
import socket
import struct
from pathlib import Path

import pytest
import pytest_asyncio

from dynomite_mp.workers.links.socket_calls import SocketCalls
from tests.unit.workers.io.io_stage import Stage

CROWD = 150  # more than two calls take


def rings():
    links = Path("/proc/self/fd").iterdir()
    return {int(link.name) for link in links if link.exists() and "io_uring" in link.readlink().name}


def has_io_uring():
    try:
        SocketCalls()
    except OSError:
        return False
    return True


needs_io_uring = pytest.mark.skipif(not has_io_uring(), reason="the kernel has no io_uring, or does not allow it")


@pytest_asyncio.fixture(params=["alone", *(pytest.param(way, marks=needs_io_uring) for way in ("shared", "refused"))])
async def crowd(request, tmp_path):
    """The stage, and sockets of clients that it has accepted."""
    async with Stage.open(tmp_path) as stage:
        before, socks = rings(), []
        if request.param != "alone":
            stage.path.share_calls()
        if request.param == "refused":
            (ring,) = rings() - before
            with open(os.devnull) as other:
                os.dup2(other.fileno(), ring)
        try:
            for _ in range(CROWD):
                socks.append(socket.create_connection(stage.listen_address))
                socks[-1].setblocking(False)
                await stage.until(lambda: stage.cell("client_connections") == len(socks))
            yield stage, socks
        finally:
            for sock in socks:
                sock.close()


async def read(sock, size):
    """So many bytes, or all up to the end."""
    data = bytearray()
    while len(data) < size and (more := await asyncio.wait_for(asyncio.get_running_loop().sock_recv(sock, 1 << 20), 5)):
        data += more
    return bytes(data)


def echo(text):
    return b"*2\r\n$4\r\nECHO\r\n" + echoed(text)


def echoed(text):
    return b"$%d\r\n%b\r\n" % (len(text), text)


async def test_each_is_read_to_its_end_and_gets_its_own_replies(crowd):
    _, socks = crowd
    texts = [b"%d." % place * (1 if place % 7 else 9000) for place in range(CROWD)]  # some fill the room of a read
    for _ in range(3):
        for sock, text in zip(socks, texts, strict=True):
            assert sock.send(echo(text)) == len(echo(text))
        assert [await read(sock, len(echoed(text))) for sock, text in zip(socks, texts, strict=True)] == [
            echoed(text) for text in texts
        ]


async def test_who_leaves_in_any_way_costs_the_others_nothing(crowd):
    stage, socks = crowd
    staying, half_closed, quitting, gone, reset = (socks[first::5] for first in range(5))
    for sock in socks:
        sock.send(echo(b"x") + (b"QUIT\r\n" if sock in quitting else b""))
    for sock in half_closed:
        sock.shutdown(socket.SHUT_WR)
    for sock in reset:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    for sock in gone + reset:
        sock.close()
    assert {await read(sock, len(echoed(b"x"))) for sock in staying} == {echoed(b"x")}
    assert {await read(sock, 100) for sock in half_closed} == {echoed(b"x")}
    assert {await read(sock, 100) for sock in quitting} == {echoed(b"x") + b"+OK\r\n"}
    await stage.until(lambda: stage.cell("client_connections") == len(staying))


async def test_a_reply_that_its_socket_does_not_take_at_once_holds_up_no_other(crowd):
    stage, (slow, *others) = crowd
    large = echoed(os.urandom(12 << 20))
    for sock in (slow, *others):
        sock.send(b"GET k\r\n")
        await stage.store.request()
    stage.store.reply(large + b"+1\r\n" * len(others))
    assert {await read(sock, 4) for sock in others} == {b"+1\r\n"}
    assert await read(slow, len(large)) == large and not select.select([slow], [], [], 0)[0]


@needs_io_uring
def test_it_says_when_it_cannot_begin_and_keeps_no_file():
    before, limits = rings(), resource.getrlimit(resource.RLIMIT_NOFILE)
    os.close(lowest := os.dup(0))
    for room in (0, 1):  # for nothing; for the ring but not for its trial
        resource.setrlimit(resource.RLIMIT_NOFILE, (lowest + room, limits[1]))
        try:
            with pytest.raises(OSError, match="Too many open files"):
                SocketCalls()
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    assert rings() <= before
