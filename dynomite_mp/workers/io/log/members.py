"""The nodes of the cluster, remembered across restarts.

A node that starts under gossip knows only its seeds at first. If it computed a majority from them, it could lead a
shard alone while the other racks have a leader too. So a node that was once a member stays one.
"""

import json
import logging
from pathlib import Path
from typing import Any, Final

from dynomite_mp.checked_files import content_of
from dynomite_mp.errors import TopologyError
from dynomite_mp.membership.topology import Node, Topology
from dynomite_mp.replication.log.checksums import sealed, unsealed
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
