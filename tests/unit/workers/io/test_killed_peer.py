"""Another node is killed: what it had sent before is executed, though nobody takes the answers."""

from pathlib import Path

import hiredis

from dynomite_mp.protocol.dnode.frames import encode_frame
from dynomite_mp.protocol.dnode.header import DNODE_REQ
from tests.unit.workers.io.replica_stage import ReplicaStage

INCREMENTS = 2000  # more than is read in one turn


async def test_requests_that_had_come_are_read_when_an_answer_finds_no_taker(tmp_path: Path) -> None:
    increment = hiredis.pack_command(("INCR", "k"))
    async with ReplicaStage.open(tmp_path) as stage:
        peer = await stage.asking_peer()
        peer.send(increment)
        await stage.store.request()
        stage.store.reply(b":1\r\n")  # it arrives together with all that follows
        frames = [encode_frame(number, DNODE_REQ, increment) for number in range(2, INCREMENTS + 1)]
        peer.writer.write(b"".join(frames))
        peer.writer.transport.abort()
        for _ in frames:
            assert (await stage.store.request())[1] == [b"INCR", b"k"]
        await stage.until(lambda: stage.cell("dnode_client_connections") == 0)
