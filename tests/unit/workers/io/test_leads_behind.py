"""A lead that has missed writes of the node that asks it."""

from pathlib import Path

from tests.unit.workers.io.replica_stage import ReplicaStage
from tests.unit.workers.io.test_behind import misses_a_write, served_by


async def test_it_is_asked_when_it_has_them(tmp_path: Path) -> None:
    """It would count on from less."""
    async with ReplicaStage.open(tmp_path) as stage:
        client, other = await stage.client(), await stage.client()
        for peer in stage.peers:
            await misses_a_write(stage, client, peer)
            assert stage.path.turns.set_leading(peer.address.encode(), True)
        client.send("SETNX", "lock", "v")
        assert [await served_by(stage, other) for _ in range(3)] == [stage] * 3
        lead = stage.peers[1]
        stage.path.missed.lane_empty(lead.address.encode(), 1)
        lead.reply(await lead.request(), b":1\r\n")
        assert await client.reply() == 1
