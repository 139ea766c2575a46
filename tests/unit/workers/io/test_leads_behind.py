"""A lead that has missed writes of the node that asks it, or may be about to."""

from pathlib import Path

import hiredis
import pytest

from dynomite_mp.proto.dnode.frames import ExtensionFields, pack_extension
from dynomite_mp.proto.dnode.header import EXTENSION_LEAD, EXTENSION_NO_RELAY
from tests.unit.workers.io.replica_stage import ReplicaStage
from tests.unit.workers.io.test_behind import misses_a_write, served_by
from tests.unit.workers.io.test_published_values import OrderingStage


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


@pytest.mark.parametrize("flags", [0, EXTENSION_NO_RELAY])
async def test_a_wish_to_publish_holds_nobody_up_for_a_silent_lead(tmp_path: Path, flags: int) -> None:
    """Replies leave in order, so all that its node asks of this one would wait until that has timed out."""
    async with OrderingStage.open(tmp_path, peer_silence_ms=50, peer_timeout_ms=60_000) as stage:
        lead, asker, client = stage.peers[0], await stage.asking_peer(), await stage.client()
        assert stage.path.turns.set_leading(lead.address.encode(), True)
        asker.send(hiredis.pack_command(("EXISTS", "k")), pack_extension(ExtensionFields(flags=EXTENSION_LEAD | flags)))
        if not flags:
            await lead.request()
            lead.reply = lambda *_: None
            client.send("SET", "k", "v")
        assert (await asker.reply()).payload.startswith(b"-ERR")
        assert not flags or lead.waiting.empty()
