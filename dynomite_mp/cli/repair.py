"""`dynomite-mp repair`: starts a comparison of a running node's keys with the other replicas, and shows how it goes.

It asks the node's stats_listen, as an operator with curl would: /repair/start, then /repair until it has ended. Not
here: the comparison (workers/replication/repair/comparison.py). Interrupting the command leaves the comparison running.
"""

import json
import sys
import time
from typing import Any

import click

from dynomite_mp.cli.console import cluster_options, fail
from dynomite_mp.cli.contact import Contact, RefusedError, ask, contact_of
from dynomite_mp.enums import ExitCode

POLL_S = 0.5


@click.command()
@cluster_options
@click.option("--stop", is_flag=True, help="End the comparison that is under way.")
@click.option("--json", "as_json", is_flag=True, help="Print the outcome as JSON.")
def repair(stop: bool, as_json: bool, **options: Any) -> None:
    """Compare a node's keys with all their replicas and repair those that differ.

    Every key that the node owns is compared, in all racks of all datacenters. To cover a whole cluster run it on each
    node of one rack. The exit code is 0 if all replicas are equal afterwards.
    """
    if len(options["nodes"]) > 1:
        raise click.UsageError("a repair covers the keys of one node, so give --node once")
    contact = contact_of(options)
    try:
        started = ask(contact, "POST", "/repair/stop" if stop else "/repair/start")
        if stop:
            return
        row = follow(contact, started["run"], quiet=as_json)
    except OSError as error:
        fail(f"no answer at {contact.admin.address}: {error}", ExitCode.NOT_RUNNING)
    except RefusedError as error:
        fail(str(error), ExitCode.FAILURE)
    click.echo(json.dumps(row) if as_json else outcome(row))
    is_equal = row["state"] == "done" and row["keys_mended"] == row["keys_differing"] and not row["text"]
    sys.exit(ExitCode.OK if is_equal else ExitCode.FAILURE)


def follow(contact: Contact, run: str, *, quiet: bool) -> dict[str, Any]:
    """Until this run has ended; a line whenever there is something new."""
    shown = ""
    while True:
        row: dict[str, Any] = ask(contact, "GET", "/repair")
        if row.get("run") != run:
            raise RefusedError("the node has begun another comparison, or was restarted")
        line = progress(row)
        if line != shown and not quiet:
            click.echo(line)
            shown = line
        if row["state"] != "running":
            return row
        time.sleep(POLL_S)


def progress(row: dict[str, Any]) -> str:
    return f"{row['keys_read']} keys read here, {row['keys_differing']} differ, {row['keys_mended']} mended"


def outcome(row: dict[str, Any]) -> str:
    took_s = (row["ended_ms"] - row["started_ms"]) / 1000
    line = (
        f"{row['state']} in {took_s:.1f} s: {row['keys_compared']} keys compared with {row['peers_done']} of "
        f"{row['peers']} replicas, {row['keys_differing']} differed, {row['keys_mended']} mended, "
        f"{row['call_bytes']} bytes exchanged"
    )
    return f"{line}; {row['text']}" if row["text"] else line
