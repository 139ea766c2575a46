"""Chooses the replicas from which a future owner copies its ranges.

Invariant: a node that does not evict copies each range from a replica that has never evicted, if any datacenter has
one. Its copy passes for a whole one afterwards, so a later change may delete all others.
"""

from collections.abc import Collection, Iterator
from typing import NamedTuple

from dynomite_mp.replication.log.shards import Shard
from dynomite_mp.replication.moves.cluster_map import ClusterMap, MapNode
from dynomite_mp.replication.moves.ranges import Ranges, common, without


class Replicas(NamedTuple):
    shard: Shard
    ranges: Ranges
    nodes: list[MapNode]
    """Those of the future owner's rack come first."""


def sources_of(cluster_map: ClusterMap, own: MapNode, ranges: Ranges) -> Iterator[Replicas]:
    """Prefer the node's own datacenter, and then the one whose name sorts first."""
    layout, voters = cluster_map.layout, set(cluster_map.voters)
    datacenters = sorted({layout.nodes[one].dc for one in voters}, key=lambda name: (name != own.dc, name))
    whole: Collection[str] = () if own.id in cluster_map.evicting else voters.difference(cluster_map.evicting)
    for usable in (whole, voters):
        for shard in (one for name in datacenters for one in layout.shards[name]):
            nodes = [layout.nodes[one] for one in map(layout.ids.__getitem__, shard.members) if one in usable]
            if nodes and (part := common(shard.ranges, ranges)):
                yield Replicas(shard, part, sorted(nodes, key=lambda node: node.rack != own.rack))
                ranges = without(ranges, part)
