"""`dynomite-mp repair`: starts a comparison of a running node's keys with the other replicas, and shows how it goes.

It asks the node's stats_listen, as an operator with curl would: /repair/start, then /repair until it has ended. Not
here: the comparison (workers/replication/repair/comparison.py). Interrupting the command leaves the comparison running.
"""

import http
import json
import sys
import time
from typing import TYPE_CHECKING, Any

import click

from dynomite_mp.cli.console import fail, load
from dynomite_mp.enums import ExitCode
from dynomite_mp.errors import BackupError, ConfigError

if TYPE_CHECKING:
    from dynomite_mp.config.reading import Config

POLL_S = 0.5
TIMEOUT_S = 10.0


@click.command()
@click.option("--conf", "-c", metavar="FILE", help="Configuration file of the node.")
@click.option("--stop", is_flag=True, help="End the comparison that is under way.")
@click.option("--json", "as_json", is_flag=True, help="Print the outcome as JSON.")
def repair(conf: str | None, stop: bool, as_json: bool) -> None:
    """Compare a node's keys with all their replicas and repair those that differ.

    Every key that the node owns is compared, in all racks of all datacenters. To cover a whole cluster run it on each
    node of one rack. The exit code is 0 if all replicas are equal afterwards.
    """
    config = load(conf)
    try:
        started = ask(config, "POST", "/repair/stop" if stop else "/repair/start")
        if stop:
            return
        row = follow(config, started["run"], quiet=as_json)
    except OSError as error:
        fail(f"no answer at {config.stats_listen}: {error}", ExitCode.NOT_RUNNING)
    except (RefusedError, ConfigError) as error:
        fail(str(error), ExitCode.FAILURE)
    click.echo(json.dumps(row) if as_json else outcome(row))
    is_equal = row["state"] == "done" and row["keys_mended"] == row["keys_differing"] and not row["text"]
    sys.exit(ExitCode.OK if is_equal else ExitCode.FAILURE)


class RefusedError(Exception):
    """The node said no."""


class UnknownPathError(RefusedError):
    """The node has no such path."""


def ask(config: "Config", method: str, path: str) -> Any:
    """The answer as JSON; of an order that is answered with text, nothing."""
    if method == "POST":
        cluster_of(config)
    return _answer(config, method, path)


def cluster_of(config: "Config") -> str:
    """Name the cluster at the file's admin port. Raise RefusedError if the file is for another cluster."""
    from dynomite_mp.backup.identity import Identity, check_configured

    try:
        found = Identity.of_report(_answer(config, "GET", "/backup/node"))
    except UnknownPathError:  # a release before 0.3.0
        return "the cluster"
    try:
        check_configured(Identity.of_config(config), found, config.stats_listen.from_here)
    except BackupError as error:
        raise RefusedError(str(error)) from None
    return str(found)


def _answer(config: "Config", method: str, path: str) -> Any:
    from dynomite_mp.node.connections import admin_port

    headers = {"Authorization": f"Bearer {config.admin_token}"} if config.admin_token else {}
    status, answer = admin_port(config).http(method, path, headers, TIMEOUT_S)
    body = answer.decode()
    if status != http.HTTPStatus.OK:
        raise (UnknownPathError if status == http.HTTPStatus.NOT_FOUND else RefusedError)(body.strip())
    return json.loads(body) if body.startswith("{") else {}


def follow(config: "Config", run: str, *, quiet: bool) -> dict[str, Any]:
    """Until this run has ended; a line whenever there is something new."""
    shown = ""
    while True:
        row: dict[str, Any] = ask(config, "GET", "/repair")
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
