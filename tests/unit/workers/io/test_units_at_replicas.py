"""What a unit has written comes to a replica as one write; its keys are mended one by one."""

import pytest
import pytest_asyncio

from dynomite_mp.ipc.message_codec import COPY_BEHIND
from dynomite_mp.proto.dnode.header import EXTENSION_RESENT
from dynomite_mp.proto.redis.requests import request
from tests.unit.workers.io.replica_stage import ReplicaStage
from tests.unit.workers.io.stamped_writes import ORDERED, applied, extension, now

pytestmark = pytest.mark.asyncio


@pytest_asyncio.fixture
async def stage(tmp_path):
    async with ReplicaStage.open(tmp_path) as opened:
        yield opened


def unit(second="INCR b"):
    return request("DYNO:APPLY", 2, "a", "b", request("INCR", "a"), request(*second.split()))


async def executed(stage, peer):
    assert [(await stage.store.request())[1][0] for _ in range(4)][::3] == [b"MULTI", b"EXEC"]
    stage.store.reply(b"+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:1\r\n:1\r\n")
    assert (await peer.reply()).payload == b"+OK\r\n"


def mended(stage):
    return {fields[1]: fields[2] for name, fields in stage.records() if name.lower() == "key_copy"}


@pytest.mark.parametrize(("second", "unsure"), [("INCR b", [b"a"]), ("RENAME a b", [b"a", b"b"])])
async def test_doubt_passes_only_to_keys_that_depend_on_it(stage, second, unsure):
    peer, stamp = await stage.asking_peer(), now()
    await applied(stage, peer, "APPEND", "a", "1", data=extension(stamp + 5, ORDERED, 1))
    peer.send(unit(second), extension(stamp, ORDERED, 2))
    await executed(stage, peer)
    assert sorted(mended(stage)) == unsure


async def test_a_unit_does_not_wait_for_the_copy_of_one_key(stage):
    peer = await stage.asking_peer()
    stage.path.holds.hold_keys(1, [b"b"])
    peer.send(unit(), extension(now(), ORDERED, 1))
    await executed(stage, peer)
    assert not stage.path.holds.apply_key(1, b"b", None, [request("DEL", "b")])
    assert mended(stage) == {b"b": COPY_BEHIND}


async def test_a_unit_that_one_key_knows_may_be_missing_in_the_others(stage):
    peer, stamp = await stage.asking_peer(), now()
    await applied(stage, peer, "INCR", "a", data=extension(stamp, ORDERED, 1))
    peer.send(unit(), extension(stamp, ORDERED, 1, flags=EXTENSION_RESENT))
    await peer.reply()
    assert mended(stage) == dict.fromkeys((b"a", b"b"), COPY_BEHIND)
