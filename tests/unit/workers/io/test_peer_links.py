"""When two nodes that were cut from each other connect again."""

import asyncio
import contextlib
import ctypes
import socket
import struct
from pathlib import Path

import pytest

from dynomite_mp.membership.topology import Node
from dynomite_mp.workers.links import dialling
from dynomite_mp.workers.links.peer_link import PeerLink
from tests.unit.workers.io.io_stage import Stage
from tests.unit.workers.io.replica_stage import ReplicaStage

SO_ATTACH_FILTER = 26
QUEUE = 3  # more than a server with a backlog of 0 takes


async def test_a_machine_that_does_not_answer_is_asked_again_before_the_kernel_does(tmp_path: Path) -> None:
    async with Stage.open(tmp_path) as stage:
        with contextlib.ExitStack() as opened:
            server = opened.enter_context(socket.socket())
            server.bind(("127.0.0.1", 0))
            server.listen(0)
            for _ in range(QUEUE):
                client = opened.enter_context(socket.socket())
                client.setblocking(False)
                client.connect_ex(server.getsockname())
            link = PeerLink(
                stage.path, asyncio.get_running_loop(), Node("dc", "r2", *server.getsockname(), (0,)), 0,
                place=-1, same_dc=True, bind_host="", key=None, on_change=lambda _link: None,
            )  # fmt: skip
            opened.callback(link.close)
            link.start()
            async with asyncio.timeout(10):
                while not link.last_error:
                    await asyncio.sleep(0)
            assert link.last_error == "no answer"


def deafen(sock: socket.socket) -> None:
    """What comes is thrown away by the kernel, as in a cut; a filter of one instruction, "return 0"."""
    program = ctypes.create_string_buffer(struct.pack("HBBI", 0x06, 0, 0, 0))
    sock.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HL", 1, ctypes.addressof(program)))


async def test_what_was_sent_during_a_cut_does_not_keep_a_node_waiting_afterwards(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The kernel sends it again after ever longer times."""
    monkeypatch.setattr(dialling, "USER_TIMEOUT_MS", 60_000)
    async with ReplicaStage.open(tmp_path, peer_silence_ms=60_000) as stage:
        client, peer = await stage.client(), stage.peers[0]
        link = next(link for link in stage.mesh.links if link.node.address == peer.address)
        link.hurry()
        assert link.times_up == 1, "nothing is stuck"
        for writer in peer.writers:
            deafen(writer.get_extra_info("socket"))
        client.send("SET", "k", "v")
        async with asyncio.timeout(10):
            while link.times_up < 2:
                link.hurry()
                await asyncio.sleep(0)
