"""The cluster map of a local cluster, which may get other addresses each time that it comes up."""

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

from dynomite_mp.workers.cluster_view import read_stored, write_stored


def readdress(data_dir: Path, hosts: Mapping[str, str]) -> None:
    """Give the nodes of a stopped node's cluster map their new addresses."""
    stored = read_stored(data_dir)
    if stored.map is not None:
        nodes, target = (
            tuple(node._replace(host=hosts.get(node.host, node.host)) for node in own)
            for own in (stored.map.nodes, stored.map.target)
        )
        write_stored(data_dir, replace(stored, map=stored.map._replace(nodes=nodes, target=target)))
