"""`dynomite-mp events`: prints the cluster's timeline, which the asked node collects from all nodes."""

import json
import time
from typing import Any, Final

import click

from dynomite_mp.cli.admin_port import AdminPortError
from dynomite_mp.cli.console import cluster_options, fail
from dynomite_mp.cli.health import named_or_local
from dynomite_mp.cli.status_text import table

COLUMNS: Final = ("time (UTC)", "kind", "event", "seen by")
WITNESSES_SHOWN: Final = 3


@click.command()
@click.argument("address", nargs=-1)
@cluster_options
@click.option("--json", "as_json", is_flag=True, help="Print the events as JSON.")
@click.option("--last", type=click.IntRange(min=1), default=100, show_default=True, metavar="N",
              help="Print the newest N events.")  # fmt: skip
def events(address: tuple[str, ...], as_json: bool, last: int, **options: Any) -> None:
    """Print elections, syncs, partitions, topology changes and backups, the newest last.

    ADDRESS is short for --node. If none is named, a node on this machine is used.
    """
    try:
        document = named_or_local(address, options).first_answer("/history")
    except AdminPortError as error:
        fail(str(error), error.code)
    newest = document["events"][-last:]
    click.echo(json.dumps(newest, indent=2) if as_json else table(COLUMNS, list(map(_cells, newest))))
    if missing := document["nodes_missing"]:
        click.echo(f"warning: the events that these nodes have seen are missing: {', '.join(missing)}", err=True)


def _cells(event: dict[str, Any]) -> tuple[str, ...]:
    others = [one for one in event["seen_by"] if one != event["node"]]
    witnesses = ", ".join(others) if len(others) <= WITNESSES_SHOWN else f"{len(others)} nodes"
    when = time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(event["at_s"]))
    return when, event["kind"], f"{event['node']} {event['text']}".strip(), witnesses
