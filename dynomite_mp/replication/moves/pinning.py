"""Keeps a cluster without a map from following seeds or gossip into a topology that would hide its keys.

A node pins its nodes when it has stored a key. From then on it follows only changes that leave every key where it is:
another address, an added datacenter, or another rack with the same shards. See `abandoned` for a removed datacenter.

Gossip names one node at a time, and a part of a rack looks like a smaller rack. Its node would refuse that topology,
and still count towards the majority. So a rack or datacenter from gossip counts only when it agrees; see `admitted`.
"""

import zlib
from collections.abc import Iterable, Mapping
from typing import Final

from dynomite_mp.errors import TopologyError
from dynomite_mp.membership.topology import Node, Topology
from dynomite_mp.protocol.log.messages import RemoteStatus, Role, Status, known
from dynomite_mp.protocol.log.moves import Report
from dynomite_mp.replication.log.shards import datacenter_of, has_replicas, member_of
from dynomite_mp.replication.moves.cluster_map import ClusterMap, Layout, Nodes, layout_of

SAFE_RACKS_MOST: Final = 3  # a node that still has one or two racks cannot elect a leader without this one


def rings_of(layout: Layout) -> dict[str, int]:
    """Return checksums of how each datacenter is divided into shards, and each rack among its nodes."""
    parts: dict[str, list[object]] = {name: [one.ranges for one in own] for name, own in layout.shards.items()}
    for node in sorted(layout.nodes.values(), key=lambda one: layout.ranges_of(one.id)):
        parts.setdefault(f"{node.dc}/{node.rack}", []).append(layout.ranges_of(node.id))
    return {name: zlib.crc32(repr(own).encode()) for name, own in parts.items()}


def differing(own: Mapping[str, int], theirs: Mapping[str, int]) -> list[str]:
    """Return the datacenters and racks that both know, and divide differently."""
    return [name for name, ring in theirs.items() if own.get(name, ring) != ring]


def outnumbering(own: Layout, datacenter: str, running: Iterable[str]) -> list[str]:
    """Return the ids of the running nodes that a node does not list, if it must give way to them.

    It must if they are half of its datacenter or more, or if it lists no other node. Both sides would acknowledge
    writes that the other never gets. Fewer nodes, or another datacenter, may just be being removed from the seeds.
    """
    others = sorted(set(running) - own.nodes.keys())
    near = sum(one.endswith(f"@{datacenter}") for one in others)
    return others if len(own.nodes) == 1 or near >= sum(node.dc == datacenter for node in own.nodes.values()) else []


def unknown_racks(own: Layout, reports: Mapping[str, Report]) -> list[str]:
    """Return the racks to which peers with keys replicate, if this node knows no replicas. It would get no keys."""
    known = {f"{node.dc}/{node.rack}" for node in own.nodes.values()} | own.shards.keys()
    listed = {name for report in reports.values() if report.is_pinned for name in report.rings if "/" in name}
    return [] if own.has_log else sorted(listed - known)


def can_both_elect(former: set[str], listed: set[str]) -> bool:
    """Return whether a majority of the former racks can do without one node, and without a majority of the listed."""
    old, new = len(former) // 2 + 1, len(listed) // 2 + 1
    return old < len(former) and old + new <= len(former | listed)


def unsafe_racks(own: Layout, local: Node, reports: Mapping[str, Report], *, is_pinned: bool) -> list[str]:
    """Return the racks that a node has added to those of its peers, if both sides could then elect a leader.

    An empty node remembers no racks, so most of its peers with keys decide. A node with keys gives way only to a
    majority of the former racks. `reports` are by address."""
    near = {node.address: f"{node.dc}/{node.rack}" for node in own.nodes.values() if node.dc == local.dc}
    listed, rack = set(near.values()), f"{local.dc}/{local.rack}"
    known = {
        near[address]: {name for name in report.rings if name.startswith(f"{local.dc}/")}
        for address, report in reports.items()
        if address in near and report.is_pinned
    }
    stale = [one for one in known.values() if rack in one and listed - one and can_both_elect(one, listed)]
    is_outvoted = bool(stale) and 2 * len(stale) > len(stale[0] if is_pinned else known)
    return sorted(listed - stale[0]) if is_outvoted else []


