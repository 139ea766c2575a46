"""Who is asked to compare when a log of missed writes had to give some up."""

import asyncio
from types import SimpleNamespace
from typing import Any

from dynomite_mp.compat.fanout.incomplete_logs import DirtyQueues, who_compares
from dynomite_mp.membership.topology import Node, Topology

LOST = "127.0.0.2:8101"


async def test_a_replica_is_repaired_while_another_datacenter_still_compares() -> None:
    asked: list[str] = []
    may_end = asyncio.Event()

    async def call(address: str, _verb: str, *_args: Any, timeout_ms: int) -> list[Any]:
        asked.append(address)
        if address != LOST:
            await may_end.wait()
        return [0, ""]

    hint_logs: dict[str, Any] = {}
    for name in ("far", LOST):
        hint_log = hint_logs[name] = SimpleNamespace(dirty_reason=1, dirty_marks=1, oldest_ms=lambda: 0)
        hint_log.clear_dirty = lambda hint_log=hint_log: setattr(hint_log, "dirty_reason", 0)
    nodes = [
        Node("dc", "r1", "127.0.0.1", 8101, (0,), is_local=True),
        Node("dc", "r2", "127.0.0.2", 8101, (0,)),
        Node("far", "r1", "127.0.0.3", 8101, (0,)),
    ]
    hints: Any = SimpleNamespace(logs=lambda: hint_logs)
    dirty = DirtyQueues(hints, SimpleNamespace(call=call), call)
    dirty.swap(Topology.build(nodes, version=1))
    async with asyncio.timeout(10):
        dirty.tick()
        while hint_logs[LOST].dirty_reason:
            await asyncio.sleep(0)
        assert hint_logs["far"].dirty_reason
        may_end.set()
        while hint_logs["far"].dirty_reason:
            await asyncio.sleep(0)
    assert asked == ["127.0.0.3:8101", LOST]
    dirty.close()


async def test_nothing_is_compared_while_what_was_kept_is_brought() -> None:
    """On its way a key may pass a value that looks like the newest."""
    asked: list[str] = []

    async def call(address: str, _verb: str, *_args: Any, timeout_ms: int) -> list[Any]:
        asked.append(address)
        return [0, ""]

    hint_log = SimpleNamespace(dirty_reason=1, dirty_marks=1, oldest_ms=lambda: 1, clear_dirty=lambda: None)
    nodes = [Node("dc", "r1", "127.0.0.1", 8101, (0,), is_local=True), Node("dc", "r2", "127.0.0.2", 8101, (0,))]
    hints: Any = SimpleNamespace(logs=lambda: {LOST: hint_log})
    dirty = DirtyQueues(hints, SimpleNamespace(call=call), call)
    dirty.swap(Topology.build(nodes, version=1))
    dirty.tick()
    await asyncio.sleep(0)
    assert asked == []
    hint_log.oldest_ms = lambda: 0
    async with asyncio.timeout(10):
        dirty.tick()
        while not asked:
            await asyncio.sleep(0)
    dirty.close()


def test_a_node_without_another_rack_compares_with_other_datacenters() -> None:
    own, remote = Node("dc", "r1", "127.0.0.2", 8101, (0,), is_local=True), Node("far", "r1", "127.0.0.3", 8101, (0,))
    near = Node("dc", "r2", "127.0.0.1", 8101, (0,))
    assert who_compares(Topology.build([own, remote], version=1), LOST) == ([own], [])
    assert who_compares(Topology.build([own, near, remote], version=1), LOST) == ([own], ["dc"])
