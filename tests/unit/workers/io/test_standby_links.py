"""An io worker connects to its future peers before a topology change switches, and keeps those connections."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio

from dynomite_mp.membership.topology import Topology
from tests.unit.workers.io.replica_stage import ReplicaStage, words


@pytest_asyncio.fixture
async def stage(tmp_path: Path) -> AsyncIterator[ReplicaStage]:
    """Its node is alone, and has standby links to the two peers."""
    async with ReplicaStage.open(tmp_path) as opened:
        whole = opened.topology()
        opened.mesh.swap(Topology.build([whole.local]))
        opened.mesh.expect([node for node in whole.nodes() if not node.is_local])
        assert opened.mesh.unconnected()
        while opened.mesh.unconnected():  # a standby link reports no change, so `until` would not wake up
            await asyncio.sleep(0)
        yield opened


@pytest.mark.asyncio
async def test_the_switch_needs_no_new_connection(stage: ReplicaStage) -> None:
    assert stage.mesh.links == []
    stage.mesh.swap(stage.topology())
    stage.mesh.expect([])
    assert [link.is_up for link in stage.mesh.links] == [True, True]
    (await stage.client()).send("INCR", "k")
    assert [words(await peer.request()) for peer in stage.peers] == [[b"INCR", b"k"]] * 2


@pytest.mark.asyncio
async def test_an_abort_drops_the_standby_links(stage: ReplicaStage) -> None:
    stage.mesh.expect([])
    stage.mesh.swap(stage.topology())
    assert [link.is_up for link in stage.mesh.links] == [False, False]
