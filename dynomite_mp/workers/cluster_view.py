"""The view of the cluster that a worker routes by: that of gossip or the seeds, unless `cluster-map.json` overrules.

    the file has a map                           its nodes; a node that is no member sees only itself
    the setting `join` is given                  only this node, or the pinned nodes if the file has any
    the file has pinned nodes, which contradict  the pinned nodes, because the keys are stored by them
    the seeds omit a pinned datacenter           the pinned nodes, if following the seeds could lose writes
    gossip names a node that is not pinned       the pinned nodes, until the first io worker admits that node

The first io worker writes the file, and then has gossip send its snapshot again. Every worker reads the file anew for
each snapshot.
"""

import json
from dataclasses import replace
from pathlib import Path
from typing import Final

from dynomite_mp import checked_files
from dynomite_mp.config.reading import Config
from dynomite_mp.errors import TopologyError
from dynomite_mp.membership.gossip.snapshot import NodeRow, is_secured
from dynomite_mp.membership.token import hash_key, tagged
from dynomite_mp.membership.topology import Node, Topology
from dynomite_mp.membership.view import ClusterView
from dynomite_mp.node.paths import has_run_log
from dynomite_mp.replication.moves.cluster_map import ClusterMap, Layout, Nodes, layout_of
from dynomite_mp.replication.moves.pinning import abandoned, newcomers, with_addresses, would_hide_keys
from dynomite_mp.replication.moves.ports import Stored

MAP_FILE: Final = "cluster-map.json"


def read_stored(data_dir: Path) -> Stored:
    """Raises TopologyError."""
    try:
        return Stored.decode(json.dumps(checked_files.read(data_dir / MAP_FILE)).encode())
    except (FileNotFoundError, NotADirectoryError):
        return Stored()
    except (ValueError, OSError) as problem:
        raise TopologyError(
            f"{data_dir / MAP_FILE} cannot be read: {problem}",
            f"move {data_dir} away, set `join`, and start this node while the others are running",
        ) from None


def write_stored(data_dir: Path, stored: Stored) -> None:
    """Raises OSError."""
    checked_files.write(data_dir / MAP_FILE, json.loads(stored.encode()))


def token_of(config: Config, key: bytes) -> int | None:
    """None for a key with an empty hash tag that stays at the node that was asked."""
    hashed = tagged(key, config.hash_tag)
    return hash_key(config.hash, hashed) if hashed or not key or config.owns_empty_tags else None


class ClusterViews:
    """`has_log`: the node may run the log. Only then does it exchange reports, by which it admits other nodes."""

    def __init__(self, config: Config, data_dir: Path, *, has_log: bool) -> None:
        self._admits = has_log and config.enable_gossip
        self._config = config
        self._data_dir = data_dir
        self.told = ClusterView.configured(config)
        """By gossip, or else by the configuration."""
        self.stored = Stored()
        self.kept: list[str] = []
        """The datacenters that stay in the view although `told` omits them."""
        self.waiting: Nodes = ()
        """The nodes of `told` that are not admitted."""
        self.view = self.take()

    @property
    def is_member(self) -> bool:
        stored = self.stored
        return stored.id in stored.map.voters if stored.map else bool(stored.pinned or not self._config.join)

    @property
    def awaits_gossip(self) -> bool:
        """Whether gossip decides on this node's place, and has not given it to this node."""
        decides = self._config.enable_gossip and self.is_member and self.stored.map is None
        return decides and not any(row.is_announced for row in self.told.rows)

    def take(self, snapshot: bytes = b"") -> ClusterView:
        """Reads the file, and takes a snapshot of gossip if there is one."""
        self.told = told = ClusterView.from_snapshot(snapshot) if snapshot else self.told
        self.stored = stored = read_stored(self._data_dir)
        has_no_seeds = bool(self._config.join) and len(told.rows) == 1  # alone, a clone would meet no peer
        is_hiding = bool(stored.pinned) and (has_no_seeds or would_hide_keys(stored.pinned, stored.id, told.topology))
        has_all = stored.map or is_hiding or self._config.enable_gossip  # with gossip, the log remembers its nodes
        omitted = [] if has_all else abandoned(stored.pinned, told.topology)
        self.kept = omitted if omitted and has_run_log(self._data_dir) else []
        new = newcomers(stored.pinned, told.topology) if self._admits and stored.pinned and not stored.map else ()
        self.waiting = new if new and (has_run_log(self._data_dir) or not layout_of(stored.pinned, 0).has_log) else ()
        if not self.is_member:
            own = next(row for row in told.rows if row.is_local)
            members = _members_of(stored.map, told) if stored.map is not None else None
            self.view = ClusterView(Topology.build([own.node()], told.topology.version), (own,), members)
        elif stored.map is not None:
            self.view = self._view_of(stored.map.layout)
        elif is_hiding or self.kept or self.waiting:
            self.view = self._view_of(layout_of(with_addresses(stored.pinned, told.topology), 0))
        else:
            self.view = told
        return self.view

    def _view_of(self, layout: Layout) -> ClusterView:
        """Gossip still gives the state and the ports of each node."""
        topology = layout.topology(self.stored.id, self.told.topology.version)
        own = next(row for row in self.told.rows if row.is_local)
        known = {row.address: row for row in self.told.rows if not row.is_local}
        rows = []
        for node in topology.nodes():
            row = own if node.is_local else known.get((node.host, node.port), NodeRow("", "", "", 0, ()))
            rows.append(replace(row, dc=node.dc, rack=node.rack, host=node.host, port=node.port, tokens=node.tokens))
            rows[-1].secured = is_secured(self._config.secure_server_option, own, rows[-1] if row is not own else own)
        return ClusterView(topology, tuple(rows))


def _members_of(cluster_map: ClusterMap, told: ClusterView) -> ClusterView:
    """None of its nodes is the local one. `told` gives their client ports."""
    whole = cluster_map.layout.topology(cluster_map.nodes[0].id)
    datacenters = tuple(
        replace(dc, racks=tuple(replace(rack, nodes=tuple(map(_as_remote, rack.nodes))) for rack in dc.racks))
        for dc in whole.datacenters
    )
    rows = tuple(NodeRow(node.dc, node.rack, node.host, node.port, node.tokens) for node in whole.nodes())
    known = {row.address: row for row in told.rows}
    for row in (one for one in rows if one.address in known):
        row.client_port, row.tls_port = known[row.address].client_port, known[row.address].tls_port
    return ClusterView(replace(whole, datacenters=datacenters), rows)


def _as_remote(node: Node) -> Node:
    return replace(node, is_local=False)
