"""The nodes of the cluster, remembered across restarts.

A node that starts under gossip knows only its seeds at first. If it computed a majority from them, it could lead a
shard alone while the other racks have a leader too. So a node that was once a member stays one.
A mistake in its file can do the same to any node, so `check_racks` refuses such a start.
"""

import contextlib
import json
import logging
from pathlib import Path
from typing import Any, Final

from dynomite_mp.checked_files import content_of
from dynomite_mp.errors import TopologyError
from dynomite_mp.membership.topology import Node, Topology
from dynomite_mp.node.paths import has_run_log, log_directory
from dynomite_mp.replication.log.checksums import sealed, unsealed
from dynomite_mp.replication.log.shards import datacenter_of
from dynomite_mp.replication.moves.pinning import can_both_elect, would_hide_keys
from dynomite_mp.replication.moves.ports import Stored
from dynomite_mp.workers.cluster_view import MAP_FILE
from dynomite_mp.workers.io.log.files import ShardFiles

log = logging.getLogger("dynomite_mp.io")

NAME: Final = "members"
CHECKED: Final = "members.checked"  # release 0.3.0 reads only the other one, which is the second copy


def with_remembered(topology: Topology, directory: Path) -> Topology:
    """Adds the remembered nodes whose address and tokens no node of `topology` has taken."""
    nodes = list(topology.nodes())
    addresses = {(node.host, node.port) for node in nodes}
    tokens = {(node.dc, node.rack, token) for node in nodes for token in node.tokens}
    missing = [
        Node(dc, rack, host, port, tuple(own))
        for dc, rack, host, port, own in _rows(directory)
        if (host, port) not in addresses and tokens.isdisjoint((dc, rack, token) for token in own)
    ]
    return Topology.build([*nodes, *missing], topology.version) if missing else topology


def check_racks(topology: Topology, stored: Stored, data_dir: Path, *, finds_nodes: bool) -> None:
    """Raise TopologyError if this node could elect a leader while its former replicas have one too.

    A comparison with the running nodes comes too late. By then the node has begun a later epoch, which makes the others
    drop their writes when it returns, or it has deleted its log. With `finds_nodes`, the seeds need not list all nodes.
    """
    directory, local = log_directory(data_dir), topology.local
    if stored.map is not None or not has_run_log(data_dir):
        return
    if stored.pinned and would_hide_keys(stored.pinned, stored.id, topology):
        return  # the pinned nodes overrule the file
    places = {(node.dc, node.rack) for node in stored.pinned}
    datacenter = datacenter_of(stored.id)
    if not places:  # a node without keys has pinned nothing
        with contextlib.suppress(TopologyError):  # only gossip depends on that file, and reports the damage
            rows = _rows(directory)
            places = {(dc, rack) for dc, rack, *_ in rows}
            datacenter = next((dc for dc, _, *address, _ in rows if address == [local.host, local.port]), local.dc)
    before = sum(dc == datacenter for dc, _ in places)
    now = before if finds_nodes and datacenter == local.dc else len(topology.local_dc.racks)
    if before - (now // 2 + 1) > before // 2:
        raise TopologyError(
            f"this node has run the log with {before} racks in {datacenter}, but its configuration has {now} in"
            f" {local.dc}, so it could undo the other racks' writes",
            "correct `datacenter` and `dyn_seeds`; remove racks with dynomite-mp topology apply. If the other racks are"
            f" stopped for good, delete {data_dir / MAP_FILE} and {directory / NAME}*",
        )
    former, listed = {rack for dc, rack in places if dc == local.dc}, {one.name for one in topology.local_dc.racks}
    # A node under another rack's name gets no votes, and its peers tell it why.
    if not finds_nodes and local.rack in former and can_both_elect(former, listed):
        raise TopologyError(
            f"this node has run the log with the racks {', '.join(sorted(former))}, but its configuration has"
            f" {', '.join(sorted(listed))}, so it could undo the other racks' writes",
            "change the racks with dynomite-mp topology apply, or change one rack at a time and restart all nodes after"
            f" each. If no running node still has the former seeds, delete {data_dir / MAP_FILE} and"
            f" {directory / NAME}*",
        )


def remember(topology: Topology, directory: Path) -> None:
    rows = [[node.dc, node.rack, node.host, node.port, list(node.tokens)] for node in topology.nodes()]
    files, content = ShardFiles(directory), json.dumps(rows).encode()
    for name, own in ((CHECKED, sealed((content,))), (NAME, content)):
        try:
            if files.load(name) != own:
                files.save(name, own, sync=True)
        except OSError as failure:
            log.error("%s cannot be written: %s; check the disk of data_dir", directory / name, failure.strerror)


def _rows(directory: Path) -> list[list[Any]]:
    try:
        checked = unsealed(content_of(directory / CHECKED)) if (directory / CHECKED).exists() else None
        stored = json.loads(checked[0] if checked else content_of(directory / NAME))
        return [[dc, rack, host, port, list(tokens)] for dc, rack, host, port, tokens in stored]
    except FileNotFoundError:
        return []
    except (ValueError, TypeError) as problem:
        raise TopologyError(
            f"{directory / NAME} is damaged: {problem}", "remove it, and start this node while the others are running"
        ) from None
