"""Keeps a node from serving while its peers have keys that they do not replicate to its rack. It applies only while
there is no map.

Nothing syncs a rack that was added only to its own nodes' seeds. Once a peer lists the rack, and that peer's datacenter
has its leaders, the log keeps reads away until the rack has all keys.

Invariant: only a shared log shows that a node has a peer's keys. Its own clients' writes do not, because it may have
taken those before it could reach that peer. Without a shared log, the node with the later keys gives way.
"""

from collections.abc import Iterable, Mapping

from dynomite_mp.protocol.log.moves import Report
from dynomite_mp.replication.log.node import LogNode
from dynomite_mp.replication.moves.cluster_map import ClusterMap
from dynomite_mp.replication.moves.pinning import can_fill
from dynomite_mp.replication.moves.ports import Stored


class Exclusion:
    def __init__(self) -> None:
        self._misplacing: set[str] = set()  # the addresses of peers with keys that list this node in another rack
        self._awaited: set[str] = set()  # those of peers whose keys it is missing
        self.peers: set[str] = set()
        """The addresses of the peers to which this node gives way."""

    def configure(self, configured: ClusterMap, datacenter: str, rack: str) -> None:
        self._configured, self._datacenter, self._rack = configured, datacenter, f"{datacenter}/{rack}"

    @property
    def misses_keys(self) -> bool:
        """Whether its keys must not count at other nodes. The cluster with the earlier keys would give way too."""
        return bool(self._awaited)

    def is_listed_by(self, report: Report) -> bool:
        return self._rack in report.rings

    def listing(self, reports: Mapping[str, Report]) -> Iterable[str]:
        """Return the ids of the nodes that list this node's rack. `reports` are by id."""
        return (one for one, report in reports.items() if self.is_listed_by(report))

    def note_report(self, address: str, report: Report, *, is_addressed: bool) -> None:
        """`is_addressed`: the sender has a node at this node's address."""
        self._misplacing.discard(address)
        if is_addressed and report.is_pinned and not self.is_listed_by(report):
            self._misplacing.add(address)

    def update(self, stored: Stored, reports: Mapping[str, Report], log: LogNode | None) -> None:
        """`reports` are those of its peers, by address."""
        if stored.map is not None:
            self._awaited, self.peers = set(), set()
            return
        ids, nodes = self._configured.ids, self._configured.layout.nodes
        self._awaited = {
            address
            for address, report in reports.items()
            if (address in self._awaited and not _has_leaders(log, nodes[ids[address]].dc))
            or (not self.is_listed_by(report) and self._is_missing(stored, log, nodes[ids[address]].dc, report))
        }
        # Any node with keys gives way if most peers have another rack at its address, as after a typing error.
        misplacing = self._misplacing & ids.keys()
        self.peers = self._awaited | (misplacing if stored.pinned and 2 * len(misplacing) >= len(nodes) else set())

    def _is_missing(self, stored: Stored, log: LogNode | None, datacenter: str, report: Report) -> bool:
        """Return whether this node is missing the keys of a peer in that datacenter."""
        if not (report.is_pinned and stored.pinned):
            return report.is_pinned
        if log is None or report.pinned_us >= stored.pinned_us:
            return False
        if datacenter == self._datacenter:
            return not any(one.copy.ballot.log_id for one in log.replicas.values())
        return all(node.dc != datacenter for node in stored.pinned)


def _has_leaders(log: LogNode | None, datacenter: str) -> bool:
    shards = log.remote.get(datacenter, log.shards) if log is not None else ()
    return log is None or all(any(map(can_fill, log.statuses(shard).values())) for shard in shards)
