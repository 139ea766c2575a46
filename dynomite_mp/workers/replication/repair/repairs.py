"""Creates and connects the parts of the replication process that compare and repair replicas."""

from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import Final

from dynomite_mp.ipc.bulletin import RepairRow
from dynomite_mp.membership.token import hash_key, tagged
from dynomite_mp.membership.topology import Topology
from dynomite_mp.workers.base import WorkerContext
from dynomite_mp.workers.calls.peer_calls import PeerCalls
from dynomite_mp.workers.replication.repair.comparison import SETTLE_S
from dynomite_mp.workers.replication.repair.key_repair import OWN, KeyRepair
from dynomite_mp.workers.replication.repair.key_trees import KeyTrees
from dynomite_mp.workers.replication.repair.rounds import RepairRounds, RepairSettings, replicas
from dynomite_mp.workers.replication.store_client import StoreClient

COPY_VERB: Final = "copy"
REPAIR_MS: Final = 600_000

Copy = Callable[[Sequence[bytes], Sequence[str]], Awaitable[Collection[bytes]]]


class Repairs:
    """All repairs of a node: on request, periodic, and after dropped hints. Their verbs are added to `calls`.

    Callbacks:
    - `copy(keys, sources)` replaces this node's values, and returns the keys for which that has failed.
    - `is_whole` takes the datastore's identity, and returns whether the datastore may be compared.
    - `lagging` returns the datacenters for which this node's queue is long.
    """

    def __init__(
        self,
        context: WorkerContext,
        calls: PeerCalls,
        copy: Copy,
        is_whole: Callable[[bytes], bool],
        lagging: Callable[[], Collection[str]],
    ) -> None:
        config = self._config = context.config
        self._calls = calls
        self._copy = copy
        self._topology: Topology | None = None
        self._trees = KeyTrees(
            lambda: StoreClient(context.datastore, context.dialect), self._token_of, is_whole, config.databases,
            context.dialect.database_of,
        )  # fmt: skip
        self._trees.lagging = lagging
        calls.handlers.update(self._trees.verbs())
        settings = RepairSettings(config.anti_entropy_interval_ms, config.repair_rate)
        self.rounds = RepairRounds(settings, context.port.slab, self._trees, calls, self._token_of, self._repair)
        calls.handlers[COPY_VERB] = self._on_copy

    def _token_of(self, key: bytes) -> int:
        hashed = tagged(key, self._config.hash_tag or None)
        return hash_key(self._config.hash, hashed) if hashed else 0

    async def _on_copy(self, keys: Sequence[bytes], sources: Sequence[str] = (), *_: object) -> list[bytes]:
        """A sender of hints names no sources. Each key then comes from another of its replicas in this datacenter."""
        assert self._topology is not None
        if sources:
            return list(await self._copy(keys, sources))
        local, peers = replicas(self._topology)
        by_sources: dict[tuple[str, ...], list[bytes]] = {}
        for key in keys:
            holders = (one for one in peers if one.place[0] == local.place[0] and self._token_of(key) in one.ranges)
            by_sources.setdefault(tuple(one.address for one in holders), []).append(key)
        return [key for some, part in by_sources.items() for key in await self._copy(part, some)]

    async def _repair(self, address: str, keys: Sequence[bytes], sources: Sequence[str]) -> Collection[bytes]:
        if address == OWN:
            return await self._copy(keys, sources)
        failed = await self._calls.call(address, COPY_VERB, list(keys), list(sources), timeout_ms=REPAIR_MS)
        return [bytes(key) for key in failed]

    async def repair_keys(self, keys: Sequence[bytes]) -> bool:
        """Repair keys whose values at this node are in doubt. Return whether all their replicas have answered."""
        assert self._topology is not None
        local, peers = replicas(self._topology)
        repair = KeyRepair(
            local, peers, self._trees, self._calls, self._token_of, self._repair, settle_s=SETTLE_S,
            known_stale=[local.address],
        )  # fmt: skip
        await repair.run(keys)
        return not repair.found.silent

    def swap(self, topology: Topology) -> None:
        self._topology = topology
        self.rounds.swap(topology)

    def take_order(self, key: str, value: str) -> None:
        self.rounds.take_order(key, value)

    def tick(self) -> None:
        self.rounds.tick()

    def rows(self) -> tuple[RepairRow, ...]:
        return self.rounds.rows()

    def close(self) -> None:
        self.rounds.close()
