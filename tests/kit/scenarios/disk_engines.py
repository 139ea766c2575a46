"""Fills and changes a cluster whose racks have different storage engines."""

from __future__ import annotations

import shutil
import time
from pathlib import Path

from tests.kit.cluster import Cluster, is_normal
from tests.kit.load.disk_store import Engines
from tests.kit.nodes import Node, wait_for
from tests.kit.scenarios.damaged_keys import run_all, value_of

ONE_EACH = {"dc1": {"a": "o", "b": "o", "c": "o"}}


def fill(cluster: Cluster, keys: int) -> None:
    with cluster.nodes[0].connect(30) as client:
        run_all(client, map(value_of, range(keys)))
    cluster.wait_quiet(60)


def change(node: Node, engines: Engines, name: str) -> float:
    """As docs/disk.md says; how long it takes until the node serves reads."""
    node.stop()
    shutil.rmtree(Path(str(node.conf["data_dir"])) / "datastore")
    node.conf.pop("servers", None)
    engines.give(node, [name])
    began_s = time.monotonic()
    node.start(timeout_s=60)
    wait_for(lambda: is_normal(node), 300, "its keys", poll_s=0.1)
    return time.monotonic() - began_s
