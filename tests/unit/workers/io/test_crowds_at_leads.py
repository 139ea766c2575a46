"""Requests for a lead wait a moment for those of the clients that it has just answered, who may never ask again."""

import os
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from dynomite_mp.ipc import clock
from dynomite_mp.proto.redis.requests import request
from tests.unit.workers.io.replica_stage import ReplicaStage

HERE = b"127.0.0.1:8101"
CROWD = 48
MS = 1_000_000


@pytest.fixture(autouse=True)
def _clock_goes_on() -> Iterator[None]:
    yield
    clock.release()


@pytest.mark.parametrize("coming_back", [1, CROWD // 2, CROWD])
async def test_they_reach_the_lead_however_few_come_back(tmp_path: Path, coming_back: int) -> None:
    """The clock moves only while the lead owes its replies: no waiting ends by it, and the clients count as a crowd."""
    async with ReplicaStage.open(tmp_path, gather_bytes=16384) as stage:
        lead, other = stage.peers
        stage.path.turns.set_leading(HERE, False)
        stage.path.turns.set_leading(other.address.encode(), False)
        stage.path.turns.set_leading(lead.address.encode(), True)
        clients = [await stage.client() for _ in range(CROWD)]
        doorbell = os.eventfd(1)  # never read: a turn does not keep the loop from the nodes that are played in it
        stage.path.linger(doorbell)
        os.close(doorbell)
        steady_ns, wall_ns = time.monotonic_ns() + MS, time.time_ns()
        clock.hold(steady_ns, wall_ns)
        for step, count in enumerate([CROWD, CROWD, CROWD, coming_back, CROWD], 1):
            numbers = {request("SETNX", f"k{number}", "v"): number for number in range(count)}
            for number in range(count):
                clients[number].send("SETNX", f"k{number}", "v")
            frames = [await lead.request() for _ in range(count)]
            clock.hold(steady_ns + step * MS, wall_ns + step * MS)
            for frame in frames:
                lead.reply(frame, b":%d\r\n" % numbers.pop(frame.payload))
            assert [await client.reply() for client in clients[:count]] == list(range(count))
        assert other.waiting.empty()