def with_addresses(pinned: Nodes, topology: Topology) -> Nodes:
    """Give the pinned nodes their new addresses. A node whose address has other tokens now has not moved."""
    found, told = {member_of(node): node for node in topology.nodes()}, {node.address for node in topology.nodes()}
    taken = {one.address for one in pinned}
    moved = {one.id: found[one.id] for one in pinned if one.id in found and one.address not in told}
    moved = {one: new for one, new in moved.items() if new.address not in taken}
    return tuple(one._replace(host=new.host, port=new.port) if (new := moved.get(one.id)) else one for one in pinned)


def newcomers(pinned: Nodes, topology: Topology) -> Nodes:
    known = {node.id for node in pinned}
    return tuple(node for node in ClusterMap.of_topology(topology).nodes if node.id not in known)


def admitted(pinned: Nodes, me: str, new: Nodes, reports: Mapping[str, Report], *, needs_reports: bool) -> Nodes:
    """Return the first new rack or datacenter that can be added. `reports` are by address.

    All its nodes must route by the resulting tokens, unless a peer with keys has added it already. Without
    `needs_reports`, a node that sends none agrees, as one of Netflix Dynomite."""
    datacenters, groups = {node.dc for node in pinned}, dict[tuple[str, str], Nodes]()
    for node in new:
        name = node.dc, node.rack if node.dc in datacenters else ""
        groups[name] = (*groups.get(name, ()), node)
    peers = [report for node in pinned if (report := reports.get(node.address)) and report.is_pinned]
    for (datacenter, _), group in groups.items():
        if needs_reports and datacenter == datacenter_of(me) and not _are_racks_agreed(pinned, me, reports):
            continue
        try:
            layout = layout_of(tuple(sorted((*pinned, *group))), 0)
        except TopologyError:  # it has a pinned node's address or tokens
            continue
        rings, racks = rings_of(layout), {f"{node.dc}/{node.rack}" for node in group}
        own = [reports[node.address] for node in group if node.address in reports]
        is_heard = len(own) == len(group) or not needs_reports
        agrees = is_heard and not any(differing(rings, report.rings) for report in own)
        is_added = any(all(report.rings.get(name) == rings[name] for name in racks) for report in peers)
        if (agrees or is_added) and not would_hide_keys(pinned, me, layout.topology(me)):
            return group
    return ()


def _are_racks_agreed(pinned: Nodes, me: str, reports: Mapping[str, Report]) -> bool:
    """Return whether a majority of this datacenter's racks has added all those that this node has.

    The majorities before and after one added rack always overlap. Those of three racks and of five need not."""
    local = [node for node in pinned if node.dc == datacenter_of(me)]
    racks = {f"{node.dc}/{node.rack}" for node in local}
    known = ((node, reports[node.address].rings if node.address in reports else {}) for node in local)
    behind = {node.rack for node, rings in known if node.id != me and not racks <= rings.keys()}
    return len(racks) <= SAFE_RACKS_MOST or len(racks) - len(behind) > len(racks) // 2


def would_hide_keys(pinned: Nodes, me: str, topology: Topology) -> bool:
    before, after = layout_of(pinned, 0), ClusterMap.of_topology(topology).layout
    has_moved = before.ranges_of(me) != after.ranges_of(member_of(topology.local))
    return has_moved or bool(differing(rings_of(before), rings_of(after)))


def abandoned(pinned: Nodes, topology: Topology) -> list[str]:
    """Return the datacenters that the topology omits, if only a topology change can remove them safely.

    Without replicas, the node would delete its log, which alone knows the writes that they are missing. If several
    datacenters remain, those would never exchange the last writes of the omitted ones.
    """
    before, now = {node.dc for node in pinned}, {one.name for one in topology.datacenters}
    return sorted(before - now) if len(before & now) > 1 or not has_replicas(topology) else []


def to_pin(nodes: Nodes, pinned: Nodes, listing: Iterable[str]) -> Nodes:
    """Return the nodes without the datacenters that have never listed this node. Those share no log with it, and their
    names may be mistyped. `listing` are the ids of the nodes that do."""
    names = {node.dc for node in pinned} | set(map(datacenter_of, listing))
    return tuple(node for node in nodes if node.dc in names)


def can_fill(status: Status) -> bool:
    """Return whether a remote shard can sync from this leader, which must have its keys and a named origin."""
    remote = None if status.remote is None else known(RemoteStatus, status.remote)
    return status.role is Role.LEADER and (remote is None or (bool(remote.origin) and not remote.is_filling))
