"""Partitions between datacenters that need no firewall, because the nodes take each other out of service."""

import contextlib
from collections.abc import Iterator, Sequence

from tests.kit.cluster import rest
from tests.kit.nodes import Node, wait_for


def _reaches(node: Node, other: Node) -> bool:
    rows = node.status()["datacenters"]
    return any(row["name"] == other.conf["datacenter"] and row["nodes_connected"] for row in rows)


@contextlib.contextmanager
def partitioned(node: Node, others: Sequence[Node]) -> Iterator[None]:
    """Each node is a datacenter. A node that is stopped or restarted meanwhile forgets the order."""
    pairs = [pair for other in others for pair in ((node, other), (other, node))]
    for one, other in pairs:
        assert "OK" in rest(one, f"/peer/down/{other.host}")
    wait_for(lambda: not any(_reaches(*pair) for pair in pairs), 30, "the links to end")
    try:
        yield
    finally:
        for one, other in pairs:
            if one.process is not None and one.process.poll() is None:
                rest(one, f"/peer/up/{other.host}")
