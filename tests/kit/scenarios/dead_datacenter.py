"""A cluster of two datacenters, for tests in which one of them is down."""

from __future__ import annotations

from tests.kit.cluster import Cluster
from tests.kit.nodes import Node

LAYOUT = {"dc1": {"a": "o", "b": "o"}, "dc2": {"c": "o"}}


def here(cluster: Cluster) -> list[Node]:
    """The nodes of the datacenter that lives."""
    return [node for node in cluster.nodes if node.conf["datacenter"] == "dc1"]


def there(cluster: Cluster) -> list[Node]:
    return [node for node in cluster.nodes if node.conf["datacenter"] == "dc2"]
