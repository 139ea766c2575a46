"""The documents of /health/cluster and /hotspots, which `dynomite-mp health` and the console read.

Both name a node by the address under which the asked node knows it.
"""

from collections.abc import Iterable
from dataclasses import asdict
from typing import Any, Final

from dynomite_mp.membership.topology import Datacenter
from dynomite_mp.metrics.coverage import ShardHealth, coverage, ring_size
from dynomite_mp.metrics.findings import NOTE, Finding, findings_of, verdict_of
from dynomite_mp.metrics.report import KeyLists
from dynomite_mp.metrics.samples import BOUNDS_S
from dynomite_mp.metrics.survey import Survey

LISTED: Final = 15
ABSENCES: Final = {"node_down": "down", "node_unreachable": "unreachable"}
SHOWN_FIELDS: Final = (
    "version", "state", "started_at_s", "wall_ms", "datastore", "disk_free_bytes", "lags", "requests", "errors",
    "latency", "repair", "backup_progress", "last_backup_s", "executed", "settings", "has_foreign_keys",
)  # fmt: skip


def health_document(survey: Survey) -> dict[str, Any]:
    findings = findings_of(survey)
    return {
        "verdict": verdict_of(findings),
        "asked": survey.topology.local.address,
        "time_s": survey.now_s,
        "findings": [asdict(one) | {"nodes": list(map(survey.address, one.nodes))} for one in findings],
        "datacenters": [_datacenter(survey, datacenter) for datacenter in survey.topology.datacenters],
        "nodes": [_node(survey, name, findings) for name in survey.nodes],
        "latency_bounds_s": BOUNDS_S,
    }


def _datacenter(survey: Survey, datacenter: Datacenter) -> dict[str, Any]:
    shards = survey.shards[datacenter.name]
    return {
        "name": datacenter.name,
        "ring_size": ring_size(datacenter, survey.hash_name),
        "coverage": coverage(shards),
        "shards": [_shard(survey, shard) for shard in shards],
    }


def _shard(survey: Survey, shard: ShardHealth) -> dict[str, Any]:
    replicas = [
        {"node": survey.address(row.address), "role": row.role, "lag_entries": row.lag_entries, "lag_ms": row.lag_ms}
        for row in shard.replicas
    ]
    return asdict(shard) | {"replicas": replicas}


def _node(survey: Survey, name: str, findings: Iterable[Finding]) -> dict[str, Any]:
    node, report = survey.nodes[name], survey.reports.get(name)
    worst = next((one for one in findings if name in one.nodes and one.severity != NOTE), None)
    fields = asdict(report) if report else {}
    return {
        "address": node.address,
        "datacenter": node.dc,
        "rack": node.rack,
        "health": ABSENCES.get(worst.check, worst.severity) if worst else "healthy",
        "report": {field: fields[field] for field in SHOWN_FIELDS} if report else None,
    }


def hotspots_document(survey: Survey) -> dict[str, Any]:
    """Add up the rates of hot keys, because each node samples only its own clients. List each big key once."""
    lists: dict[str, KeyLists] = {survey.address(name): one.keys for name, one in survey.reports.items() if one.keys}
    hot: dict[tuple[int, str], dict[str, Any]] = {}
    for one in sorted((one for own in lists.values() for one in own.hot), key=lambda one: -one.per_s):
        hot.setdefault((one.database, one.key), asdict(one) | {"per_s": 0})["per_s"] += one.per_s
    sizes = sorted((one for own in lists.values() for one in own.big), key=lambda one: one.size_bytes)
    big = {(one.database, one.key): asdict(one) for one in sizes}
    slow: list[dict[str, Any]] = [asdict(one) | {"node": node} for node in lists for one in lists[node].slow]
    return {
        "hot_keys": sorted(hot.values(), key=lambda one: -one["per_s"])[:LISTED],
        "big_keys": sorted(big.values(), key=lambda one: -one["size_bytes"])[:LISTED],
        "big_keys_notes": sorted({own.big_note for own in lists.values()} - {""}),
        "slow_commands": sorted(slow, key=lambda one: (-one["at_s"], -one["duration_us"]))[:LISTED],
        "slow_commands_notes": sorted({own.slow_note for own in lists.values()} - {""}),
        "nodes_missing": [node.address for name, node in survey.nodes.items() if name not in survey.reports],
    }
