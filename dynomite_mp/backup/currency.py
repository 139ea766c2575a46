"""Finds reasons why a node may be missing writes, in its own answer to /health/cluster.

The roles and lags in that answer are up to a second old. So they can rule a node out, but only backup.barrier proves
that a node is current.
"""

from collections.abc import Collection, Mapping
from typing import Any, Final

from dynomite_mp.replication.serving import BRIEF_LAG_MS, REMOTE_LAG_MS

SERVING: Final = "serving"  # the role of a working replica in a cluster without the log


def has_begun_sync(before: Mapping[str, Any], now: Mapping[str, Any]) -> bool:
    """Return whether a node has begun a full sync between two answers to /backup/node.

    A sync can begin and end between two checks of the node's state, and its datastore is missing keys meanwhile.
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
        if all(row["health"] == "unreachable" for row in remote):
            return f"it reaches no node of the datacenter {name}"
    return remote_doubt_in(health, _without_quorum(health))


def _without_quorum(health: Mapping[str, Any]) -> set[str]:
    """Return the datacenters in which a leader has no majority, as after `recover --lost`. backup.proof judges them."""
    shards = ((dc["name"], shard) for dc in health["datacenters"] for shard in dc["shards"])
    roles = ((name, [row["role"] for row in shard["replicas"]]) for name, shard in shards)
    return {name for name, own in roles if "leader" in own and 2 * own.count("unreachable") >= len(own)}


def _own_datacenter(health: Mapping[str, Any]) -> str:
    return next(str(row["datacenter"]) for row in health["nodes"] if row["address"] == health["asked"])


def _largest_lag(health: Mapping[str, Any], may_lag: Collection[str] = ()) -> tuple[int, str]:
    """Return the age in ms of the oldest write that is queued for the asked node's datacenter, and its origin."""
    own = _own_datacenter(health)
    remote = (row for row in health["nodes"] if row["report"] and row["datacenter"] not in (own, *may_lag))
    lags = ((lag, row["datacenter"]) for row in remote for lag in row["report"]["lags"])
    return max(((lag["oldest_ms"], sender) for lag, sender in lags if lag["name"] == own), default=(0, ""))


def awaited_datacenter(health: Mapping[str, Any], age_ms: float) -> str:
    """Return a datacenter that has yet to deliver a write older than `age_ms`, or "" if there is no reason to wait."""
    lag_ms, sender = _largest_lag(health)
    return sender if lag_ms > age_ms and not remote_doubt_in(health) else ""


def remote_doubt_in(health: Mapping[str, Any], may_lag: Collection[str] = ()) -> str:
    """Return why another datacenter may hold writes that it cannot send, or "". A stopped node may hold some too."""
    own, (lag_ms, sender) = _own_datacenter(health), _largest_lag(health, may_lag)
    if lag_ms > REMOTE_LAG_MS:
        return f"its datacenter is more than {REMOTE_LAG_MS // 1000} s behind {sender}"
    for dc in (dc for dc in health["datacenters"] if dc["name"] != own):
        for shard in dc["shards"]:
            if all(row["role"] == "unreachable" for row in shard["replicas"]):
                return f"no replica of shard {shard['name']} answers in the datacenter {dc['name']}"
    return ""
