"""The cluster map: the nodes with their tokens, and the change that is under way.

    no change --apply--> copying <-----------> paused --switch--> no change, in the next generation
                            |      too slow       |
                            +--------abort--------+-------------> no change, in the same generation

Each arrow makes a map with a higher version, on which the nodes agree (agreement.py). Version 0 is no stored map: it
stands for the nodes of the configuration or of gossip.

A cluster without replicas runs no log, and a copy needs one. So its first change begins with a switch to the same
nodes, which starts the log.
"""

from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property, lru_cache
from typing import Any, Final, NamedTuple, Self

from dynomite_mp.membership.topology import Node, Topology
from dynomite_mp.replication.log.shards import Shard, has_replicas, member_of, shards_of
from dynomite_mp.replication.moves.ranges import Ranges, union

FENCE_VERSIONS: Final = 1000
SWITCHED_LOGS_MOST: Final = 1000


class MapNode(NamedTuple):
    id: str
    """It stays when the node's tokens change."""
    dc: str
    rack: str
    host: str
    port: int
    tokens: tuple[int, ...]

    @property
    def address(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    def node(self, generation: int = 0, *, is_local: bool = False) -> Node:
        return Node(self.dc, self.rack, self.host, self.port, self.tokens, is_local, generation=generation)


Nodes = tuple[MapNode, ...]


class Layout:
    """The shards of one generation."""

    def __init__(self, nodes: Nodes, generation: int) -> None:
        self._generation = generation
        self.nodes = {node.id: node for node in nodes}
        self.members = {node.id: member_of(node.node(generation)) for node in nodes}
        self.ids = {member: one for one, member in self.members.items()}
        topology = self.topology(nodes[0].id)
        self.has_log = has_replicas(topology)
        self.shards = {dc.name: shards_of(dc) for dc in topology.datacenters}

    def topology(self, local: str, version: int = 1) -> Topology:
        nodes = (node.node(self._generation, is_local=node.id == local) for node in self.nodes.values())
        return Topology.build(nodes, version)

    def shards_at(self, one: str) -> list[Shard]:
        node = self.nodes.get(one)
        return [shard for shard in self.shards[node.dc] if self.members[one] in shard.members] if node else []

    def ranges_of(self, one: str) -> Ranges:
        return union(*(shard.ranges for shard in self.shards_at(one)))


layout_of = lru_cache(maxsize=8)(Layout)


class MapFields(NamedTuple):
    cluster: int
    """A random number that tells the maps of two clusters apart."""
    version: int
    generation: int
    nodes: Nodes
    target: Nodes = ()
    """The nodes after the change; empty: there is no change."""
    lost: tuple[str, ...] = ()
    """The nodes that the operator has declared dead. The change does not wait for them."""
    rate: int = 0
    """The bytes per second that a node copies; 0: no limit."""
    next_generation: int = 0
    """It is never used for two different sets of nodes, also not after an abort."""
    is_paused: bool = False
    pauses: int = 0
    """Those of this change that have ended without a switch."""
    dead: tuple[str, ...] = ()
    """The nodes that `recover --lost` has named to end a change. The deletion of old keys does not wait for them.
    Unlike `lost`, they stay members, so that a new machine can take their place. A node that serves again is removed
    from the list."""
    switched_us: int = 0
    """The time of the last switch, and at least the clock of every entry before it. 0: release 0.3.0 has dropped it."""
    switched_logs: tuple[int, ...] = ()
    """The ids of the logs that have ended at a switch, the latest first. New disks with an old configuration found
    other logs. All their writes are later than the switch, whatever the clocks say."""
    evicting: tuple[str, ...] = ()
    """During a change: the nodes that evict keys, or may have done so. See sources.py."""


class ClusterMap(MapFields):
    """A node consults its map at every step of a change, so the map caches what follows from its fields."""

    @classmethod
    def of_topology(cls, topology: Topology) -> Self:
        nodes = (MapNode(member_of(one), one.dc, one.rack, one.host, one.port, one.tokens) for one in topology.nodes())
        return cls(0, 0, 0, tuple(sorted(nodes)))

    @classmethod
    def from_plain(cls, plain: Sequence[Any]) -> Self:
        """Take the fields as msgpack or JSON gives them."""
        cluster, version, generation, nodes, target, lost, *rest = plain[: len(cls._fields)]
        found = cls(cluster, version, generation, nodes_of(nodes), nodes_of(target), tuple(lost), *rest)
        found = found._replace(dead=tuple(found.dead), evicting=tuple(found.evicting))
        return found._replace(switched_logs=tuple(found.switched_logs))

    @cached_property
    def layout(self) -> Layout:
        return layout_of(self.nodes, self.generation)

    @cached_property
    def next_layout(self) -> Layout:
        return layout_of(self.target if self.layout.has_log else self.nodes, self.next_generation)

    @cached_property
    def voters(self) -> Sequence[str]:
        return sorted(node.id for node in self.nodes if node.id not in self.lost)

    @cached_property
    def participants(self) -> Mapping[str, MapNode]:
        """The nodes that a switch waits for."""
        return {node.id: node for node in self.target + self.nodes if node.id not in self.lost}

    @cached_property
    def ids(self) -> Mapping[str, str]:
        """By address."""
        return {node.address: node.id for node in self.nodes + self.target}

    def next_peers(self, one: str) -> list[MapNode]:
        """Return the other live nodes of that node's datacenter after the next switch. Empty if it is not a member
        then."""
        nodes = self.next_layout.nodes if self.target else {}
        own = nodes.get(one)
        return [node for node in nodes.values() if own and node.dc == own.dc and node.id not in (one, *self.lost)]

    # ---- the next version

    def begun(
        self, target: Nodes, lost: Sequence[str], rate: int, nonce: int, evicting: Iterable[str] = ()
    ) -> "ClusterMap":
        settled = self._settled(self.generation, self.nodes)
        settled = settled._replace(cluster=self.cluster or nonce, evicting=tuple(sorted(evicting)))
        return settled._replace(target=target, lost=tuple(lost), rate=rate, next_generation=settled.version)

    def paused(self) -> "ClusterMap":
        return self._replace(version=self.version + 1, is_paused=True)

    def resumed(self) -> "ClusterMap":
        return self._replace(version=self.version + 1, is_paused=False, pauses=self.pauses + 1)

    def aborted(self) -> "ClusterMap":
        return self._settled(self.generation, self.nodes)

    def _settled(self, generation: int, nodes: Nodes) -> "ClusterMap":
        settled = ClusterMap(self.cluster, self.version + 1, generation, nodes, rate=self.rate)
        return settled._replace(switched_us=self.switched_us, switched_logs=self.switched_logs)

    def recovered(self, dead: Iterable[str], heard: Iterable[str] = ()) -> "ClusterMap":
        """Abort the change if it has not switched. An earlier decision holds until its node returns.

        The others may be restored copies, so the dead nodes may have later maps. Skipping versions fences those. That
        needs all others to be `heard` on this map, because a node that is not dead must not lose a later map.
        """
        after = self.aborted()._replace(dead=tuple(sorted({*dead, *self.dead, *self.lost})))
        fences = self.target and {*after.dead, *heard}.issuperset(self.participants)
        return after._replace(version=self.version + FENCE_VERSIONS) if fences else after

    def returned(self, one: str) -> "ClusterMap":
        """End the decision about a node. Otherwise a restored node would apply it when that node is absent again."""
        return self._replace(version=self.version + 1, dead=tuple(other for other in self.dead if other != one))

    def switched(self, clock_us: int = 0, logs: Iterable[int] = ()) -> "ClusterMap":
        if self.layout.has_log:
            settled = self._settled(self.next_generation, self.target)
            ids = (*sorted(set(logs)), *self.switched_logs)[:SWITCHED_LOGS_MOST]
            return settled._replace(switched_us=max(clock_us, self.switched_us), switched_logs=ids)
        return self._replace(generation=self.next_generation).begun(self.target, self.lost, self.rate, 0, self.evicting)


def nodes_of(rows: Sequence[Sequence[Any]]) -> Nodes:
    return tuple(MapNode(one, dc, rack, host, port, tuple(tokens)) for one, dc, rack, host, port, tokens, *_ in rows)


def described(cluster_map: ClusterMap) -> str:
    if cluster_map.target:
        return "requests are paused for the switch" if cluster_map.is_paused else "keys are being copied"
    return f"{len(cluster_map.nodes)} nodes, no change is under way"
