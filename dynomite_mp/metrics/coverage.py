"""Which token ranges are served, and by how many replicas: the topology combined with the reports of the nodes.

A replica's role is taken from its own report. If that is missing, it is taken from the nodes that hear its heartbeats.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from dynomite_mp.config.values import HASH_SPACES, TOKEN_SPACE
from dynomite_mp.ipc.bulletin import ReplicaRow
from dynomite_mp.membership.topology import Datacenter
from dynomite_mp.metrics.health import is_current
from dynomite_mp.metrics.report import NodeReport, node_id
from dynomite_mp.replication.log.shards import Shard, member_of, shards_of

WITHOUT_LOG: Final = "without the log"
"""The role of a replica that uses fan-out while another one leads the log. It gets no writes."""
SERVING: Final = "serving"
"""The role of a working replica in a cluster without the replication log."""
LEVELS: Final = ("none", "one", "majority", "all")


@dataclass(frozen=True, slots=True)
class ShardHealth:
    name: str
    ranges: tuple[tuple[int, int], ...]
    share: float
    """Of the token ring."""
    replicas: tuple[ReplicaRow, ...]
    """`address` holds a node's id."""
    current: int
    """How many replicas have every write."""
    level: str
    """One of LEVELS: `one` serves only DC_ONE, and `majority` serves all levels."""


def ring_size(datacenter: Datacenter, hash_name: str) -> int:
    """Return the number of tokens that shares refer to: those that the hash function can give a key.

    A node with a higher token may own only databases from 1 up. All tokens count then, so that its share is not 0.
    """
    size = HASH_SPACES.get(hash_name, TOKEN_SPACE)
    tokens = (token for rack in datacenter.racks for node in rack.nodes for token in node.tokens)
    return size if max(tokens, default=0) < size else TOKEN_SPACE


def shard_health(
    datacenter: Datacenter, reports: Mapping[str, NodeReport], *, has_log: bool, hash_name: str = "murmur"
) -> list[ShardHealth]:
    """`reports` is keyed by node id. It has only the nodes that have answered."""
    ids = {member_of(node): node_id(node) for rack in datacenter.racks for node in rack.nodes}
    views: dict[tuple[str, str], dict[str, ReplicaRow]] = {}
    for witness, report in reports.items():
        for row in report.replicas:
            views.setdefault((row.shard, row.address), {})[witness] = row
    found, size = [], ring_size(datacenter, hash_name)
    for shard in shards_of(datacenter):
        nodes = sorted(ids[member] for member in shard.members)
        if has_log:
            rows = [_logged(shard.name, node, views.get((shard.name, node), {})) for node in nodes]
        else:
            rows = [ReplicaRow(shard.name, node, _plain_role(node, reports, nodes)) for node in nodes]
        found.append(_judged(shard, rows, size))
    return found


def coverage(shards: Iterable[ShardHealth]) -> dict[str, float]:
    """Return the share of the token ring that has at least one replica, a majority, and all of them."""
    pairs = [(LEVELS.index(shard.level), shard.share) for shard in shards]
    return {level: sum(share for has, share in pairs if has >= rank) for rank, level in enumerate(LEVELS) if rank}


def _logged(shard: str, node: str, views: Mapping[str, ReplicaRow]) -> ReplicaRow:
    heard = max(views.values(), key=lambda row: (row.role != "unreachable", row.epoch), default=ReplicaRow(shard, node))
    return views.get(node, heard)


def _plain_role(node: str, reports: Mapping[str, NodeReport], replicas: Iterable[str]) -> str:
    if (own := reports.get(node)) is None:
        is_reached = any(all(one.node != node for one in report.unreached) for report in reports.values())
        return SERVING if is_reached else "unreachable"
    if own.datastore_error:
        return "no datastore"
    logged = (row for one in replicas if one in reports for row in reports[one].replicas)
    if not own.replicas and any(row.role == "leader" for row in logged):
        return WITHOUT_LOG
    return SERVING if own.state == "NORMAL" else own.state.lower()


def _judged(shard: Shard, rows: list[ReplicaRow], size: int) -> ShardHealth:
    roles = {row.role for row in rows}
    current = sum(row.role == SERVING or is_current(row) for row in rows)
    if roles & {"leader", SERVING} and current >= shard.majority:
        level = "all" if current == len(rows) else "majority"
    else:
        level = "one" if roles & {"leader", "isolated", SERVING} else "none"
    share = sum(min(last + 1, size) - first for first, last in shard.ranges if first < size) / size
    return ShardHealth(shard.name, shard.ranges, share, tuple(rows), current, level)
