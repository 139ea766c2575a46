"""Nodes that are dictionaries, in three racks, to be compared."""

import asyncio
from collections.abc import Callable, Sequence
from typing import Any

import pytest

from dynomite_mp.datastore.dialect import DIALECTS
from dynomite_mp.enums import DataStore
from dynomite_mp.errors import DynomiteError
from dynomite_mp.membership.token import hash_key
from dynomite_mp.membership.topology import Node, Topology
from dynomite_mp.replication.repair.comparison import ABSENT, KeyState
from dynomite_mp.workers.replication.repair import comparison as subject
from dynomite_mp.workers.replication.repair.comparison import Comparison
from dynomite_mp.workers.replication.repair.key_repair import OWN, Found
from dynomite_mp.workers.replication.repair.key_trees import BEING_FILLED, KeyTrees
from dynomite_mp.workers.replication.repair.rounds import replicas
from dynomite_mp.workers.replication.store_client import StoreClient

REDIS = DIALECTS[DataStore.REDIS]
ADDRESSES = [f"10.0.{rack}.{node}:8101" for rack in (1, 2, 3) for node in (1, 2)]


def token_of(key: bytes) -> int:
    return hash_key("murmur", key)


class DictTrees(KeyTrees):
    """A node whose datastore is a dictionary."""

    def __init__(self) -> None:
        super().__init__(lambda: StoreClient(None, REDIS), token_of)
        self.held: dict[bytes, KeyState] = {}
        self.looks = 0
        self.on_look: Callable[[int], None] = lambda look: None

    async def _scan(
        self, takes: Callable[[int], bool], take: Callable[[bytes, int, KeyState], None], rate: int, detail: int
    ) -> None:
        for key, state in self.held.items():
            if takes(token_of(key)):
                take(key, token_of(key), state)

    async def datastore_version(self) -> bytes:
        return b"1"

    async def states(self, keys: Sequence[bytes], detail: int = 0) -> dict[bytes, KeyState]:
        self.looks += 1
        self.on_look(self.looks)
        return {key: self.held.get(key, KeyState()) for key in keys}


class Cluster:
    """Three racks; the first is cut in two, as is the second, at another token; the third is one node, and may be in
    another datacenter."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, third: str = "dc1") -> None:
        monkeypatch.setattr(subject, "SETTLE_S", 0)
        tokens = {"r1": (0, 2**31), "r2": (2**30, 2**31 + 5), "r3": (7,)}
        datacenters = {"r1": "dc1", "r2": "dc1", "r3": third}
        nodes = [
            Node(
                datacenters[rack],
                rack,
                f"10.0.{rack[1]}.{place + 1}",
                8101,
                (token,),
                is_local=(rack, place) == ("r1", 0),
            )
            for rack, owned in tokens.items()
            for place, token in enumerate(owned)
        ]
        self.topology = Topology.build(nodes)
        self.local, self.peers = replicas(self.topology)
        self.trees = {node.address: DictTrees() for node in nodes}
        self.own = self.trees[self.local.address]
        self.dead: set[str] = set()
        self.filled: set[str] = set()
        self.known_stale: dict[str, list[str]] = {}
        self.repaired: list[tuple[str, bytes, tuple[str, ...]]] = []
        self.refusing: set[str] = set()

    async def call(self, address: str, verb: str, *args: Any, timeout_ms: int = 0) -> Any:
        if address in self.dead:
            raise DynomiteError(f"{address} is dead")
        if address in self.filled:
            raise DynomiteError(f"{address}: {BEING_FILLED}")
        if verb == "ping":
            return []
        if verb == "lacking":
            return self.known_stale.get(address, [])
        return await self.trees[address].verbs()[verb](*args)

    async def repair(self, address: str, keys: Sequence[bytes], sources: Sequence[str]) -> Sequence[bytes]:
        if address in self.refusing:
            return keys
        for key in keys:
            self.repaired.append((address, key, tuple(sources)))
            fresh = self.trees[sources[0]].held.get(key, KeyState())
            stale = self.own if address == OWN else self.trees[address]
            stale.held.pop(key, None)
            if fresh.digest != ABSENT:
                stale.held[key] = fresh
        return []

    def holders(self, key: bytes) -> list[DictTrees]:
        return [self.trees[peer.address] for peer in (self.local, *self.peers) if token_of(key) in peer.ranges]

    def put(self, key: bytes, state: KeyState) -> None:
        for trees in self.holders(key):
            trees.held[key] = state

    def run(
        self, compared: Sequence[str] | None = None, repairs: bool = True, known_stale: Sequence[str] = ()
    ) -> Found:
        repair = self.repair if repairs else None
        made = Comparison(
            "run", self.local, self.peers, self.own, self, token_of,
            compared=compared, known_stale=known_stale, rate=0, repair=repair,
        )  # fmt: skip
        return asyncio.run(made.run())


def own_keys(cluster: Cluster, count: int) -> list[bytes]:
    return [key for n in range(20 * count) if token_of(key := b"key%d" % n) in cluster.local.ranges][:count]
