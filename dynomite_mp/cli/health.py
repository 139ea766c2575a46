"""`dynomite-mp health`: prints one verdict for the whole cluster. The asked node makes it (metrics.findings)."""

import json
import sys
import time
from collections import Counter
from typing import Any, Final

import click

from dynomite_mp.cli.admin_port import AdminPortError, AdminPorts
from dynomite_mp.cli.console import cluster_options, fail, look
from dynomite_mp.cli.status_text import size, table
from dynomite_mp.enums import ExitCode

POLL_S: Final = 0.5
EXIT_CODES: Final = {"healthy": ExitCode.OK, "degraded": ExitCode.DEGRADED, "critical": ExitCode.CRITICAL}
COLUMNS: Final = ("node", "rack", "health", "leads", "lag", "keys", "memory", "version")


@click.command()
@click.argument("address", nargs=-1)
@cluster_options
@click.option("--json", "as_json", is_flag=True, help="Print the verdict, the findings and all nodes as JSON.")
@click.option("--wait", "wait_s", type=click.FloatRange(min=0), default=0, metavar="SECONDS",
              help="Wait this long for the cluster to become healthy.")  # fmt: skip
def health(address: tuple[str, ...], as_json: bool, wait_s: float, **options: Any) -> None:
    """Check the whole cluster through any one node, and say what to do about each problem.

    ADDRESS is short for --node. If several nodes are named, the first one that answers is used. If none is named, a
    node on this machine is used.

    Exit code: 0 healthy, 8 degraded, 9 critical (some requests fail), 5 the node does not answer, 1 it refuses.
    """
    ports, end_s = named_or_local(address, options), time.monotonic() + wait_s
    while True:
        try:
            document = ports.first_answer("/health/cluster")
            if document["verdict"] == "healthy" or time.monotonic() >= end_s:
                break
        except AdminPortError as error:
            if error.code is not ExitCode.NOT_RUNNING or time.monotonic() >= end_s:
                fail(str(error), error.code)
        time.sleep(POLL_S)
    click.echo(json.dumps(document, indent=2) if as_json else health_text(document))
    sys.exit(EXIT_CODES[document["verdict"]])


def named_or_local(addresses: tuple[str, ...], options: dict[str, Any]) -> AdminPorts:
    options["nodes"] += addresses
    if not options["nodes"] and options["conf"] is None:
        options["conf"] = _conf_of_a_running_node()
    return AdminPorts(options)


def _conf_of_a_running_node() -> str | None:
    running = [node for node in look(None, 0.0) if not node.is_stale]
    return str(running[0].identity.get("conf") or "") or None if running else None


def health_text(document: dict[str, Any]) -> str:
    nodes = document["nodes"]
    answered = sum(node["report"] is not None for node in nodes)
    lines = [f"{document['verdict'].upper()}: {answered} of {len(nodes)} nodes answered {document['asked']}"]
    for finding in document["findings"]:
        lines += [f"  {finding['severity']}: {finding['text']}", f"      {finding['advice']}"]
    replicas = [one for dc in document["datacenters"] for shard in dc["shards"] for one in shard["replicas"]]
    leads = Counter(one["node"] for one in replicas if one["role"] == "leader")
    lags_ms = {one["node"]: one["lag_ms"] for one in sorted(replicas, key=lambda one: one["lag_ms"])}
    rows = [_cells(node, leads[node["address"]], lags_ms.get(node["address"], 0)) for node in nodes]
    return "\n".join([*lines, "", table(COLUMNS, rows)])


def _cells(node: dict[str, Any], leads: int, lag_ms: int) -> tuple[str, ...]:
    report = node["report"] or {}
    usage = report.get("datastore")
    memory = size(usage["used_bytes"]) + f" of {size(usage['max_bytes'])}" * bool(usage["max_bytes"]) if usage else "-"
    return (
        node["address"], f"{node['datacenter']}/{node['rack']}", node["health"], str(leads), f"{lag_ms / 1000:.1f} s",
        str(usage["keys"]) if usage else "-", memory, report.get("version", "-"),
    )  # fmt: skip
