"""A node that cannot bring another one what it has missed says so by way of a third.

Where two nodes do not see each other and both see the rest, each lacks writes that the other has acknowledged. Not
knowing that, it would serve old values, and as a lead count on from them.

    has missed writes for L, which does not answer --"pass_on", L--> an owner of L's keys that lacks none
    L: no reads, and no lead while the third one leads <--"kept", by whom, whether the third one leads--+

What it is not: it brings no write; these come when the link is back (hint_delivery).

Invariant: what is not said again within BELIEVED_S is forgotten, so a node that dies holds nobody up.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from dynomite_mp.cluster.route import RouteTable
from dynomite_mp.cluster.topology import Topology
from dynomite_mp.workers.replication.calls import CallError, PeerCalls

log = logging.getLogger("dynomite_mp.replication")

CALL_MS: Final = 200
REPEAT_S: Final = 0.2
BELIEVED_S: Final = 1.5


class CutLinks:
    """One a replication process. `owed(address)`: writes that this node keeps for another one; `is_leading()`: it
    leads; `on_kept()`: it has heard that writes are kept for it."""

    def __init__(
        self, calls: PeerCalls, owed: Callable[[str], int], is_leading: Callable[[], bool], on_kept: Callable[[], None]
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._calls = calls
        self._owed = owed
        self._is_leading = is_leading
        self._on_kept = on_kept
        self._local = ""
        self._thirds: dict[str, list[str]] = {}
        self._telling: dict[str, asyncio.Task[None]] = {}
        self._kept_until_s: dict[str, float] = {}  # by who keeps them
        self._yields_until_s = 0.0
        calls.handlers |= {"pass_on": self._pass_on, "kept": self._hear}

    def swap(self, topology: Topology) -> None:
        table = RouteTable(topology)
        self._local = topology.local.address
        self._thirds = {}
        for node in table.node_list:
            owners = (table.node_list[table.owner_of(rack, node.tokens[0])] for rack in range(table.racks))
            self._thirds[node.address] = [one.address for one in owners if one != node and not one.is_local]

    def close(self) -> None:
        for task in self._telling.values():
            task.cancel()

    def keeps_writes(self, address: str) -> bool:
        """Whether that node has said a moment ago that it does, for this one."""
        return self._loop.time() < self._kept_until_s.get(address, 0.0)

    @property
    def yields(self) -> bool:
        """Whether a node that has what this one lacks can lead in its place."""
        return self._loop.time() < self._yields_until_s

    def note_missed(self, address: str) -> None:
        """That node has missed a write, which is in the log."""
        if address not in self._telling and address != self._local and self._thirds.get(address):
            self._telling[address] = self._loop.create_task(self._tell(address))
            self._telling[address].add_done_callback(lambda _task: self._telling.pop(address))

    async def _tell(self, address: str) -> None:
        """A third one that lacks writes as well could not stand in: this node was cut off from all, and is back."""
        while self._owed(address):
            if not await self._answers(address, "leads"):
                thirds = (third for third in self._thirds.get(address, ()) if not self._owed(third))
                await asyncio.gather(*(self._answers(third, "pass_on", address, self._local) for third in thirds))
            await asyncio.sleep(REPEAT_S)

    async def _pass_on(self, address: str, keeper: str) -> bool:
        return await self._answers(address, "kept", keeper, self._is_leading())

    async def _hear(self, keeper: str, is_replaced: bool) -> bool:
        if not self.keeps_writes(keeper):
            log.info("%s keeps writes for this node, and cannot reach it", keeper)
        self._kept_until_s[keeper] = self._loop.time() + BELIEVED_S
        if is_replaced:
            self._yields_until_s = self._kept_until_s[keeper]
        self._on_kept()
        return True

    async def _answers(self, address: str, verb: str, *arguments: object) -> bool:
        try:
            await self._calls.call(address, verb, *arguments, timeout_ms=CALL_MS, is_hasty=True)
        except CallError as problem:
            log.debug("%s at %s: %s", verb, address, problem)
            return False
        return True
