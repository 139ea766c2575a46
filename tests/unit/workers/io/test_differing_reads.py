"""A read at DC_QUORUM to which three replicas give three replies: one lags, and one has a write that is under way."""

from pathlib import Path

import pytest

from dynomite_mp.enums import Consistency
from tests.unit.workers.io.replica_stage import ReplicaStage


async def answer(stage: ReplicaStage, *values: bytes) -> None:
    await stage.store.request()
    frames = [await peer.request() for peer in stage.peers]
    stage.store.reply(b"$1\r\n%b\r\n" % values[0])
    for peer, frame, value in zip(stage.peers, frames, values[1:], strict=True):
        peer.reply(frame, b"$1\r\n%b\r\n" % value)


@pytest.mark.parametrize("second", [(b"4", b"4", b"4"), (b"4", b"5", b"6")])
async def test_all_are_asked_once_more(tmp_path: Path, second: tuple[bytes, ...]) -> None:
    async with ReplicaStage.open(tmp_path, read_level=Consistency.DC_QUORUM) as stage:
        client = await stage.client()
        client.send("GET", "k")
        await answer(stage, b"1", b"2", b"3")
        await answer(stage, *second)
        assert await client.reply() in second


async def test_not_behind_a_later_request_of_its_client(tmp_path: Path) -> None:
    async with ReplicaStage.open(tmp_path, read_level=Consistency.DC_QUORUM) as stage:
        client = await stage.client()
        client.send("GET", "k")
        client.send("PING")
        await answer(stage, b"1", b"2", b"3")
        assert await client.reply() in (b"1", b"2", b"3")
