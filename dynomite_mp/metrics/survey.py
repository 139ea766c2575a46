"""A survey of the cluster: the report of every node, and what follows from them for the token ranges."""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property

from dynomite_mp.membership.topology import Node, Topology
from dynomite_mp.metrics.coverage import ShardHealth, shard_health
from dynomite_mp.metrics.report import NodeReport, node_id


@dataclass(frozen=True, slots=True)
class Response:
    """One node's report, or why there is none. The times are by the asking node's wall clock."""

    report: NodeReport | None = None
    error: str = ""
    asked_ms: float = 0.0
    answered_ms: float = 0.0


@dataclass(frozen=True)
class Survey:
    topology: Topology
    responses: Mapping[str, Response]
    """By node id, for every node of the topology. The asking node always has a report."""
    has_log: bool
    skew_limit_ms: int
    now_s: float
    hash_name: str = "murmur"

    @cached_property
    def nodes(self) -> dict[str, Node]:
        return {node_id(node): node for node in self.topology.nodes()}

    @cached_property
    def reports(self) -> dict[str, NodeReport]:
        return {name: response.report for name, response in self.responses.items() if response.report}

    @cached_property
    def shards(self) -> dict[str, list[ShardHealth]]:
        """By datacenter."""
        return {
            dc.name: shard_health(dc, self.reports, has_log=self.has_log, hash_name=self.hash_name)
            for dc in self.topology.datacenters
        }

    @property
    def own_id(self) -> str:
        return node_id(self.topology.local)

    def address(self, name: str) -> str:
        return self.nodes[name].address if name in self.nodes else name
