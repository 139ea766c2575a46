"""Starts a repair for each DIRTY hint queue. Such a queue has dropped hints, so its target's missing keys are unknown.

    queue of a replica       the replica compares its keys with the other racks of the datacenter,
                             or with the other datacenters if it has no other rack
    queue of a datacenter    every node of one of its racks compares its keys with all datacenters

A repair asks all nodes which replicas are stale. That decides a difference whose timestamps are no longer known.
hint_log.pyx marks a queue as DIRTY, and workers/replication/repair/ runs the repair.

Invariants:
- a queue is clean only if its repairs reached every replica and left no difference, and it dropped no hint meanwhile;
- a repair that fails is tried again after AGAIN_S.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

from dynomite_mp.compat.fanout.hint_delivery import HintQueues
from dynomite_mp.compat.fanout.hint_queue import now_ms
from dynomite_mp.errors import DynomiteError
from dynomite_mp.membership.topology import Node, Topology
from dynomite_mp.workers.replication.repair.key_repair import HOUR_MS, Asker

log = logging.getLogger("dynomite_mp.replication")

AGAIN_S: Final = 5.0
UNDER_WAY_MS: Final = 5000  # younger records may be those of writes that are just being made
COMPARE_VERB: Final = "compare"
STALE_VERB: Final = "lacking"


class DirtyQueues:
    """One a replication process. `compare(datacenters)` is this node's own verb."""

    def __init__(
        self, hints: HintQueues, calls: Asker, compare: Callable[[Sequence[str]], Awaitable[list[Any]]]
    ) -> None:
        self._hints = hints
        self._calls = calls
        self._compare = compare
        self._topology: Topology | None = None
        self._tasks: dict[str, asyncio.Task[None]] = {}  # by queue: none waits for the nodes of another one
        self._again_s: dict[str, float] = {}

    def swap(self, topology: Topology) -> None:
        self._topology = topology

    def close(self) -> None:
        for task in self._tasks.values():
            task.cancel()

    def known_stale(self) -> set[str]:
        """Addresses of replicas that may be missing writes of which this node kept no record."""
        return stale_replicas(self._topology, self._dirty()) if self._topology is not None else set()

    async def on_stale_replicas(self) -> list[str]:
        """The verb."""
        return sorted(self.known_stale())

    def _dirty(self) -> list[str]:
        return [name for name, one in self._hints.logs().items() if one.dirty_reason]

    def _is_bringing(self, name: str) -> bool:
        """Whether what was kept is still on its way: the last of it is older than what was given up."""
        oldest_ms = self._hints.logs()[name].oldest_ms()
        return oldest_ms > 0 and now_ms() - oldest_ms > UNDER_WAY_MS

    def tick(self) -> None:
        """Once a second."""
        loop, topology = asyncio.get_running_loop(), self._topology
        if topology is None:
            return
        for name in self._dirty():
            is_due = loop.time() >= self._again_s.get(name, 0.0) and not self._is_bringing(name)
            if name not in self._tasks and is_due:
                self._tasks[name] = loop.create_task(self._repair(topology, name))

    async def _repair(self, topology: Topology, name: str) -> None:
        try:
            await self._repair_queue(topology, name)
        finally:
            del self._tasks[name]
            self._again_s[name] = asyncio.get_running_loop().time() + AGAIN_S

    async def _repair_queue(self, topology: Topology, name: str) -> None:
        one = self._hints.logs().get(name)
        nodes, datacenters = who_compares(topology, name)
        if one is None or not nodes:
            return
        marks = one.dirty_marks
        try:
            for node in nodes:
                left, text = await self._ask(node, datacenters)
                if left or text:
                    log.warning("%s: still DIRTY: %d keys differ at %s; %s", name, left, node.address, text)
                    return
        except DynomiteError as problem:
            log.info("%s: still DIRTY: %s", name, problem)
            return
        if one.dirty_marks == marks:
            one.clear_dirty()
            log.info("%s: clean again, all that it had missed is mended", name)

    async def _ask(self, node: Node, datacenters: Sequence[str]) -> list[Any]:
        if node.is_local:
            return await self._compare(datacenters)
        answer: list[Any] = await self._calls.call(node.address, COMPARE_VERB, list(datacenters), timeout_ms=HOUR_MS)
        return answer


def who_compares(topology: Topology, name: str) -> tuple[list[Node], list[str]]:
    """For the queue of a replica's address or a datacenter's name: these nodes, with the replicas in these datacenters,
    or in all if none is named; nobody for one that has left."""
    datacenter = topology.datacenter(name)
    if datacenter is not None:
        return list(datacenter.racks[0].nodes), []
    here = topology.local_dc
    nodes = [node for rack in here.racks for node in rack.nodes if node.address == name]
    return nodes, [here.name] if len(here.racks) > 1 else []


def stale_replicas(topology: Topology, names: Sequence[str]) -> set[str]:
    """The addresses of these replicas, and of all nodes of these datacenters."""
    dcs = {dc.name: dc for dc in topology.datacenters}
    found = {name for name in names if name not in dcs}
    return found.union(node.address for name in names if name in dcs for rack in dcs[name].racks for node in rack.nodes)
