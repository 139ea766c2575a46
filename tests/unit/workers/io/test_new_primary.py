"""Under fan-out, the next primary executes writes only behind the last effects of the former one."""

import pytest

from dynomite_mp.protocol.dnode.frames import ExtensionFields, pack_extension
from dynomite_mp.protocol.dnode.header import EXTENSION_ERRAND
from dynomite_mp.protocol.redis.requests import request
from tests.unit.workers.io.replica_stage import ReplicaStage

OWN = b"127.0.0.1:8101"


async def former_primary(stage):
    stage.fanout.state.has_primary = True
    stage.fanout.primary.set_ranks({stage.peers[0].address.encode(): 2, OWN: 1})
    return await stage.asking_peer(address="127.0.0.1:40000")


async def pass_on(stage, *words):
    """Send a request as another coordinator, and return when the node has read it."""
    coordinator = await stage.asking_peer(address="127.0.0.2:40000")
    coordinator.send(request(b"GET", b"before"))
    coordinator.send(request(*words), pack_extension(ExtensionFields(protocol=2, flags=EXTENSION_ERRAND)))
    assert await executed(stage) == [b"GET", b"before"]


async def executed(stage):
    _, words = await stage.store.request()
    stage.store.reply(b":1\r\n")
    return words


@pytest.mark.parametrize("has_noticed", [False, True])
async def test_a_write_waits_for_the_effects_of_a_primary_that_stops(tmp_path, has_noticed):
    async with ReplicaStage.open(tmp_path, peer_silence_ms=60_000) as stage:
        former = await former_primary(stage)
        if has_noticed:
            await stage.peers[0].stop()
            await stage.until(lambda: not stage.mesh.all_up())
            stage.fanout.primary.set_ranks({OWN: 1})
        await pass_on(stage, b"RPUSH", b"k", b"second")
        former.send(request(b"RPUSH", b"k", b"first"))
        assert await executed(stage) == [b"RPUSH", b"k", b"first"]
        former.writer.close()
        assert await executed(stage) == [b"RPUSH", b"k", b"second"]


async def test_a_coordinator_that_cannot_reach_the_running_primary_is_served(tmp_path):
    async with ReplicaStage.open(tmp_path, peer_silence_ms=100) as stage:
        await former_primary(stage)
        await pass_on(stage, b"RPUSH", b"k", b"v")
        assert await executed(stage) == [b"RPUSH", b"k", b"v"]
