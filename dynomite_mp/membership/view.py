"""The cluster as a process knows it: from gossip's last snapshot, or from the configuration.

    gossip --TOPOLOGY--> ClusterView: who is where, and in which state --> routes, `status`, `/cluster_describe`

Invariant: `topology` and `rows` come from the same snapshot.
"""

from dataclasses import dataclass
from typing import Self

from dynomite_mp.config.reading import Config
from dynomite_mp.ipc.bulletin import MemberRow
from dynomite_mp.membership.gossip.snapshot import NodeRow, decode_snapshot
from dynomite_mp.membership.topology import Node, Topology

LONE_TOKEN = 0  # a node without seeds owns all keys, whatever its token


@dataclass(frozen=True, slots=True)
class ClusterView:
    """One snapshot of the cluster."""

    topology: Topology
    rows: tuple[NodeRow, ...]
    for_clients: "ClusterView | None" = None
    """Of a node that is no member and knows a cluster map: the members, to which its clients should turn."""

    @classmethod
    def configured(cls, config: Config) -> Self:
        """Build the view used until gossip sends one. Raise TopologyError if the configured nodes are invalid."""
        topology = configured_topology(config)
        rows = (
            NodeRow(node.dc, node.rack, node.host, node.port, node.tokens, node.is_local, node.secured)
            for node in topology.nodes()
        )
        return cls(topology, tuple(rows))

    @classmethod
    def from_snapshot(cls, blob: bytes) -> Self:
        """Decode the snapshot in a TOPOLOGY message."""
        version, rows = decode_snapshot(blob)
        return cls(Topology.build([row.node() for row in rows], version), tuple(rows))

    def members(self) -> tuple[MemberRow, ...]:
        return tuple(
            MemberRow(
                row.dc, row.rack, row.host, row.port, row.tokens[0], len(row.tokens), row.is_local, int(row.state),
                row.flavour, row.client_port,
            )
            for row in self.rows
        )  # fmt: skip


def configured_topology(config: Config, version: int = 1) -> Topology:
    """Build the topology from this node and its seeds. Raise TopologyError if it is invalid."""
    peer = config.advertise or config.dyn_listen
    tokens = config.tokens or (LONE_TOKEN,)
    own = Node(config.datacenter, config.rack, peer.host or "localhost", peer.port, tokens, is_local=True)
    seeds = (
        Node(seed.datacenter, seed.rack, seed.address.host, seed.address.port, seed.tokens) for seed in config.dyn_seeds
    )
    return Topology.build([own, *(seeds if config.tokens or not config.join else ())], version)
