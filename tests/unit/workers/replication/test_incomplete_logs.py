"""Who is asked to compare when a log of missed writes had to give some up."""

import asyncio
from types import SimpleNamespace
from typing import Any

from dynomite_mp.compat.fanout.incomplete_logs import DirtyQueues, who_compares
from dynomite_mp.membership.topology import Node, Topology

LOST = "127.0.0.2:8101"


async def test_a_replica_is_mended_while_another_datacenter_still_compares() -> None:
    asked: list[str] = []
    may_end = asyncio.Event()

    async def call(address: str, _verb: str, *_args: Any, timeout_ms: int) -> list[Any]:
        asked.append(address)
        if address != LOST:
            await may_end.wait()
        return [0, ""]

    lanes: dict[str, Any] = {}
    for name in ("far", LOST):
        lane = lanes[name] = SimpleNamespace(dirty_reason=1, dirty_marks=1, oldest_ms=lambda: 0)
        lane.clear_dirty = lambda lane=lane: setattr(lane, "dirty_reason", 0)
    nodes = [
        Node("dc", "r1", "127.0.0.1", 8101, (0,), is_local=True),
        Node("dc", "r2", "127.0.0.2", 8101, (0,)),
        Node("far", "r1", "127.0.0.3", 8101, (0,)),
    ]
    hints: Any = SimpleNamespace(logs=lambda: lanes)
    dirty = DirtyQueues(hints, SimpleNamespace(call=call), call)
    dirty.swap(Topology.build(nodes, version=1))
    async with asyncio.timeout(10):
        dirty.tick()
        while lanes[LOST].dirty_reason:
            await asyncio.sleep(0)
        assert lanes["far"].dirty_reason
        may_end.set()
        while lanes["far"].dirty_reason:
            await asyncio.sleep(0)
    assert asked == ["127.0.0.3:8101", LOST]
    dirty.close()


async def test_nothing_is_compared_while_what_was_kept_is_brought() -> None:
    """On its way a key may pass a value that looks like the newest."""
    asked: list[str] = []

    async def call(address: str, _verb: str, *_args: Any, timeout_ms: int) -> list[Any]:
        asked.append(address)
        return [0, ""]

    lane = SimpleNamespace(dirty_reason=1, dirty_marks=1, oldest_ms=lambda: 1, clear_dirty=lambda: None)
    nodes = [Node("dc", "r1", "127.0.0.1", 8101, (0,), is_local=True), Node("dc", "r2", "127.0.0.2", 8101, (0,))]
    hints: Any = SimpleNamespace(logs=lambda: {LOST: lane})
    dirty = DirtyQueues(hints, SimpleNamespace(call=call), call)
    dirty.swap(Topology.build(nodes, version=1))
    dirty.tick()
    await asyncio.sleep(0)
    assert asked == []
    lane.oldest_ms = lambda: 0
    async with asyncio.timeout(10):
        dirty.tick()
        while not asked:
            await asyncio.sleep(0)
    dirty.close()


def test_a_node_without_another_rack_compares_with_other_datacenters() -> None:
    own, far = Node("dc", "r1", "127.0.0.2", 8101, (0,), is_local=True), Node("far", "r1", "127.0.0.3", 8101, (0,))
    near = Node("dc", "r2", "127.0.0.1", 8101, (0,))
    assert who_compares(Topology.build([own, far], version=1), LOST) == ([own], [])
    assert who_compares(Topology.build([own, near, far], version=1), LOST) == ([own], ["dc"])
