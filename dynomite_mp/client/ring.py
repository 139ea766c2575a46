"""Finds a key's owner in each rack, and chooses the host to ask.

    owner in the home rack --> in its datacenter's other racks --> one other node, which forwards the request
        --> owners in other datacenters --> hosts that have failed, once more --> hosts that are marked down

Invariant: a host that is away keeps its range. Its neighbour has none of those keys.
"""

import itertools
from bisect import bisect_left
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass

from dynomite_mp.client.config import DynoConfig
from dynomite_mp.client.hashing import database_token, tokens_by
from dynomite_mp.client.health import State
from dynomite_mp.client.hosts import Topology
from dynomite_mp.client.pool import HostPool

Rack = tuple[str, str]
"""With its datacenter."""


@dataclass(frozen=True, slots=True, eq=False)
class Replicas:
    """The hosts for keys that have the same owners in every rack, in order of preference."""

    near: Sequence[HostPool]
    remote: Sequence[HostPool] = ()
    non_owners: Sequence[HostPool] = ()
    remote_takes_writes: bool = False

    def choose(self, tried: Collection[HostPool], is_read: bool) -> HostPool | None:
        for pool in self.near:
            if pool.is_active and pool not in tried:
                return pool
        return next(self._others(tried, self.remote if is_read or self.remote_takes_writes else ()), None)

    def _others(self, tried: Collection[HostPool], remote: Sequence[HostPool]) -> Iterator[HostPool]:
        non_owners = [pool for pool in self.non_owners if pool.is_active]
        if not any(pool in tried for pool in non_owners):
            yield from non_owners
        yield from (pool for pool in remote if pool.is_active and pool not in tried)
        yield from (pool for pool in (*self.near, *non_owners, *remote) if pool.is_active)
        resting = [pool for pool in self.near if pool.state is not State.DRAINING]
        yield from sorted(resting, key=tried.__contains__)


class Ring:
    """Of one topology. `turn` says where the other racks begin, so that clients do not all fail over to one."""

    def __init__(
        self, topology: Topology, pools: Sequence[HostPool], home: Rack, config: DynoConfig, turn: int = 0
    ) -> None:
        self.token_of = tokens_by(config.hash or topology.hash, config.hash_tag or topology.hash_tag)
        self.scans_each_node = topology.scans_each_node or config.scans_each_node or config.connect_to_datastore
        self._is_token_aware = config.token_aware or config.connect_to_datastore
        circles: dict[Rack, dict[int, HostPool]] = {}
        for pool in pools:
            circles.setdefault((pool.host.datacenter, pool.host.rack), {}).update(dict.fromkeys(pool.host.tokens, pool))
        near = _turned(sorted(rack for rack in circles if rack[0] == home[0] and rack != home), turn)
        remote = _turned(sorted(rack for rack in circles if rack[0] != home[0]), turn)
        if config.other_datacenters == "never" or not config.max_failovers:
            remote = []
        racks = [home, *near[: config.max_failovers]]
        relays = config.max_failovers and not config.connect_to_datastore
        nodes = list(dict.fromkeys(pool for rack in racks for pool in circles[rack].values())) if relays else []
        tokens = {rack: sorted(circle) for rack, circle in circles.items()}
        self._ends = sorted({token for rack in (*racks, *remote) for token in tokens[rack]})
        made: dict[tuple[HostPool, ...], Replicas] = {}
        self._replicas = []
        for end in self._ends:
            owners = tuple(
                circles[rack][tokens[rack][bisect_left(tokens[rack], end) % len(tokens[rack])]]
                for rack in (*racks, *remote)
            )
            if owners not in made:
                non_owners = [pool for pool in nodes if pool not in owners]
                here, elsewhere = owners[: len(racks)], owners[len(racks) :]
                made[owners] = Replicas(here, elsewhere, non_owners, config.other_datacenters == "always")
            self._replicas.append(made[owners])
        self._replicas.append(self._replicas[0])  # beyond the last token
        self.all = list(made.values())
        self._anywhere = itertools.cycle(self.all)

    def of_key(self, key: bytes) -> Replicas:
        if not self._is_token_aware:
            return self.of_any()
        return self._replicas[bisect_left(self._ends, self.token_of(key))]

    def of_database(self, database: int) -> Replicas:
        return self._replicas[bisect_left(self._ends, database_token(database))]

    def of_any(self) -> Replicas:
        return next(self._anywhere)

    def cover(self) -> list[Replicas]:
        """Return hosts that together have each key once. If the racks' tokens differ, those hosts have no failover."""
        shares = list(dict.fromkeys(tuple(replicas.near) for replicas in self.all))
        if len({pool for share in shares for pool in share}) < sum(map(len, shares)):
            shares = list(dict.fromkeys(share[:1] for share in shares))
        return [Replicas(share) for share in shares]


def _turned(racks: list[Rack], turn: int) -> list[Rack]:
    first = turn % max(len(racks), 1)
    return racks[first:] + racks[:first]
