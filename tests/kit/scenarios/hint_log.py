"""Drives the hint log past its size limit."""

from __future__ import annotations

import contextlib
import signal
from collections.abc import Iterator
from typing import Any

from tests.kit.cluster import Cluster, running_cluster
from tests.kit.faults import signal_all
from tests.kit.nodes import Node, wait_for
from tests.kit.one_node import Findings

LAYOUT = {"dc1": {"a": "o", "b": "o"}}
VALUE = "v" * 100


@contextlib.contextmanager
def stopped_replica(**conf: Any) -> Iterator[tuple[Node, Node]]:
    """A coordinator, and the replica that misses its writes."""
    with running_cluster(LAYOUT, replication="fanout", **conf) as cluster:
        near, away = cluster.nodes
        stop(cluster)
        yield near, away


def stop(cluster: Cluster) -> None:
    near, away = cluster.nodes
    signal_all(away.processes(), signal.SIGSTOP)
    write(near, 1, "first")  # if the stopped node is the primary, this write waits for `timeout` and fails


def write(node: Node, count: int, prefix: str = "key") -> list[str]:
    """Errors, if any."""
    with node.connect(timeout_s=15) as client:
        replies = [client.call("SET", f"{prefix}:{number}", VALUE) for number in range(count)]
    return [str(reply) for reply in replies if isinstance(reply, Exception)]


def hint_row(node: Node) -> dict[str, Any]:
    """The other replica's queue, if it has records or is DIRTY. The node's own is DIRTY after a restart."""
    rows: list[dict[str, Any]] = [row for row in node.status()["hints"] if not row["name"].startswith(f"{node.host}:")]
    return next((row for row in rows if row["records"] or row["dirty"]), {})


def past_the_bound(findings: Findings, count: int) -> None:
    with stopped_replica(hint_log_bytes_max=65536) as (near, _):
        errors = write(near, count)
        row = wait_for(lambda: hint_row(near).get("dirty") and hint_row(near), 15, "the queue to be DIRTY")
        text = near.command("status", "--conf", str(near.conf_path)).stdout
        findings.check(
            not errors and "hint_log_bytes_max" in row["dirty"] and "DIRTY" in text and row["size_bytes"] <= 65536,
            f"past the bound: {len(errors)} client errors, {row['records']} records of {row['size_bytes']} bytes kept, "
            f"{row['lost']} not; status says DIRTY: {row['dirty']}",
        )
