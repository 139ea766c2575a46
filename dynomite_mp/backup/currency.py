"""Decides whether a node has every acknowledged write, from its own answer to /health/cluster.

For that answer the node asks all others at that moment. So a network partition shows at once, also if the node still
believes that it follows a leader.
"""

from collections.abc import Mapping
from typing import Any, Final

SERVING: Final = "serving"  # the role of a working replica in a cluster without the log
BRIEF_LAG_MS: Final = 1000  # under load, a healthy follower drops out of sync for a moment now and then
REMOTE_LAG_MS: Final = 30_000


def has_begun_sync(before: Mapping[str, Any], now: Mapping[str, Any]) -> bool:
    """Return whether a node has begun a full sync between two answers to /backup/node.

    A sync can begin and end between two checks of the node's state, and its datastore lacks keys meanwhile.
    """
    return bool(now.get("last_sync")) and now["last_sync"] != before.get("last_sync")


def doubt_in(health: Mapping[str, Any]) -> str:
    """Return why the asked node may be missing writes, or ""."""
    nodes = {row["address"]: row for row in health["nodes"]}
    own = nodes[health["asked"]]
    for shard in (shard for dc in health["datacenters"] for shard in dc["shards"]):
        rows = {row["node"]: row for row in shard["replicas"]}
        if (row := rows.get(own["address"])) is None:
            continue
        if row["role"] == SERVING:  # under fan-out, a node of an earlier release serves without giving a report
            reached = [one for one in rows if rows[one]["role"] != "unreachable"]
        else:
            reached = [one for one in rows if nodes[one]["report"]]
        if 2 * len(reached) <= len(rows):
            return f"it reaches only {len(reached)} of the {len(rows)} replicas of shard {shard['name']}"
        is_brief = row["role"] == "catching up" and row["lag_ms"] < BRIEF_LAG_MS
        if row["role"] not in ("leader", "follower", SERVING) and not is_brief:
            return f"the role of its replica of shard {shard['name']} is '{row['role']}'"
        if sum(one["role"] == "leader" for one in rows.values()) > 1:
            return f"shard {shard['name']} is changing its leader"
    for name in sorted({row["datacenter"] for row in nodes.values()} - {own["datacenter"]}):
        remote = [row for row in nodes.values() if row["datacenter"] == name]
        lags = (lag for row in remote if row["report"] for lag in row["report"]["lags"])
        if any(lag["name"] == own["datacenter"] and lag["oldest_ms"] > REMOTE_LAG_MS for lag in lags):
            return f"its datacenter is more than {REMOTE_LAG_MS // 1000} s behind {name}"
        if all(row["health"] == "unreachable" for row in remote):
            return f"it reaches no node of the datacenter {name}"
    return remote_doubt_in(health)


def remote_doubt_in(health: Mapping[str, Any]) -> str:
    """Return why another datacenter may hold writes that it cannot send, or "". A stopped node may hold some too."""
    own = next(row["datacenter"] for row in health["nodes"] if row["address"] == health["asked"])
    for dc in (dc for dc in health["datacenters"] if dc["name"] != own):
        for shard in dc["shards"]:
            if all(row["role"] == "unreachable" for row in shard["replicas"]):
                return f"no replica of shard {shard['name']} answers in the datacenter {dc['name']}"
    return ""
